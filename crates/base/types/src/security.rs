//! Types that the settings, TLS and access control share.

use std::fmt;

use serde::Serialize;
use zeroize::Zeroizing;

/// The state of a security feature. `Accept` is the step between the other two, so that a running
/// cluster can be secured by two rolling restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Enforcement {
    /// The feature is not used.
    #[default]
    Off,
    /// The feature is used if the other side uses it.
    Accept,
    /// The other side must use the feature.
    Require,
}

impl fmt::Display for Enforcement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Accept => "accept",
            Self::Require => "require",
        })
    }
}

/// A token or a password. It cannot be printed or serialized by accident, and its memory is
/// overwritten when it is dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    /// Wraps a secret.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self(Zeroizing::new(text.into()))
    }

    /// The secret as text.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}
