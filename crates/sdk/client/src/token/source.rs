//! Where a client gets its token.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_types::Secret;
use tokio::io::{AsyncRead, AsyncReadExt};
use tonic::codegen::http::HeaderValue;

/// Maximum length of a token in bytes. A node accepts 16 KiB of headers, and the other headers of a
/// call need less than 1 KiB.
const TOKEN_BYTES_MAX: usize = 15 << 10;
/// The first characters of an API token and of a JWT. They identify a token that was given by
/// mistake as the path of a token file.
const TOKEN_PREFIXES: [&str; 2] = ["qt_", "eyJ"];
/// The Unicode byte order mark, which some editors write at the start of a file. It is not part of
/// the token.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Where a client gets its token: an API token or a JWT.
///
/// Every source except `Text` is renewable. The client reads it again when half of the token's
/// remaining lifetime has passed, or when a node rejects the token, and moves its streams to the
/// new token. If a source fails, or needs more than 30 s, the client logs a warning, keeps its
/// token, and retries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenSource {
    /// The token itself. Once it has expired, calls fail with `CREDENTIAL_EXPIRED`.
    Text(Secret),
    /// A file, which is read for every call, so that the token can be replaced.
    File(PathBuf),
    /// A shell command that prints the token. A token that never expires is used for a minute.
    Command(String),
    /// A function, which is called as often as a command would be. See [`Self::callback`].
    Callback(TokenCallback),
}

type Fetch = dyn Fn() -> BoxFuture<'static, Result<Secret, String>> + Send + Sync;

/// The function of a [`TokenSource::Callback`]. It is equal only to its clones.
#[derive(Clone)]
pub struct TokenCallback(Arc<Fetch>);

impl fmt::Debug for TokenCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenCallback")
    }
}

impl PartialEq for TokenCallback {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for TokenCallback {}

impl TokenSource {
    /// A source that calls `fetch`. A client runs one call at a time, and drops the future of a call
    /// that takes too long. The text of an error is logged, so it must not contain a secret.
    ///
    /// ```
    /// # async fn request_jwt() -> std::io::Result<String> { Ok(String::new()) }
    /// use quipu_client::{Security, TokenSource};
    ///
    /// let token = TokenSource::callback(|| async { request_jwt().await });
    /// let security = Security { token: Some(token), ..Security::default() };
    /// ```
    pub fn callback<F, E>(fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        Self::Callback(TokenCallback(Arc::new(move || {
            let fetching = fetch();
            async move { fetching.await.map(Secret::new).map_err(|error| format!("{error:#}")) }
                .boxed()
        })))
    }

    /// The name of the source in messages.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Text(_) => "the token".to_owned(),
            Self::File(path) => format!("the token file {}", path.display()),
            Self::Command(_) => "the token command".to_owned(),
            Self::Callback(_) => "the token callback".to_owned(),
        }
    }

    /// Gets the token, as the value of an `authorization` header.
    pub(super) async fn read(&self, timeout: Duration) -> Result<HeaderValue, String> {
        let name = self.name();
        let reading = async {
            match self {
                Self::Text(token) => Ok(token.clone()),
                Self::File(path) => read_file(path).await,
                Self::Command(command) => run_command(command).await,
                Self::Callback(TokenCallback(fetch)) => {
                    fetch().await.map_err(|error| format!("{name} failed: {error}"))
                }
            }
        };
        let Ok(result) = tokio::time::timeout(timeout, reading).await else {
            return Err(format!("{name} gave no token within {} s", timeout.as_secs()));
        };
        let secret = result?;

        let token = secret.expose().trim_start_matches(BYTE_ORDER_MARK).trim();
        if (1..=TOKEN_BYTES_MAX).contains(&token.len())
            && let Ok(mut value) = HeaderValue::try_from(format!("Bearer {token}"))
        {
            value.set_sensitive(true);
            return Ok(value);
        }

        let is_output = matches!(self, Self::Command(_) | Self::Callback(_));
        Err(format!(
            "{}{name} is empty, has more than one line or is longer than {} KiB: use a JWT or \
             the output of `quipu token create`",
            if is_output { "the output of " } else { "" },
            TOKEN_BYTES_MAX >> 10
        ))
    }
}

/// Reads enough to recognize a text that is too long for a token.
async fn read_bounded(input: impl AsyncRead + Unpin) -> std::io::Result<Secret> {
    let mut bytes = Vec::new();
    input.take(2 * TOKEN_BYTES_MAX as u64).read_to_end(&mut bytes).await?;
    Ok(Secret::new(String::from_utf8_lossy(&bytes)))
}

async fn read_file(path: &Path) -> Result<Secret, String> {
    let reading = async { read_bounded(tokio::fs::File::open(path).await?).await };
    let result = reading.await;
    // A runtime that shuts down cancels file operations. Returning that error would log a warning
    // that blames the file, so wait until the runtime drops this task.
    if result.is_err() && is_runtime_shutting_down().await {
        return std::future::pending().await;
    }

    result.map_err(|error| {
        // The path is not shown if it looks like a token, because errors end up in logs.
        if TOKEN_PREFIXES.iter().any(|start| path.to_string_lossy().starts_with(start)) {
            return "the path of the token file is itself a token: set QUIPU_TOKEN instead"
                .to_owned();
        }
        format!("read the token file {}: {error}", path.display())
    })
}

/// Whether the current runtime is shutting down. Tokio then cancels every new blocking task, which
/// an empty task detects.
async fn is_runtime_shutting_down() -> bool {
    tokio::task::spawn_blocking(|| ()).await.is_err()
}

async fn run_command(command: &str) -> Result<Secret, String> {
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    let running = async {
        let mut child = shell.spawn()?;
        let output = read_bounded(child.stdout.take().expect("the output is piped")).await?;
        std::io::Result::Ok((output, child.wait().await?))
    };
    let (output, status) =
        running.await.map_err(|error| format!("run the token command: {error}"))?;

    // If the output is too long, `read_bounded` closes the pipe, which can make the command fail.
    // Return the output in that case, so that the caller reports its length as the cause.
    if !status.success() && output.expose().len() <= TOKEN_BYTES_MAX {
        return Err(format!("the token command failed ({status})"));
    }
    Ok(output)
}
