//! Matches the regular expressions that `jsonschema`'s linear engine refuses: those with
//! look-around, and those whose repetitions make the automaton too large.
//!
//! `jsonschema` also has a backtracking engine, but its time is not bounded, and it counts a match
//! that it abandons as a mismatch. This interpreter maps the positions at which an expression may
//! start to those at which it may end, and counts its steps.

use std::collections::BTreeSet;

use regex_syntax::Error;
use regex_syntax::ast::{self, ErrorKind};
use regex_syntax::hir::{Class, Hir, HirKind, Literal, Look, Repetition};

use super::meter;
use crate::limits::PATTERN_BYTES_MAX;

/// Maximum length of an interpreted pattern. Translating a pattern takes quadratic time, and a
/// single class such as `\p{L}` takes kilobytes of memory.
const TEXT_BYTES_MAX: usize = 8 << 10;
/// The memory of one node of an expression, without its ranges.
const NODE_BYTES: usize = 128;
/// The steps that each position in the text counts as when the interpreter tracks it. The limit on
/// steps therefore also bounds the memory for positions.
const STEPS_PER_POSITION: usize = 4;
const LITERAL_BYTES_PER_STEP: usize = 64;
/// The opening of each kind of look-around, and the prefix of the group name that replaces it.
/// `regex_syntax` cannot parse look-around. ECMAScript forbids dots in group names, so these cannot
/// collide with the pattern's own names.
const LOOK_AROUND: [(&str, &str); 4] =
    [("(?=", "ahead.is."), ("(?!", "ahead.not."), ("(?<=", "behind.is."), ("(?<!", "behind.not.")];

#[derive(Debug)]
pub(super) struct Pattern(Hir);

impl Pattern {
    /// Parses a regular expression. The error continues the sentence "the regular expression …".
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("has more than {TEXT_BYTES_MAX} bytes; simplify it"));
        }

        let text = rewrite(text);
        let translated = jsonschema_regex::to_rust_regex(&text);
        match regex_syntax::parse(translated.as_deref().unwrap_or(&text)) {
            Ok(hir) if memory_bytes(&hir) > PATTERN_BYTES_MAX => {
                Err(format!("compiles to more than {PATTERN_BYTES_MAX} bytes; simplify it"))
            }
            Ok(hir) if translated.is_ok() => Ok(Self(hir)),
            Err(Error::Parse(error)) if is_backreference(&error) => {
                Err("has a backreference, which is not supported; list the alternatives".into())
            }
            Err(Error::Parse(error)) => Err(format!("cannot be parsed: {}", error.kind())),
            Err(Error::Translate(error)) => Err(format!("cannot be parsed: {}", error.kind())),
            Ok(_) | Err(_) => Err("has an escape that ECMAScript lacks".into()),
        }
    }

    /// Whether the pattern matches anywhere in `text`. It must be called inside [`meter::run`],
    /// whose steps it spends.
    pub(super) fn is_match(&self, text: &str) -> bool {
        let is_anchored = matches!(
            self.0.kind(),
            HirKind::Concat(parts) if *parts[0].kind() == HirKind::Look(Look::Start)
        );
        let last_start = if is_anchored { 0 } else { text.len() };
        if !meter::spend(last_start * STEPS_PER_POSITION) {
            return false;
        }

        let starts = Vec::from_iter((0..=last_start).filter(|at| text.is_char_boundary(*at)));
        let search = Search { text, is_backward: false };
        !search.ends(&self.0, &starts).is_empty()
    }
}

/// Renames look-around, and respells the characters that only ECMAScript reads as literals.
fn rewrite(text: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    let mut is_in_class = false;
    while let Some(first) = rest.chars().next() {
        let mut copy_bytes = first.len_utf8();
        if !is_in_class
            && let Some((open, name)) = LOOK_AROUND.iter().find(|(open, _)| rest.starts_with(open))
        {
            // The length of the remaining text makes the name unique.
            out += &format!("(?<{name}{}>", rest.len());
            rest = &rest[open.len()..];
            continue;
        }

        match rest.as_bytes() {
            // This brace belongs to the escape.
            [b'\\', b'p' | b'P' | b'u', b'{', ..] => copy_bytes = 3,
            // A hyphen after a class escape is a literal, so escape it.
            [b'\\', b'd' | b's' | b'w', b'-', ..] if is_in_class => {
                out.extend([&rest[..2], "\\"]);
                rest = &rest[2..];
            }
            // These are literals and not word boundaries, so drop the backslash.
            [b'\\', b'<' | b'>', ..] => rest = &rest[1..],
            [b'\\', ..] => copy_bytes = rest.ceil_char_boundary(2),
            [b'[' | b']', ..] => is_in_class = first == '[',
            [b'{', ..] if !starts_with_repetition(rest) => out.push('\\'),
            _ => {}
        }

        out += &rest[..copy_bytes];
        rest = &rest[copy_bytes..];
    }
    out
}

/// `jsonschema_regex` translates a valid backreference to a conditional, which starts with `(?(`.
fn is_backreference(error: &ast::Error) -> bool {
    let rest = &error.pattern()[error.span().start.offset..];
    let is_conditional = *error.kind() == ErrorKind::FlagUnrecognized && rest.starts_with('(');
    is_conditional || *error.kind() == ErrorKind::UnsupportedBackreference
}

/// Whether a text that starts with `{` starts with a repetition such as `{2,5}`.
fn starts_with_repetition(text: &str) -> bool {
    let Some((counts, _)) = text[1..].split_once('}') else { return false };
    !counts.is_empty() && counts.split_terminator(',').all(|count| count.parse::<u64>().is_ok())
}

fn memory_bytes(hir: &Hir) -> usize {
    let ranges =
        if let HirKind::Class(Class::Unicode(class)) = hir.kind() { class.ranges() } else { &[] };
    NODE_BYTES + size_of_val(ranges) + hir.kind().subs().iter().map(memory_bytes).sum::<usize>()
}

#[derive(Clone, Copy)]
struct Search<'a> {
    text: &'a str,
    /// Set inside a look-behind.
    is_backward: bool,
}

impl Search<'_> {
    /// The distinct positions at which a match from one of `starts` ends.
    fn ends(self, hir: &Hir, starts: &[usize]) -> Vec<usize> {
        if !meter::spend(1 + starts.len() * STEPS_PER_POSITION) || starts.is_empty() {
            return Vec::new();
        }
        let positions = starts.iter().copied();
        match hir.kind() {
            HirKind::Empty => positions.collect(),
            HirKind::Literal(Literal(bytes)) => {
                positions.filter_map(|at| self.literal_end(bytes, at)).collect()
            }
            HirKind::Class(class) => positions.filter_map(|at| self.class_end(class, at)).collect(),
            HirKind::Look(look) => positions.filter(|at| self.is_at(*look, *at)).collect(),
            HirKind::Repetition(repetition) => {
                self.repetition_ends(repetition, positions.collect())
            }
            HirKind::Capture(group) => {
                // Only the groups that stand for look-around have a dot in their names.
                let Some((direction, sign)) = group.name.as_ref().and_then(|it| it.split_once('.'))
                else {
                    return self.ends(&group.sub, starts);
                };
                let around = Self { is_backward: direction == "behind", ..self };
                let must_match = !sign.starts_with("not");
                positions
                    .filter(|at| {
                        let is_match = !around.ends(&group.sub, &[*at]).is_empty();
                        is_match == must_match
                    })
                    .collect()
            }
            HirKind::Concat(parts) if self.is_backward => {
                self.sequence_ends(parts.iter().rev(), starts)
            }
            HirKind::Concat(parts) => self.sequence_ends(parts.iter(), starts),
            HirKind::Alternation(parts) => {
                let mut ends = Vec::from_iter(parts.iter().flat_map(|it| self.ends(it, starts)));
                ends.sort();
                ends.dedup();
                ends
            }
        }
    }

    fn sequence_ends<'h>(
        self,
        parts: impl Iterator<Item = &'h Hir>,
        starts: &[usize],
    ) -> Vec<usize> {
        let mut positions = starts.to_vec();
        for part in parts {
            positions = self.ends(part, &positions);
            if positions.is_empty() {
                break;
            }
        }
        positions
    }

    fn repetition_ends(
        self,
        Repetition { min, max, sub, .. }: &Repetition,
        mut positions: Vec<usize>,
    ) -> Vec<usize> {
        let mut ends = BTreeSet::new();
        for count in 0..u32::MAX {
            if count >= *min {
                // Record the positions as ends, and continue only from the new ones.
                positions.retain(|end| meter::spend(STEPS_PER_POSITION) && ends.insert(*end));
            }
            if positions.is_empty() || Some(count) == *max {
                break;
            }
            positions = self.ends(sub, &positions);
        }
        ends.into_iter().collect()
    }

    fn literal_end(self, literal: &[u8], at: usize) -> Option<usize> {
        let end = self.advance(at, literal.len())?;
        let found = self.text.get(at.min(end)..at.max(end))?;
        let has_steps = meter::spend(literal.len() / LITERAL_BYTES_PER_STEP);
        if has_steps && found.as_bytes() == literal { Some(end) } else { None }
    }

    fn class_end(self, class: &Class, at: usize) -> Option<usize> {
        let (before, after) = self.neighbours(at);
        let next = if self.is_backward { before? } else { after? };
        let is_member = match class {
            Class::Unicode(class) => {
                let index = class.ranges().partition_point(|range| range.end() < next);
                class.ranges().get(index)?.start() <= next
            }
            Class::Bytes(class) => class
                .iter()
                .any(|range| (range.start().into()..=char::from(range.end())).contains(&next)),
        };
        if is_member { self.advance(at, next.len_utf8()) } else { None }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are boundaries of words")]
    fn is_at(self, look: Look, at: usize) -> bool {
        let (before, after) = self.neighbours(at);
        let is_word = |neighbour: Option<char>| {
            neighbour.is_some_and(|it| it.is_ascii_alphanumeric() || it == '_')
        };
        match look {
            Look::Start => before.is_none(),
            Look::End => after.is_none(),
            Look::StartLF | Look::StartCRLF => before.is_none_or(|it| it == '\n'),
            Look::EndLF | Look::EndCRLF => after.is_none_or(|it| it == '\n'),
            Look::WordAsciiNegate | Look::WordUnicodeNegate => is_word(before) == is_word(after),
            _ => is_word(before) != is_word(after),
        }
    }

    fn neighbours(self, at: usize) -> (Option<char>, Option<char>) {
        (self.text[..at].chars().next_back(), self.text[at..].chars().next())
    }

    fn advance(self, at: usize, bytes: usize) -> Option<usize> {
        if self.is_backward { at.checked_sub(bytes) } else { Some(at + bytes) }
    }
}
