//! Warnings, which do not make a cluster unhealthy.

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

/// A weakness of a node's settings, certificates, ports or disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeWarning {
    /// The subject.
    pub kind: WarningKind,
    /// What is wrong.
    pub problem: String,
    /// What to do.
    pub advice: String,
    /// Whether the operator has chosen this state with `listeners.insecure`.
    pub is_accepted: bool,
}

/// The subject of a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum WarningKind {
    /// TLS, logins and issuers of tokens.
    Security,
    /// The audit log.
    Audit,
    /// The Kafka port.
    Kafka,
    /// Connections that a port has closed before their first request.
    Connections,
    /// The speed of the disk.
    Disk,
    /// An unfinished restore.
    Restore,
    /// An unfinished erasure.
    Erasure,
    /// The limits and settings of the archive.
    Archive,
    /// A subject that only a newer release knows.
    Unknown,
}

impl WarningKind {
    /// Its name in the client API and in the findings of `quipu doctor`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Security => "security",
            Self::Audit => "audit",
            Self::Kafka => "kafka",
            Self::Connections => "connections",
            Self::Disk => "disk",
            Self::Restore => "restore",
            Self::Erasure => "erasure",
            Self::Archive => "archive",
            Self::Unknown => "unknown",
        }
    }

    /// The kind with this name, or else [`Self::Unknown`].
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        Self::deserialize(StrDeserializer::<Error>::new(name)).unwrap_or(Self::Unknown)
    }
}
