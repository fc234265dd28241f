//! Suggests a key for one that is misspelled.

use super::all;

/// The key that looks most like `key`, if any is close.
#[must_use]
pub fn nearest(key: &str) -> Option<&'static str> {
    all()
        .map(|setting| (strsim::levenshtein(key, setting.key), setting.key))
        .filter(|(distance, _)| *distance <= 1 + key.len() / 4)
        .min()
        .map(|(_, key)| key)
}
