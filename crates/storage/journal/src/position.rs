//! The position of a frame.

use std::fmt;

/// Identifies a journal file and its generation. Numbers increase and are never reused, so leftover
/// bytes in a recycled file cannot be mistaken for current ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JournalFileId(u64);

impl JournalFileId {
    /// The number of a journal's first file.
    pub(crate) const FIRST: Self = Self(1);
    const SUFFIX: &str = ".journal";

    /// Wraps a number.
    #[must_use]
    pub const fn new(value: u64) -> Self {
        Self(value)
    }

    /// The raw number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    pub(crate) const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    pub(crate) fn file_name(self) -> String {
        format!("{:020}{}", self.0, Self::SUFFIX)
    }

    pub(crate) fn from_file_name(name: &str) -> Option<Self> {
        let digits = name.strip_suffix(Self::SUFFIX)?;
        let is_canonical = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
        if is_canonical { digits.parse().ok().map(Self) } else { None }
    }
}

impl fmt::Display for JournalFileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The first byte of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JournalPosition {
    pub file: JournalFileId,
    /// The byte offset in the file.
    pub byte: u64,
}

impl fmt::Display for JournalPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.byte)
    }
}
