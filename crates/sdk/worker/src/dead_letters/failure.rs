//! The reason that a dead letter states.

use quipu_client::{Error, Result};

/// The limits of a dead letter's metadata. They leave space for the event and its own headers.
const METADATA_PAIRS_MAX: usize = 32;
const METADATA_BYTES_MAX: usize = 4_096;
/// Maximum length of the stored error type.
const TYPE_BYTES_MAX: usize = 512;
/// Maximum length of the stored error text.
const ERROR_BYTES_MAX: usize = 4_096;

/// What went wrong with an event, for logs and dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The error's type.
    pub(crate) kind: String,
    /// The error and its causes.
    pub(crate) text: String,
    pub(crate) metadata: Vec<(String, String)>,
}

impl Failure {
    /// Describes an error. The type is shortened to 512 bytes, and the message to 4 KiB.
    #[must_use]
    pub fn new(error_type: impl Into<String>, message: impl Into<String>) -> Self {
        let shortened = |text: String, max| text[..text.floor_char_boundary(max)].to_owned();
        Self {
            kind: shortened(error_type.into(), TYPE_BYTES_MAX),
            text: shortened(message.into(), ERROR_BYTES_MAX),
            metadata: Vec::new(),
        }
    }

    /// The failure of a queue's record that is already exhausted when it is received.
    #[must_use]
    pub fn lock_expired() -> Self {
        let text = "the last receiver of the event exited, lost its lock, or could not store the \
                    dead letter, or max-deliveries was lowered: see that receiver's log";
        Self::new("lock-expired", text)
    }

    /// Adds pairs that the dead letter stores as headers `quipu-dlq-meta-KEY`.
    ///
    /// # Errors
    /// [`Error::Invalid`] for an empty key, more than 32 pairs, or more than 4 KiB in total.
    pub fn metadata(
        mut self,
        pairs: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Result<Self> {
        let pairs = pairs.into_iter().take(METADATA_PAIRS_MAX + 1);
        self.metadata.extend(pairs.map(|(key, value)| (key.into(), value.into())));

        let bytes: usize = self.metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
        if self.metadata.len() > METADATA_PAIRS_MAX || bytes > METADATA_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the metadata of a dead letter is too large: use at most {METADATA_PAIRS_MAX} \
                 pairs and {METADATA_BYTES_MAX} bytes"
            )));
        }
        if self.metadata.iter().any(|(key, _)| key.is_empty()) {
            return Err(Error::invalid("the metadata of a dead letter has an empty key: name it"));
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_bounded() {
        let accepts = |pairs, key: &str, bytes| {
            Failure::new("io", "").metadata(vec![(key, "v".repeat(bytes)); pairs]).is_ok()
        };
        assert!(accepts(32, "k", 127));
        assert!(!accepts(33, "k", 0) && !accepts(1, "k", 4_096) && !accepts(1, "", 1));
    }
}
