//! Human-readable counts, sizes and durations.

/// A number with its noun, such as `1 node` or `3 nodes`.
pub fn counted(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    let plural = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

/// The first characters of a text.
pub fn cut(text: &str, chars: usize) -> String {
    match text.char_indices().nth(chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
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

/// The last word of a command, such that neither the shell nor `quipu` interprets it.
pub fn operand(name: &str) -> String {
    operands(&[name])
}

/// Like [`operand`], for several words.
pub fn operands(names: &[&str]) -> String {
    let separator = if names.iter().any(|it| it.starts_with('-')) { "-- " } else { "" };
    let words = Vec::from_iter(names.iter().copied().map(quoted));
    format!("{separator}{}", words.join(" "))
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
    let seconds = ms / 1000;
    let minutes = seconds / 60;
    let hours = minutes / 60;
    let days = hours / 24;

    if days > 0 {
        format!("{days}d{:02}h", hours % 24)
    } else if hours > 0 {
        format!("{hours}h{:02}m", minutes % 60)
    } else if minutes > 0 {
        format!("{minutes}m{:02}s", seconds % 60)
    } else {
        format!("{seconds}.{}s", ms % 1000 / 100)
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
