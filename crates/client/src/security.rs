//! How a client protects its connections and proves who it is.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use quipu_tls::{ClientFiles, ClientTls, HandshakeError, Stream};
use quipu_types::Secret;
use quipu_types::marker::tls::{NOT_OFFERED, TOKEN_EXPOSED};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::codegen::http::HeaderValue;

use crate::address::Bootstrap;

/// How long the output of a token command is used before the command runs again.
const COMMAND_OUTPUT_KEPT: Duration = Duration::from_secs(60);

/// The TLS files and the token of a client. The files are PEM. They are read again for each new
/// connection, so a renewed certificate needs no restart.
///
/// ```no_run
/// # async fn example() -> quipu_client::Result<()> {
/// use quipu_client::{Client, Security, TokenSource};
///
/// let security = Security {
///     ca: Some("/etc/quipu/ca.crt".into()),
///     token: Some(TokenSource::File("/run/secrets/quipu-token".into())),
///     ..Security::default()
/// };
/// let client = Client::builder("quipus://n1,n2,n3").security(security).connect().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    /// The CAs that may have signed the nodes' certificates. With `None`, the system's CAs.
    pub ca: Option<PathBuf>,
    /// The client's certificate. It needs `key`.
    pub certificate: Option<PathBuf>,
    /// The private key of `certificate`.
    pub key: Option<PathBuf>,
    /// An API token. If there is also a certificate, the token decides who the client is.
    pub token: Option<TokenSource>,
    /// Allows sending the token without TLS to another machine, for networks that encrypt all
    /// traffic themselves. It never turns off the verification of certificates.
    pub is_insecure: bool,
    /// For the clients of a node itself: also trusts the system's CAs.
    #[doc(hidden)]
    pub trusts_system: bool,
    /// For the clients of a node that has `tls.client = accept`: uses plain text with nodes that
    /// have no TLS yet.
    #[doc(hidden)]
    pub accepts_plain: bool,
}

/// Where a client gets its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenSource {
    /// The token itself.
    Text(Secret),
    /// A file, which is read for every call, so that the token can be replaced.
    File(PathBuf),
    /// A shell command that prints the token. It runs at most once a minute.
    Command(String),
}

impl Security {
    /// The settings in the environment, which a client uses unless it is given others:
    /// `QUIPU_TLS_CA`, `QUIPU_TLS_CERT`, `QUIPU_TLS_KEY`, and the first that is set of `QUIPU_TOKEN`,
    /// `QUIPU_TOKEN_FILE` and `QUIPU_TOKEN_COMMAND`. An empty variable counts as not set.
    #[must_use]
    pub fn from_env() -> Self {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let token = variable("QUIPU_TOKEN").map(|text| TokenSource::Text(Secret::new(text)));
        let token = token.or_else(|| Some(TokenSource::File(variable("QUIPU_TOKEN_FILE")?.into())));
        Self {
            ca: variable("QUIPU_TLS_CA").map(PathBuf::from),
            certificate: variable("QUIPU_TLS_CERT").map(PathBuf::from),
            key: variable("QUIPU_TLS_KEY").map(PathBuf::from),
            token: token.or_else(|| variable("QUIPU_TOKEN_COMMAND").map(TokenSource::Command)),
            ..Self::default()
        }
    }
}

/// A client's checked security settings.
#[derive(Debug)]
pub(crate) struct Protection {
    tls: Option<Arc<ClientTls>>,
    settings: Security,
    /// The last output of the token command, and when it ran.
    command_output: Mutex<Option<(Instant, Secret)>>,
}

impl Protection {
    /// Reads the files and the token once, so that a mistake is reported before any connection.
    pub(crate) async fn new(settings: Security, bootstrap: &Bootstrap) -> Result<Self, String> {
        let Security { ca, certificate, key, trusts_system, .. } = settings.clone();
        let certificate = match (certificate, key) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            _ => {
                return Err("a client certificate and its key belong together: set both".to_owned());
            }
        };
        let has_files = ca.is_some() || certificate.is_some();
        let uses_tls = bootstrap.uses_tls().unwrap_or(has_files);
        if has_files && !uses_tls {
            return Err(format!(
                "{bootstrap} means plain text, but a CA or a client certificate is set: write \
                 quipus:// for TLS, or unset them (QUIPU_TLS_CA, QUIPU_TLS_CERT, QUIPU_TLS_KEY)"
            ));
        }
        let tls = uses_tls.then(|| ClientTls::load(ClientFiles { ca, trusts_system, certificate }));
        let tls = tls.transpose().map_err(|error| error.to_string())?.map(Arc::new);
        let protection = Self { tls, settings, command_output: Mutex::default() };
        protection.authorization().await?;
        Ok(protection)
    }

    pub(crate) const fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Opens a connection to `host:port`.
    pub(crate) async fn connect(
        &self,
        address: &str,
        timeout: Duration,
    ) -> io::Result<Stream<TcpStream>> {
        let mut socket = quipu_tls::tcp(address, timeout).await?;
        if let Some(tls) = &self.tls {
            let reloaded = Arc::clone(tls);
            tokio::task::spawn_blocking(move || reloaded.reload()).await?;
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            match Box::pin(tls.connect(socket, host)).await {
                Err(HandshakeError::NotTls) if self.settings.accepts_plain => {}
                Err(HandshakeError::NotTls) => {
                    return Err(io::Error::other(format!(
                        "{NOT_OFFERED}: check the port and the node's tls.client, or connect with \
                         quipu:// and without a CA"
                    )));
                }
                connected => return connected.map_err(io::Error::other),
            }
            socket = quipu_tls::tcp(address, timeout).await?;
        }
        let is_local = socket.peer_addr()?.ip().to_canonical().is_loopback();
        if self.settings.token.is_some() && !is_local && !self.settings.is_insecure {
            return Err(io::Error::other(format!(
                "{TOKEN_EXPOSED}: connect with quipus://, or pass --insecure if the network itself \
                 is encrypted"
            )));
        }
        Ok(Stream::plain(socket))
    }

    /// The value of the `authorization` header, if the client has a token.
    pub(crate) async fn authorization(&self) -> Result<Option<HeaderValue>, String> {
        let (token, source) = match &self.settings.token {
            None => return Ok(None),
            Some(TokenSource::Text(token)) => (token.clone(), "the token".into()),
            Some(TokenSource::File(path)) => (read_token(path).await?, path.to_string_lossy()),
            Some(TokenSource::Command(command)) => {
                (self.run(command).await?, "the output of the token command".into())
            }
        };
        let token = token.expose().trim_start_matches('\u{feff}').trim();
        let value =
            HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| !token.is_empty());
        let mut value = value.ok_or_else(|| {
            format!("{source} is empty or has more than one line: use the output of `quipu token create`")
        })?;
        value.set_sensitive(true);
        Ok(Some(value))
    }

    async fn run(&self, command: &str) -> Result<Secret, String> {
        let mut kept = self.command_output.lock().await;
        if let Some((_, token)) =
            kept.as_ref().filter(|(ran, _)| ran.elapsed() < COMMAND_OUTPUT_KEPT)
        {
            return Ok(token.clone());
        }
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        let output = async { shell.spawn()?.wait_with_output().await }.await;
        let output = output.map_err(|error| format!("run the token command: {error}"))?;
        if !output.status.success() {
            return Err(format!("the token command failed ({})", output.status));
        }
        let token = Secret::new(String::from_utf8_lossy(&output.stdout));
        Ok(kept.insert((Instant::now(), token)).1.clone())
    }
}

async fn read_token(path: &Path) -> Result<Secret, String> {
    tokio::fs::read_to_string(path).await.map(Secret::new).map_err(|error| {
        // The path is not shown if it looks like a token, because errors end up in logs.
        if path.to_string_lossy().starts_with("qt_") {
            return "the path of the token file is itself a token: set QUIPU_TOKEN instead"
                .to_owned();
        }
        format!("read the token file {}: {error}", path.display())
    })
}
