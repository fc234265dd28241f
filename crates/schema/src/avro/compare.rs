//! Finds where a reader cannot read a writer's values, by the rules of "Schema Resolution" in the Avro
//! specification. The kinds of findings are those of Avro's Java library.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::mem::discriminant;

use super::types::{Enum, Id, Name, Record, Shown, Type};
use crate::error::{quote, shorten};
use crate::finding::{Direction, Findings};

/// Recursive schemas can pair each of the reader's records with each of the writer's. One step is one
/// comparison of two names.
const STEPS_MAX: usize = 10_000_000;
/// The steps that a pair of types counts as. This also bounds the memory for pairs and their paths.
const STEPS_PER_PAIR: usize = 100;
const PATH_BYTES_MAX: usize = 256;

/// The reader's type and the writer's.
type Pair = (Id, Id);

pub(super) fn schemas(reader: (&[Type], Id), writer: (&[Type], Id), findings: &mut Findings) {
    let mut resolver = Resolver {
        reader: reader.0,
        writer: writer.0,
        findings,
        seen: BTreeSet::new(),
        pending: VecDeque::new(),
        steps: 0,
    };
    resolver.push((reader.1, writer.1), "#");
    while let Some((pair, path)) = resolver.pending.pop_front() {
        resolver.resolve(pair, &path);
        if resolver.steps > STEPS_MAX {
            let cure = "the comparison takes too many steps; use fewer types with the same name";
            return resolver.findings.add("SCHEMA_TOO_COMPLEX", path, ("", ""), cure);
        }
    }
}

struct Resolver<'a> {
    reader: &'a [Type],
    writer: &'a [Type],
    findings: &'a mut Findings,
    /// Each pair is compared once, at its shortest path.
    seen: BTreeSet<Pair>,
    pending: VecDeque<(Pair, String)>,
    steps: usize,
}

impl Resolver<'_> {
    fn push(&mut self, pair: Pair, path: impl fmt::Display) {
        self.steps += STEPS_PER_PAIR;
        if self.seen.insert(pair) {
            self.pending.push_back((pair, shorten(path, PATH_BYTES_MAX)));
        }
    }

    fn resolve(&mut self, pair: Pair, path: &str) {
        let (readers, writers) = (self.reader, self.writer);
        let (reader, writer) = (&readers[pair.0], &writers[pair.1]);
        match (reader, writer) {
            (Type::Union(_), _) | (_, Type::Union(_)) => return self.unions(pair, path),
            (Type::Array(reader), Type::Array(writer)) => {
                self.push((*reader, *writer), format_args!("{path}/items"));
            }
            (Type::Map(reader), Type::Map(writer)) => {
                self.push((*reader, *writer), format_args!("{path}/values"));
            }
            (Type::Record(reader), Type::Record(writer)) => self.fields(reader, writer, path),
            (Type::Enum(reader), Type::Enum(writer)) => self.symbols(reader, writer, path),
            (Type::Fixed(reader), Type::Fixed(writer)) if reader.size != writer.size => {
                let (path, cure) = (format!("{path}/size"), "keep the size");
                self.findings.add("FIXED_SIZE_MISMATCH", path, (reader.size, writer.size), cure);
            }
            _ if !is_readable_as(reader, writer) => {
                let cure = self.by_direction(
                    "keep the type, or change it to a union that includes the old type",
                    "keep the type, and add a new field for values of the other type",
                );
                return self.mismatch("TYPE_MISMATCH", pair, path, cure);
            }
            _ => {}
        }
        if let (Some(reader), Some(writer)) = (reader.name(), writer.name())
            && !names_match(reader, writer)
        {
            let cure = self.by_direction(
                "keep the name, or list the old full name in \"aliases\"",
                "keep the name",
            );
            let names = (&reader.full, &writer.full);
            self.findings.add("NAME_MISMATCH", format_args!("{path}/name"), names, cure);
        }
        if reader.decimal().zip(writer.decimal()).is_some_and(|(reader, writer)| reader != writer) {
            self.mismatch("TYPE_MISMATCH", pair, path, "keep the precision and the scale");
        }
    }

    /// Each branch of the writer needs a branch of the reader. Any other type counts as one branch.
    fn unions(&mut self, pair: Pair, path: &str) {
        let (readers, writers) = (self.reader, self.writer);
        let candidates = branches(readers, &pair.0);
        let is_union = matches!(readers[pair.0], Type::Union(_));
        for &written in branches(writers, &pair.1) {
            self.steps += candidates.len();
            if self.steps > STEPS_MAX {
                return;
            }
            match select(readers, candidates, &writers[written]) {
                Some(index) if is_union => {
                    self.push((candidates[index], written), format_args!("{path}/{index}"));
                }
                Some(_) => self.push((pair.0, written), path),
                None => {
                    self.steps += STEPS_PER_PAIR;
                    let kind = if is_union { "MISSING_UNION_BRANCH" } else { "TYPE_MISMATCH" };
                    let verb = self.by_direction("keep", "do not add");
                    let cure =
                        format!("{verb} {} as a possible type", quote(Shown(writers, written)));
                    self.mismatch(kind, pair, path, &cure);
                }
            }
        }
    }

    fn fields(&mut self, reader: &Record, writer: &Record, path: &str) {
        let written: BTreeMap<_, _> = writer.fields.iter().map(|it| (&it.name, it.id)).collect();
        self.steps += 10 * (reader.fields.len() + writer.fields.len());
        for field in &reader.fields {
            self.steps += 10 * field.aliases.len();
            let name = &field.name;
            match [name].into_iter().chain(&field.aliases).find_map(|name| written.get(name)) {
                Some(id) => self.push((field.id, *id), format_args!("{path}/fields/{name}/type")),
                None if field.has_default => {}
                None => {
                    let cure = self.by_direction(
                        "give the field a default; if it was renamed, list the old name in \"aliases\"",
                        "keep the field; it can be removed only after a version that gives it a default",
                    );
                    self.findings.add(
                        "READER_FIELD_MISSING_DEFAULT_VALUE",
                        format_args!("{path}/fields/{name}"),
                        (format_args!("{name}: {}", Shown(self.reader, field.id)), ""),
                        cure,
                    );
                }
            }
        }
    }

    fn symbols(&mut self, reader: &Enum, writer: &Enum, path: &str) {
        self.steps += 10 * writer.symbols.len();
        let missing: Vec<_> =
            writer.symbols.difference(&reader.symbols).map(String::as_str).collect();
        if !missing.is_empty() && !reader.has_default {
            let cure = self.by_direction(
                "keep the symbols, or give the enum a default",
                "add symbols only after a version that gives the enum a default",
            );
            let path = format!("{path}/symbols");
            self.findings.add("MISSING_ENUM_SYMBOLS", path, ("", missing.join(", ")), cure);
        }
    }

    fn mismatch(&mut self, kind: &'static str, pair: Pair, path: &str, cure: &str) {
        self.findings.add(
            kind,
            path,
            (Shown(self.reader, pair.0), Shown(self.writer, pair.1)),
            cure,
        );
    }

    fn by_direction(&self, backward: &'static str, forward: &'static str) -> &'static str {
        match self.findings.direction {
            Direction::Backward => backward,
            Direction::Forward => forward,
        }
    }
}

fn branches<'a>(types: &'a [Type], id: &'a Id) -> &'a [Id] {
    if let Type::Union(branches) = &types[*id] { branches } else { std::slice::from_ref(id) }
}

/// The index of the candidate that reads `writer`: the one of the same type and full name if there is
/// one, otherwise the first that matches.
fn select(types: &[Type], candidates: &[Id], writer: &Type) -> Option<usize> {
    let candidates = || candidates.iter().map(|id| &types[*id]);
    let is_same = |reader: &Type| {
        discriminant(reader) == discriminant(writer)
            && reader.name().map(|name| &name.full) == writer.name().map(|name| &name.full)
    };
    let is_match = |reader: &Type| {
        is_readable_as(reader, writer)
            && reader.name().zip(writer.name()).is_none_or(|names| names_match(names.0, names.1))
    };
    candidates().position(is_same).or_else(|| candidates().position(is_match))
}

/// Whether the types are of the same kind, or the writer's can be promoted to the reader's.
fn is_readable_as(reader: &Type, writer: &Type) -> bool {
    discriminant(reader) == discriminant(writer)
        || matches!(
            (reader, writer),
            (Type::Long | Type::Float | Type::Double, Type::Int)
                | (Type::Float | Type::Double, Type::Long)
                | (Type::Double, Type::Float)
                | (Type::Bytes(_), Type::String)
                | (Type::String, Type::Bytes(_))
        )
}

fn names_match(reader: &Name, writer: &Name) -> bool {
    reader.simple() == writer.simple() || reader.aliases.contains(&writer.full)
}
