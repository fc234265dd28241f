//! What failed, and what to do about it.

use std::io;

use object_store::client::HttpError;

/// A failed operation. The message has the location, the cause and advice.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// A location, a name or an `AWS_*` variable is malformed.
    Invalid,
    /// The directory or the bucket does not exist.
    NoLocation,
    /// The object does not exist.
    NotFound,
    /// The credentials are wrong, or a permission is missing.
    Denied,
    /// The disk is full, or a quota is exhausted.
    Full,
    /// The object is larger than the caller's limit.
    TooLarge,
    /// The server is unreachable or overloaded.
    Unavailable,
    Other,
}

type Cause = dyn std::error::Error + 'static;

/// Maximum length of the cause in an error message. The cause can quote a response, and a proxy may
/// respond with a whole web page.
const CAUSE_CHARS_MAX: usize = 300;
const FULL: (ErrorKind, &str) = (ErrorKind::Full, "free some space there, or use another location");
const SERVER_FAILED: (ErrorKind, &str) =
    (ErrorKind::Unavailable, "check the S3 server and its free space, and retry");

impl Error {
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Whether the object does not exist.
    pub fn is_not_found(&self) -> bool {
        self.kind == ErrorKind::NotFound
    }

    pub(crate) fn new(kind: ErrorKind, action: &str, url: &str, why: &str) -> Self {
        Self { kind, message: format!("cannot {action} {url}: {why}") }
    }

    pub(crate) fn invalid(url: &str, why: &str) -> Self {
        Self::new(ErrorKind::Invalid, "use", &format!("{url:?}"), why)
    }

    /// Classifies an error of `object_store` or of the operating system.
    pub(crate) fn of(action: &str, url: &str, error: &Cause) -> Self {
        let chain = || std::iter::successors(Some(error), |&cause| cause.source());
        let root_cause = chain().last().unwrap_or(error).to_string();
        // `object_store` exposes an S3 error code only as part of the response's body.
        let code = element_text(&root_cause, "Code");

        let (kind, advice) = if chain().any(|cause| cause.is::<HttpError>()) {
            (ErrorKind::Unavailable, "check the network, AWS_ENDPOINT_URL and AWS_REGION")
        } else if let Some(cause) = chain().find_map(|cause| cause.downcast_ref::<io::Error>()) {
            classify_io(cause.kind())
        } else if chain().any(|cause| cause.is::<object_store::path::Error>()) {
            (ErrorKind::Other, "Quipu writes no such name; remove or rename that file")
        } else if code.is_none() && has_transient_status(&root_cause) {
            SERVER_FAILED
        } else {
            classify_s3(code.or_else(|| implied_code(error.downcast_ref()?)).unwrap_or_default())
        };

        let full_cause = if kind == ErrorKind::NotFound {
            "it does not exist".to_owned()
        } else if let Some(code) = code
            && let Some(message) = element_text(&root_cause, "Message")
        {
            format!("{} ({code})", message.trim_end_matches('.'))
        } else {
            root_cause.trim_end_matches([':', ' ']).to_owned()
        };
        let cause: String =
            full_cause.chars().filter(|it| !it.is_control()).take(CAUSE_CHARS_MAX).collect();
        Self::new(kind, action, url, &cause).with_advice(advice)
    }

    pub(crate) fn with_advice(self, advice: &str) -> Self {
        Self { kind: self.kind, message: format!("{}; {advice}", self.message) }
    }

    pub(crate) fn ignore_not_found(self) -> Result<(), Self> {
        if self.is_not_found() { Ok(()) } else { Err(self) }
    }
}

fn element_text<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, after_tag) = xml.split_once(&format!("<{name}>"))?;
    let (text, _) = after_tag.split_once('<')?;
    Some(text)
}

/// A response to HEAD, or from a proxy, has only a status. `object_store` exposes it only as text.
fn has_transient_status(cause: &str) -> bool {
    let Some((_, rest)) = cause.split_once("status code: ") else { return false };
    ["429", "500", "502", "503", "504"].iter().any(|status| rest.starts_with(status))
}

/// The code of a response without a body.
fn implied_code(error: &object_store::Error) -> Option<&'static str> {
    use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
    if matches!(error, NotFound { .. }) {
        return Some("NoSuchKey");
    }
    if matches!(error, PermissionDenied { .. } | Unauthenticated { .. }) {
        return Some("AccessDenied");
    }
    None
}

/// The kind and the advice for an error of the file system.
fn classify_io(kind: io::ErrorKind) -> (ErrorKind, &'static str) {
    use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    if kind == io::ErrorKind::NotFound {
        (ErrorKind::NotFound, "check the path, and whether another program deletes files there")
    } else if matches!(kind, StorageFull | QuotaExceeded) {
        FULL
    } else if matches!(kind, PermissionDenied | ReadOnlyFilesystem) {
        (ErrorKind::Denied, "check the directory's owner and mode, and how it is mounted")
    } else {
        (ErrorKind::Other, "check the path and its disk")
    }
}

/// The kind and the advice for an S3 error code, which is empty if the response has none.
fn classify_s3(code: &str) -> (ErrorKind, &'static str) {
    match code {
        "NoSuchKey" => (ErrorKind::NotFound, "check that no rule of the bucket expires objects"),
        "NoSuchBucket" => (ErrorKind::NoLocation, "create the bucket, or correct its name"),
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" => (
            ErrorKind::Denied,
            "check the credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ),
        "ExpiredToken" | "InvalidToken" => (ErrorKind::Denied, "renew AWS_SESSION_TOKEN"),
        "RequestTimeTooSkewed" => (ErrorKind::Denied, "correct the clock of this machine"),
        "AccessDenied" => (
            ErrorKind::Denied,
            "check that the credentials (AWS_ACCESS_KEY_ID) allow s3:ListBucket, s3:GetObject, \
             s3:PutObject and s3:DeleteObject there",
        ),
        "QuotaExceeded" | "XMinioStorageFull" | "XMinioAdminBucketQuotaExceeded" => FULL,
        "InternalError" | "ServiceUnavailable" | "SlowDown" | "RequestTimeout" => SERVER_FAILED,
        _ => (ErrorKind::Other, "check AWS_REGION and AWS_ENDPOINT_URL"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_bucket_is_not_a_missing_object() {
        let of = |body: &str| {
            let cause = object_store::Error::NotFound { path: "x".into(), source: body.into() };
            Error::of("read", "s3://acme/x", &cause)
        };
        assert!(of("404").is_not_found());
        let error =
            of("404: <Error><Code>NoSuchBucket</Code><Message>No bucket.</Message></Error>");
        assert_eq!(error.kind(), ErrorKind::NoLocation);
        assert!(error.to_string().contains("s3://acme/x: No bucket (NoSuchBucket); create"));
    }

    #[test]
    fn an_overloaded_server_is_recognized_without_a_body() {
        let of = |status: &str| {
            let source = format!("Server returned non-2xx status code: {status}: ").into();
            Error::of("read", "s3://acme/x", &object_store::Error::Generic { store: "S3", source })
        };
        assert_eq!(of("400 Bad Request").kind(), ErrorKind::Other);

        let error = of("503 Service Unavailable");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(error.to_string().contains("Service Unavailable; check the S3 server"));
    }
}
