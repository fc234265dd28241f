//! Suggests a key for one that is misspelled.

use super::all;

/// The key that looks most like `key`, if any is close.
#[must_use]
pub fn nearest(key: &str) -> Option<&'static str> {
    all()
        .map(|setting| (edit_distance(key, setting.key), setting.key))
        .filter(|(distance, _)| *distance <= 1 + key.len() / 4)
        .min()
        .map(|(_, key)| key)
}

/// Levenshtein distance.
fn edit_distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.chars().count()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.chars().enumerate() {
            let substituted = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row.last().copied().unwrap_or_default()
}
