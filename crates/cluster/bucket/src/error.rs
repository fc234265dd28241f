//! Why a request to the bucket failed.

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct BucketError {
    pub kind: BucketErrorKind,
    /// Has the location, the cause and the remedy.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketErrorKind {
    /// The object does not exist.
    NotFound,
    /// The object ends before the requested range does.
    Truncated,
    /// The location is not set, is malformed or does not exist.
    Misconfigured,
    /// The credentials are wrong, or a permission is missing.
    Denied,
    /// The disk is full, or a quota is exhausted.
    Full,
    /// The request's deadline has passed.
    TimedOut,
    /// The server is unreachable or overloaded, or has failed in another way.
    Unavailable,
}

impl BucketError {
    /// The error of a node that needs the archive, but has no bucket.
    #[must_use]
    pub fn no_location() -> Self {
        let message = "this node has no archive.url; set the same location on every node";
        Self { kind: BucketErrorKind::Misconfigured, message: message.to_owned() }
    }

    /// Whether the bucket has responded, and the object is missing or too short.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        matches!(self.kind, BucketErrorKind::NotFound | BucketErrorKind::Truncated)
    }
}

impl BucketErrorKind {
    /// The cause, for a caller who may not learn the location or the server's response.
    pub(crate) const fn summary(self) -> &'static str {
        match self {
            Self::NotFound => "the object does not exist",
            Self::Truncated => "the object is too short",
            Self::Misconfigured => {
                "the location in the node's archive.url is not mounted, does not exist or is invalid"
            }
            Self::Denied => "the bucket denies the node access",
            Self::Full => "the bucket is full",
            Self::TimedOut => "the bucket has not responded in time",
            Self::Unavailable => "the bucket is unreachable or failing",
        }
    }

    /// The value of the label `result`.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::NotFound => "not_found",
            Self::Truncated => "truncated",
            Self::Misconfigured => "misconfigured",
            Self::Denied => "denied",
            Self::Full => "full",
            Self::TimedOut => "timed_out",
            Self::Unavailable => "unavailable",
        }
    }
}
