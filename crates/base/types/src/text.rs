//! Lists and bytes as text.

/// Maximum number of items that are listed individually.
const NAMED_MAX: usize = 8;

/// Formats a list such as `node 1` or `nodes 1, 2`. Long lists are cut off.
pub fn named(noun: &str, items: impl IntoIterator<Item: ToString>) -> String {
    let items = Vec::from_iter(items);
    let plural = if items.len() == 1 { "" } else { "s" };
    format!("{noun}{plural} {}", abridged(items))
}

/// Formats a list such as `1, 2`. Long lists are cut off.
pub fn abridged(items: impl IntoIterator<Item: ToString>) -> String {
    let mut items = items.into_iter();
    let shown: Vec<String> = items.by_ref().take(NAMED_MAX).map(|it| it.to_string()).collect();
    match items.count() {
        0 => shown.join(", "),
        rest => format!("{} and {rest} more", shown.join(", ")),
    }
}

/// Two lower-case digits for each byte.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_cut_off_with_a_count() {
        assert_eq!(named("shard", [7]), "shard 7");
        assert_eq!(named("shard", [7, 8]), "shards 7, 8");
        assert_eq!(named("shard", 1..=10), "shards 1, 2, 3, 4, 5, 6, 7, 8 and 2 more");
    }
}
