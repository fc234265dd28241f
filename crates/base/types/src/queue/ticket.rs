//! The secret that cancels a delayed record, and its hash.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The header with the [`TicketHash`] of a delayed record, as 64 hexadecimal digits.
pub const TICKET_HEADER: &str = "quipu-ticket";

/// The secret of a ticket. Only the publisher has it, and `Debug` does not show it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct TicketSecret([u8; 16]);

impl TicketSecret {
    #[must_use]
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// `None` unless there are exactly 16 bytes.
    #[must_use]
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    #[must_use]
    pub fn to_hash(self) -> TicketHash {
        TicketHash(Sha256::digest(self.0).into())
    }
}

impl fmt::Debug for TicketSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketSecret(..)")
    }
}

/// The SHA-256 of a [`TicketSecret`]. Every reader sees it, so it must never suffice to cancel a
/// record. It is displayed as the value of [`TICKET_HEADER`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TicketHash([u8; 32]);

impl TicketHash {
    #[must_use]
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Parses the value of [`TICKET_HEADER`].
    #[must_use]
    pub fn from_header(value: &[u8]) -> Option<Self> {
        let mut bytes = [0_u8; 32];
        if value.len() != 2 * bytes.len() {
            return None;
        }

        let digit = |index: usize| char::from(value[index]).to_digit(16);
        for (index, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::try_from(digit(2 * index)? * 16 + digit(2 * index + 1)?).ok()?;
        }
        Some(Self(bytes))
    }
}

impl fmt::Display for TicketHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_a_hash_only_if_it_has_64_hexadecimal_digits() {
        let hash = TicketSecret::new([7; 16]).to_hash();
        assert_eq!(TicketHash::from_header(hash.to_string().as_bytes()), Some(hash));

        for text in [String::new(), "a".repeat(63), "a".repeat(65), "+a".repeat(32), "é".repeat(32)]
        {
            assert_eq!(TicketHash::from_header(text.as_bytes()), None, "{text}");
        }
    }
}
