//! The part of `docs/style.md` that a program can check.

use anyhow::{Context, Result};

use crate::run;

/// Phrases that are rejected in code, comments and documents, each with what to write instead.
const PHRASES: &[(&str, &str)] = &[
    ("whoever", "the role: the leader, the client, the caller"),
    ("nobody", "no node, no client, nothing"),
    ("somebody", "the role: another client, an operator"),
    ("anybody", "any client, any node"),
    ("everybody", "every client, all nodes"),
    ("under way", "in flight, in progress"),
    ("on its way", "in flight"),
    ("on their way", "in flight"),
    ("for ever", "forever, indefinitely"),
    ("for good", "permanently"),
    ("put right", "corrected"),
    ("mend", "repair, fix"),
    ("mends", "repairs, fixes"),
    ("mended", "repaired, fixed"),
    ("mending", "repairing, fixing"),
    ("by chance", "at random"),
    ("for eyes", "human-readable"),
];

/// Design documents that are not in this repository.
const OUTSIDE_DOCUMENTS: &[&str] = &[
    "CAPABILITIES",
    "ECOSYSTEM",
    "HOUSE_STYLE",
    "OPENRAFT",
    "PERFORMANCE",
    "RELIABILITY",
    "REVIEW",
    "SECURITY",
];

/// Files that are not checked.
const EXEMPT: &[&str] = &[
    // These list the rejected phrases.
    "docs/style.md",
    "xtask/src/wording.rs",
    // `nobody` is a keyword of the transcripts in `crates/model/group-state/testdata`.
    "crates/model/group-state/src/tests/transcript.rs",
    // `mending` is the name of a file on disk.
    "crates/storage/segment/src/prefix/names.rs",
    "crates/storage/segment/src/tests/compaction.rs",
    "crates/storage/segment/src/tests/prefixes.rs",
    "tests/tests/storage/damage/compacted.rs",
];

/// Checks every Rust, Protobuf and Markdown file of the checkout.
pub(crate) fn check(breaches: &mut Vec<String>) -> Result<()> {
    let is_text = |file: &str| [".rs", ".proto", ".md"].iter().any(|end| file.ends_with(end));
    for file in run::files()?.iter().filter(|it| is_text(it) && !EXEMPT.contains(&it.as_str())) {
        let text = std::fs::read_to_string(run::root().join(file))
            .with_context(|| format!("read {file}"))?;
        for (index, line) in text.lines().enumerate() {
            breaches.extend(breach(line).map(|why| format!("{file}:{}: {why}", index + 1)));
        }
    }
    Ok(())
}

/// Returns the reason why a line violates the style rules, if it does. Code between backticks is
/// not checked.
fn breach(line: &str) -> Option<String> {
    let prose = line.split('`').step_by(2).collect::<Vec<_>>().join("`");
    let is_numbered = ["ARCHITECTURE §", "ARCHITECTURE D"].iter().any(|it| prose.contains(it));
    if is_numbered || OUTSIDE_DOCUMENTS.iter().any(|name| has_phrase(&prose, name)) {
        return Some(
            "refers to a document outside the repository: give the reason in a sentence, or name \
             an ADR or a page in docs/"
                .to_owned(),
        );
    }
    let prose = prose.to_lowercase();
    let (phrase, better) = PHRASES.iter().find(|(phrase, _)| has_phrase(&prose, phrase))?;
    Some(format!("instead of \"{phrase}\" write: {better} (docs/style.md)"))
}

/// Whether the text has the phrase as whole words, not as part of an identifier or a file name.
fn has_phrase(text: &str, phrase: &str) -> bool {
    let joins = |next: char| next.is_alphanumeric() || next == '_' || next == '-';
    text.match_indices(phrase).any(|(at, _)| {
        !text[..at].ends_with(joins) && !text[at + phrase.len()..].starts_with(joins)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_phrase_is_reported_with_the_better_wording() {
        let why = breach("/// Requests that are Under way.").expect("the phrase is rejected");
        assert!(why.contains("in flight"), "{why}");
    }

    #[test]
    fn references_to_outside_documents_are_rejected() {
        for line in ["// See RELIABILITY §5.2.", "(ARCHITECTURE D8)", "SECURITY.md has more"] {
            assert!(breach(line).is_some_and(|why| why.contains("outside")), "{line}");
        }
    }

    #[test]
    fn longer_words_identifiers_and_code_are_accepted() {
        for line in ["recommended", "for every key", "user `nobody`", "ARCHITECTURE.md", "a_mend"] {
            assert_eq!(breach(line), None, "{line}");
        }
    }
}
