//! Matches the regular expressions that the library's linear engine refuses: those with look-around,
//! and those whose repetitions make the automaton too large.
//!
//! The library also has a backtracking engine, but its time is not bounded, and it counts a match that
//! it abandons as a mismatch. This interpreter maps the positions at which an expression may start to
//! those at which it may end, and counts its steps.

use std::collections::BTreeSet;

use regex_syntax::Error;
use regex_syntax::ast::ErrorKind;
use regex_syntax::hir::{Class, Hir, HirKind, Look, Repetition};

use super::meter;
use crate::limits::PATTERN_BYTES_MAX;

/// Translating a pattern takes quadratic time, and a class such as `\p{L}` takes kilobytes.
const TEXT_BYTES_MAX: usize = 8 << 10;
/// The memory of one node of an expression, without its ranges.
const NODE_BYTES: usize = 128;
/// This also bounds the memory for positions.
const STEPS_PER_POSITION: usize = 4;
/// The parser has no look-around, so each becomes a group with a name that ECMAScript forbids.
const AROUND: [(&str, &str); 4] =
    [("(?=", "ahead.is."), ("(?!", "ahead.not."), ("(?<=", "behind.is."), ("(?<!", "behind.not.")];

#[derive(Debug)]
pub(super) struct Pattern(Hir);

impl Pattern {
    /// The error continues the sentence "the regular expression …".
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("has more than {TEXT_BYTES_MAX} bytes; simplify it"));
        }

        let text = rewrite(text);
        let translated = jsonschema_regex::to_rust_regex(&text);
        match regex_syntax::parse(translated.as_deref().unwrap_or(&text)) {
            Ok(hir) if bytes(&hir) > PATTERN_BYTES_MAX => {
                Err(format!("compiles to more than {PATTERN_BYTES_MAX} bytes; simplify it"))
            }
            Ok(hir) if translated.is_ok() => Ok(Self(hir)),
            Err(Error::Parse(it)) if *it.kind() == ErrorKind::UnsupportedBackreference => {
                Err("has a backreference, which is not supported; list the alternatives".into())
            }
            Err(Error::Parse(it)) => Err(format!("cannot be parsed: {}", it.kind())),
            Err(Error::Translate(it)) => Err(format!("cannot be parsed: {}", it.kind())),
            Ok(_) | Err(_) => Err("has an escape that ECMAScript lacks".into()),
        }
    }

    /// Call this inside [`meter::run`].
    pub(super) fn is_match(&self, text: &str) -> bool {
        let is_anchored = matches!(
            self.0.kind(),
            HirKind::Concat(it) if *it[0].kind() == HirKind::Look(Look::Start)
        );
        let last = if is_anchored { 0 } else { text.len() };
        if !meter::spend(last * STEPS_PER_POSITION) {
            return false;
        }

        let starts = Vec::from_iter((0..=last).filter(|at| text.is_char_boundary(*at)));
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
        let mut length = first.len_utf8();
        if !is_in_class && let Some((open, name)) = AROUND.iter().find(|it| rest.starts_with(it.0))
        {
            out += &format!("(?<{name}{}>", rest.len());
            rest = &rest[open.len()..];
            continue;
        }

        let is_count = |it: &str| it.split_terminator(',').all(|it| it.parse::<u64>().is_ok());
        match rest.as_bytes() {
            [b'\\', b'p' | b'P' | b'u', b'{', ..] => length = 3,
            [b'\\', b'd' | b's' | b'w', b'-', ..] if is_in_class => {
                out.extend([&rest[..2], "\\"]);
                rest = &rest[2..];
            }
            [b'\\', b'<' | b'>', ..] => rest = &rest[1..],
            [b'\\', ..] => length = rest.ceil_char_boundary(2),
            [b'[' | b']', ..] => is_in_class = first == '[',
            [b'{', ..]
                if !rest[1..]
                    .split_once('}')
                    .is_some_and(|it| !it.0.is_empty() && is_count(it.0)) =>
            {
                out.push('\\')
            }
            _ => {}
        }

        out += &rest[..length];
        rest = &rest[length..];
    }
    out
}

fn bytes(hir: &Hir) -> usize {
    let ranges =
        if let HirKind::Class(Class::Unicode(it)) = hir.kind() { it.ranges() } else { &[] };
    NODE_BYTES + size_of_val(ranges) + hir.kind().subs().iter().map(bytes).sum::<usize>()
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
        let each = starts.iter().copied();
        match hir.kind() {
            HirKind::Empty => each.collect(),
            HirKind::Literal(it) => each.filter_map(|at| self.literal(&it.0, at)).collect(),
            HirKind::Class(class) => each.filter_map(|at| self.class(class, at)).collect(),
            HirKind::Look(look) => each.filter(|at| self.is_at(*look, *at)).collect(),
            HirKind::Repetition(repetition) => self.repeat(repetition, each.collect()),
            HirKind::Capture(group) => {
                match group.name.as_ref().and_then(|it| it.split_once('.')) {
                    Some((direction, sign)) => {
                        let around = Self { is_backward: direction == "behind", ..self };
                        let is_negated = sign.starts_with("not");
                        each.filter(|at| around.ends(&group.sub, &[*at]).is_empty() == is_negated)
                            .collect()
                    }
                    None => self.ends(&group.sub, starts),
                }
            }
            HirKind::Concat(parts) => {
                let step =
                    |at: Vec<_>, part| Some(self.ends(part, &at)).filter(|it| !it.is_empty());
                let ends = if self.is_backward {
                    parts.iter().try_rfold(each.collect(), step)
                } else {
                    parts.iter().try_fold(each.collect(), step)
                };
                ends.unwrap_or_default()
            }
            HirKind::Alternation(parts) => {
                let mut ends = Vec::from_iter(parts.iter().flat_map(|it| self.ends(it, starts)));
                ends.sort();
                ends.dedup();
                ends
            }
        }
    }

    fn repeat(
        self,
        Repetition { min, max, sub, .. }: &Repetition,
        mut at: Vec<usize>,
    ) -> Vec<usize> {
        let mut ends = BTreeSet::new();
        for count in 0..u32::MAX {
            if count >= *min {
                at.retain(|it| meter::spend(STEPS_PER_POSITION) && ends.insert(*it));
            }
            if at.is_empty() || Some(count) == *max {
                break;
            }
            at = self.ends(sub, &at);
        }
        ends.into_iter().collect()
    }

    fn literal(self, literal: &[u8], at: usize) -> Option<usize> {
        let end = self.advance(at, literal.len())?;
        let found = self.text.get(at.min(end)..at.max(end))?;
        (meter::spend(literal.len() / 64) && found.as_bytes() == literal).then_some(end)
    }

    fn class(self, class: &Class, at: usize) -> Option<usize> {
        let (before, after) = self.neighbours(at);
        let next = if self.is_backward { before } else { after }?;
        let is_member = match class {
            Class::Unicode(class) => {
                let index = class.ranges().partition_point(|it| it.end() < next);
                class.ranges().get(index)?.start() <= next
            }
            Class::Bytes(class) => {
                class.iter().any(|it| (it.start().into()..=char::from(it.end())).contains(&next))
            }
        };
        if is_member { self.advance(at, next.len_utf8()) } else { None }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are boundaries of words")]
    fn is_at(self, look: Look, at: usize) -> bool {
        let (before, after) = self.neighbours(at);
        let is_word =
            |it: Option<char>| it.is_some_and(|it| it.is_ascii_alphanumeric() || it == '_');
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
