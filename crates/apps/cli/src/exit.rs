//! Exit codes scripts can branch on.

use quipu_client::{TransportErrorKind, stop_signal};
use quipu_types::{Effect, ErrorCode};

use crate::args::{Global, ListPage};
use crate::output;

/// A failure with its exit code.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The exit code.
    pub code: u8,
    /// The error message.
    pub message: String,
}

/// The command failed.
pub const FAILED: u8 = 1;
/// The command line is invalid, or the cluster rejects a name or a setting in it.
pub const USAGE: u8 = 2;
/// A named object does not exist.
pub const NOT_FOUND: u8 = 3;
/// The credentials were rejected, or a permission is missing.
pub const DENIED: u8 = 4;
/// The cluster is unreachable or did not respond in time.
pub const UNAVAILABLE: u8 = 5;
/// The object to be created already exists, or an object changed concurrently.
pub const CONFLICT: u8 = 6;
/// The command has finished, but its result lacks something, which it has named.
pub const INCOMPLETE: u8 = 7;

impl Failure {
    /// A failure for an invalid command line.
    pub fn usage(message: impl Into<String>) -> anyhow::Error {
        Self { code: USAGE, message: message.into() }.into()
    }

    /// A failure with a specific exit code.
    pub fn with_code(code: u8, message: impl Into<String>) -> anyhow::Error {
        Self { code, message: message.into() }.into()
    }

    /// The failure of a command that has printed only a part of its result.
    pub fn incomplete(why: &str) -> anyhow::Error {
        Self::with_code(INCOMPLETE, format!("the result is incomplete: {why}"))
    }

    /// A failure that only sets the exit code, because the command has already reported it.
    pub fn silent(code: u8) -> anyhow::Error {
        Self::with_code(code, "")
    }
}

/// Runs `work`, or drops it and fails with `message` if the user interrupts the command.
pub(crate) fn unless_interrupted<T>(
    message: impl Into<String>,
    work: impl Future<Output = anyhow::Result<T>>,
) -> impl Future<Output = anyhow::Result<T>> {
    let work = Box::pin(work);
    async move {
        tokio::select! {
            biased;
            () = stop_signal() => Err(Failure::with_code(FAILED, message)),
            result = work => result,
        }
    }
}

/// Reports that `-n` has cut a list. That is a failure only if the user did not choose the limit.
pub(crate) fn cut_by_limit(is_explicit: bool, why: &str) -> anyhow::Result<()> {
    anyhow::ensure!(is_explicit, Failure::incomplete(why));
    output::note(why);
    Ok(())
}

/// Explains how to continue a list, unless it has ended.
pub(crate) fn check_last_page(page: &ListPage, cursor: Option<&str>) -> anyhow::Result<()> {
    let Some(cursor) = cursor else { return Ok(()) };
    let why = format!("there may be more: raise -n, or continue with --cursor {cursor}");
    cut_by_limit(page.count.is_some(), &why)
}

/// Prints the error and returns its exit code.
pub fn report(global: &Global, error: &anyhow::Error) -> u8 {
    if error.is::<output::ReaderGone>() {
        return 0;
    }

    let is_silent =
        error.downcast_ref::<Failure>().is_some_and(|failure| failure.message.is_empty());
    if !is_silent {
        output::note(&global.hint(&format!("error: {error:#}")));
    }
    if let Some(quipu_client::Error::Connect(failed)) = error.downcast_ref()
        && !failed.has_response()
    {
        output::note(if failed.is_about_tls() {
            "check --servers, --tls-ca and --tls-cert, or their values in `quipu context list`"
        } else if failed.attempts.iter().any(|(_, error)| is_other_protocol(error)) {
            "check --servers: the port accepts connections, but may be the HTTP port (8080) or the \
             Kafka port (9092); commands need the client port, 9192 by default"
        } else {
            "check --servers and `quipu context list`, or start a node with `quipu dev`"
        });
    }

    code_of(error)
}

/// Whether a port accepted the connection, but did not respond to the first request in gRPC.
fn is_other_protocol(error: &quipu_client::Error) -> bool {
    let quipu_client::Error::Transport(error) = error else { return false };
    error.kind == TransportErrorKind::Other && error.effect == Effect::Unknown
}

/// The exit code of a failure.
pub fn code_of(error: &anyhow::Error) -> u8 {
    error.chain().find_map(known_code).unwrap_or(FAILED)
}

fn known_code(cause: &(dyn std::error::Error + 'static)) -> Option<u8> {
    if let Some(failure) = cause.downcast_ref::<Failure>() {
        return Some(failure.code);
    }
    if let Some(error) = cause.downcast_ref() {
        return Some(of_objects(error));
    }
    if let Some(error) = cause.downcast_ref::<quipu_backup::Error>() {
        use quipu_backup::Error;
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "the others have no code of their own"
        )]
        return match error {
            Error::Storage(error) => known_code(error),
            Error::Cluster(error) => known_code(error),
            Error::NoBackup { .. }
            | Error::BackupInFolder { .. }
            | Error::UnknownCluster { .. }
            | Error::TooEarly { .. } => Some(NOT_FOUND),
            Error::WrongKey { .. } => Some(DENIED),
            Error::SeveralClusters { .. } => Some(USAGE),
            _ => None,
        };
    }

    let redrive_cause =
        cause.downcast_ref::<quipu_worker::RedriveError>().map(|failed| &failed.error);
    let error = cause.downcast_ref::<quipu_client::Error>().or(redrive_cause)?;
    Some(if error.is_denied() {
        DENIED
    } else if error.is_not_found() || error.code() == Some(ErrorCode::StreamDeleted) {
        NOT_FOUND
    } else if error.is_conflict() {
        CONFLICT
    } else if error.is_unavailable() {
        UNAVAILABLE
    } else if error.code().is_some_and(|code| INVALID_ARGUMENTS.contains(&code)) {
        USAGE
    } else {
        FAILED
    })
}

/// The exit code for a failure of a directory or a bucket.
pub(crate) fn of_objects(error: &quipu_objects::Error) -> u8 {
    use quipu_objects::ErrorKind;
    match error.kind() {
        ErrorKind::Invalid => USAGE,
        ErrorKind::NoLocation | ErrorKind::NotFound => NOT_FOUND,
        ErrorKind::Denied => DENIED,
        ErrorKind::Unavailable => UNAVAILABLE,
        ErrorKind::Full | ErrorKind::TooLarge | ErrorKind::Other => FAILED,
    }
}

/// The errors by which a node rejects a name or a setting from the command line.
const INVALID_ARGUMENTS: [ErrorCode; 23] = [
    ErrorCode::InvalidAcks,
    ErrorCode::InvalidTopicName,
    ErrorCode::InvalidPartitions,
    ErrorCode::InvalidReplication,
    ErrorCode::InvalidConfig,
    ErrorCode::InvalidPolicy,
    ErrorCode::TopicNameNotAllowed,
    ErrorCode::InvalidGroup,
    ErrorCode::InvalidTransaction,
    ErrorCode::InvalidSubscription,
    ErrorCode::InvalidSubject,
    ErrorCode::InvalidSchemaVersion,
    ErrorCode::InvalidAccess,
    ErrorCode::InvalidQueue,
    ErrorCode::InvalidDelay,
    ErrorCode::InvalidReceipt,
    ErrorCode::InvalidStream,
    ErrorCode::InvalidAppend,
    ErrorCode::InvalidListing,
    ErrorCode::NotAStore,
    ErrorCode::InvalidFlow,
    ErrorCode::InvalidRules,
    ErrorCode::InvalidErasure,
];
