//! The lines in which two versions of a schema differ.

use quipu_client::schemas::SchemaSource;
use serde_json::Value;

/// Unchanged lines that are shown before and after a change.
const CONTEXT_LINES: usize = 3;
/// Maximum size of the table of common subsequences. Beyond it, all lines between the first and the
/// last change are shown as replaced.
const TABLE_CELLS_MAX: usize = 4 << 20;

/// The references and the text. JSON is indented, because serializers register it as one line.
pub fn readable(source: &SchemaSource) -> String {
    let references: String = source
        .references
        .iter()
        .map(|it| format!("--reference {}={}:{}\n", it.name, it.subject, it.version))
        .collect();
    match quipu_json::from_str::<Value>(&source.text) {
        Ok(json) => format!("{references}{json:#}"),
        Err(_) => references + &source.text,
    }
}

/// The changed lines with their context, marked with `-`, `+` or a space. `…` replaces the rest.
pub fn changes(old: &str, new: &str) -> Vec<String> {
    let old: Vec<&str> = old.lines().collect();
    let new: Vec<&str> = new.lines().collect();
    let marked_lines = align(&old, &new);

    let mut output: Vec<String> = Vec::new();
    for (index, (sign, line)) in marked_lines.iter().enumerate() {
        let context =
            index.saturating_sub(CONTEXT_LINES)..marked_lines.len().min(index + CONTEXT_LINES + 1);
        if marked_lines[context].iter().any(|(sign, _)| *sign != ' ') {
            output.push(format!("{sign}{line}"));
        } else if output.last().is_none_or(|last| last != "…") {
            output.push("…".to_owned());
        }
    }
    output
}

/// All lines of both texts, aligned by their longest common subsequence.
fn align<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<(char, &'a str)> {
    let prefix_length = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let common_prefix = &old[..prefix_length];
    let old = &old[prefix_length..];
    let new = &new[prefix_length..];
    let suffix_length = old.iter().rev().zip(new.iter().rev()).take_while(|(a, b)| a == b).count();
    let (old, common_suffix) = old.split_at(old.len() - suffix_length);
    let new = &new[..new.len() - suffix_length];

    let mut marked_lines: Vec<_> = common_prefix.iter().map(|line| (' ', *line)).collect();
    let mut i = 0;
    let mut j = 0;
    if (old.len() + 1).saturating_mul(new.len() + 1) <= TABLE_CELLS_MAX {
        let common = common_lengths(old, new);
        while i < old.len() && j < new.len() {
            if old[i] == new[j] {
                marked_lines.push((' ', old[i]));
                i += 1;
                j += 1;
            } else if common[i + 1][j] >= common[i][j + 1] {
                marked_lines.push(('-', old[i]));
                i += 1;
            } else {
                marked_lines.push(('+', new[j]));
                j += 1;
            }
        }
    }

    for (sign, lines) in [('-', &old[i..]), ('+', &new[j..]), (' ', common_suffix)] {
        marked_lines.extend(lines.iter().map(|line| (sign, *line)));
    }
    marked_lines
}

/// Cell `[i][j]` is the length of the longest common subsequence of `old[i..]` and `new[j..]`.
fn common_lengths(old: &[&str], new: &[&str]) -> Vec<Vec<u32>> {
    let mut common = vec![vec![0; new.len() + 1]; old.len() + 1];
    for (i, a) in old.iter().enumerate().rev() {
        for (j, b) in new.iter().enumerate().rev() {
            common[i][j] = if a == b {
                common[i + 1][j + 1] + 1
            } else {
                common[i + 1][j].max(common[i][j + 1])
            };
        }
    }
    common
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_lines_are_marked_and_distant_lines_are_left_out() {
        let diff = |old: &str, new: &str| changes(&old.replace(' ', "\n"), &new.replace(' ', "\n"));
        assert_eq!(
            diff("1 2 3 4 5 a b c 6", "1 2 3 4 5 b x c d 6"),
            ["…", " 3", " 4", " 5", "-a", " b", "+x", " c", "+d", " 6"]
        );
        assert_eq!(diff("a a", "a"), [" a", "-a"]);
        assert_eq!(diff("", "a"), ["+a"]);
        assert_eq!(diff("a", "a"), ["…"]);
    }
}
