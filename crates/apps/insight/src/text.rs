//! Human-readable counts, sizes and durations.

/// A number with its noun, such as `1 node` or `3 nodes`.
pub fn counted(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    let plural = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

/// The first characters of a text.
pub fn cut(text: &str, chars: usize) -> String {
    text.char_indices()
        .nth(chars)
        .map_or_else(|| text.to_owned(), |(at, _)| format!("{}…", &text[..at]))
}

/// A word of a command, quoted so that a name cannot run a command in the reader's shell.
pub fn quoted(word: &str) -> String {
    if !word.is_empty()
        && word.chars().all(|it| it.is_ascii_alphanumeric() || "._-@/:=".contains(it))
    {
        return word.to_owned();
    }
    format!("'{}'", word.replace(char::is_control, " ").replace('\'', r"'\''"))
}

/// A size with a binary unit, such as `1.50 GiB`.
pub fn bytes(count: u64) -> String {
    let power = count.max(1).ilog(1024);
    let unit = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize];
    let decimals = if power == 0 { 0 } else { 2 };
    format!("{:.decimals$} {unit}", count as f64 / 1024_u64.pow(power) as f64)
}

/// A duration in its two largest units.
pub fn duration(ms: u64) -> String {
    match ms / 1000 {
        all @ ..60 => format!("{all}.{}s", ms % 1000 / 100),
        all @ 60..3_600 => format!("{}m{:02}s", all / 60, all % 60),
        all @ 3_600..86_400 => format!("{}h{:02}m", all / 3_600, all % 3_600 / 60),
        all => format!("{}d{:02}h", all / 86_400, all % 86_400 / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_durations_are_shown_in_larger_units() {
        let shown = [59_990, 60_000, 3_599_000, 7_500_000, 691_201_000].map(duration);
        assert_eq!(shown, ["59.9s", "1m00s", "59m59s", "2h05m", "8d00h"]);
    }
}
