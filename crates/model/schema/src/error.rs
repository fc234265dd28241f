//! Why a schema or a value is refused.

use std::fmt;

use crate::limits::{QUOTE_BYTES_MAX, TEXT_BYTES_MAX, TOTAL_BYTES_MAX};

/// Maximum length of the path and of the reason in an error. Libraries may quote all of their input
/// in a message.
const MESSAGE_BYTES_MAX: usize = 512;

/// Why a text is not accepted as a schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSchema {
    /// One text is above [`TEXT_BYTES_MAX`], or all texts together are above [`TOTAL_BYTES_MAX`].
    #[error(
        "the schema has {bytes} bytes; the limit is {TEXT_BYTES_MAX} bytes, and {TOTAL_BYTES_MAX} \
         together with its references; remove descriptions or unused definitions"
    )]
    TooLarge {
        /// The size that exceeds its limit.
        bytes: usize,
    },
    /// The schema exceeds another bound of [`limits`](crate::limits).
    #[error("the schema has more than {limit} {what}; simplify it")]
    TooComplex {
        /// What was counted, in the plural: `levels of nesting`.
        what: &'static str,
        /// The largest count that is accepted.
        limit: usize,
    },
    /// The schema refers to a name that none of the references has.
    #[error(
        "the schema refers to \"{name}\", which is not among its references; register that schema \
         and list it as a reference with this name"
    )]
    UnknownReference {
        /// The name, shortened if it is long.
        name: String,
    },
    /// The text breaks a rule of its format.
    #[error("{reason}")]
    Malformed {
        /// What is wrong and where.
        reason: String,
    },
}

impl InvalidSchema {
    pub(crate) fn malformed(reason: impl fmt::Display) -> Self {
        Self::Malformed { reason: shorten(reason, MESSAGE_BYTES_MAX) }
    }

    /// Adds the name of the reference whose text is malformed.
    pub(crate) fn in_reference(self, name: &str) -> Self {
        let Self::Malformed { reason } = &self else { return self };
        Self::malformed(format_args!("in the reference \"{}\": {reason}", quote(name)))
    }

    pub(crate) fn unknown_reference(name: &str) -> Self {
        Self::UnknownReference { name: shorten(name, MESSAGE_BYTES_MAX) }
    }
}

/// Why a value does not match a schema. It is displayed as `/case_id: 17 is not of type "string"`.
///
/// Both fields may quote parts of the value. Return them to the producer, and do not log them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}{}{reason}", if path.is_empty() { "" } else { ": " })]
pub struct InvalidValue {
    /// The position in the value, as a JSON Pointer in all formats. It is empty for the whole value.
    pub path: String,
    /// What is wrong there. It quotes at most [`QUOTE_BYTES_MAX`] bytes of the value.
    pub reason: String,
}

impl InvalidValue {
    /// An error that concerns the whole value.
    pub(crate) fn at_root(reason: impl fmt::Display) -> Self {
        Self::new("", reason)
    }

    pub(crate) fn new(path: impl fmt::Display, reason: impl fmt::Display) -> Self {
        Self { path: shorten(path, MESSAGE_BYTES_MAX), reason: shorten(reason, MESSAGE_BYTES_MAX) }
    }
}

/// The start of a part of a value, for an error message.
pub(crate) fn quote(value: impl fmt::Display) -> String {
    shorten(value, QUOTE_BYTES_MAX)
}

/// The characters of `text` that fit into `bytes_max`, and `…` if there are more. The rest is never
/// formatted.
#[must_use]
pub fn shorten(text: impl fmt::Display, bytes_max: usize) -> String {
    struct Prefix {
        text: String,
        bytes_max: usize,
    }

    impl fmt::Write for Prefix {
        fn write_str(&mut self, part: &str) -> fmt::Result {
            let end = part.floor_char_boundary(self.bytes_max - self.text.len());
            self.text.push_str(&part[..end]);
            if end == part.len() { Ok(()) } else { Err(fmt::Error) }
        }
    }

    let mut prefix = Prefix { text: String::new(), bytes_max };
    if fmt::write(&mut prefix, format_args!("{text}")).is_err() {
        prefix.text.push('…');
    }
    prefix.text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_shortened_to_whole_characters_within_a_number_of_bytes() {
        let shortened = [0, 2, 3, 4].map(|bytes_max| shorten("aüb", bytes_max));
        assert_eq!(shortened, ["…", "a…", "aü…", "aüb"]);
    }
}
