//! Finds where a reader would lose or change a writer's values, or fail to read them. These are the
//! rules of "Schema Resolution" in the Avro specification, with the kinds of findings of Avro's Java
//! library, and stricter ones where real readers need them.
//!
//! The two main readers use aliases differently. Java first renames the writer's types and fields by all
//! of the reader's aliases. fastavro tries a name before an alias, and takes the first branch of a union
//! that matches at all. A pair of schemas is compatible only if both get the same result.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::mem::discriminant;

use super::types::{DisplayType, Enum, Field, Id, Logical, Name, Record, Type};
use super::{Avro, defaults};
use crate::error::{quote, shorten};
use crate::finding::{ABSENT, Findings, Fragments};

/// Maximum work of one comparison, in steps. One step is one comparison of two names. The work can
/// be quadratic, because recursive schemas can pair each of the reader's records with each of the
/// writer's.
const STEPS_MAX: usize = 10_000_000;
/// The steps that a pair of types counts as. This also bounds the memory for pairs and their paths.
const STEPS_PER_PAIR: usize = 100;
/// The steps that the lookup of a field, an alias or a symbol counts as.
const STEPS_PER_LOOKUP: usize = 10;
const PATH_BYTES_MAX: usize = 256;

/// Two types that are compared with each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pair {
    reader: Id,
    writer: Id,
}

pub(super) fn schemas(reader: &Avro, writer: &Avro, findings: &mut Findings) {
    // Equal schemas are always compatible. The checks below could report an alias that collides
    // with a name in the same schema, although nothing has changed.
    if reader.types == writer.types && reader.root == writer.root {
        return;
    }

    let mut aliases = BTreeMap::<_, Vec<_>>::new();
    for named in &reader.types {
        let Some(name) = named.name() else { continue };
        let fields = if let Type::Record(record) = named { &record.fields[..] } else { &[] };
        let renames_fields = fields.iter().any(|field| !field.aliases.is_empty());
        for alias in &name.aliases {
            aliases.entry(alias.as_str()).or_default().push(Aliased { name, renames_fields });
        }
    }

    let mut resolver = Resolver {
        reader: &reader.types,
        writer: &writer.types,
        findings,
        aliases,
        seen: BTreeSet::new(),
        pending: VecDeque::new(),
        steps: 0,
    };
    resolver.check_merged_branches();

    resolver.enqueue(Pair { reader: reader.root, writer: writer.root }, "#");
    while let Some((pair, path)) = resolver.pending.pop_front() {
        resolver.resolve(pair, &path);
        if resolver.steps > STEPS_MAX {
            let cure = "the comparison takes too many steps; use fewer types with the same name";
            let fragments = Fragments { reader: ABSENT, writer: ABSENT };
            resolver.findings.add("SCHEMA_TOO_COMPLEX", path, fragments, cure);
            return;
        }
    }
}

/// A type of the reader that has an alias.
#[derive(Clone, Copy)]
struct Aliased<'a> {
    name: &'a Name,
    renames_fields: bool,
}

struct Resolver<'a> {
    reader: &'a [Type],
    writer: &'a [Type],
    findings: &'a mut Findings,
    /// The reader's types that list each alias.
    aliases: BTreeMap<&'a str, Vec<Aliased<'a>>>,
    /// The pairs that have been queued, so that each is compared only once, at its shortest path.
    seen: BTreeSet<Pair>,
    pending: VecDeque<(Pair, String)>,
    steps: usize,
}

impl<'a> Resolver<'a> {
    fn enqueue(&mut self, pair: Pair, path: impl fmt::Display) {
        self.steps += STEPS_PER_PAIR;
        if self.seen.insert(pair) {
            self.pending.push_back((pair, shorten(path, PATH_BYTES_MAX)));
        }
    }

    fn resolve(&mut self, pair: Pair, path: &str) {
        let reader_types = self.reader;
        let writer_types = self.writer;
        let reader = &reader_types[pair.reader];
        let writer = &writer_types[pair.writer];

        match (reader, writer) {
            (Type::Union(_), _) | (_, Type::Union(_)) => return self.compare_unions(pair, path),
            (Type::Array(reader), Type::Array(writer)) => {
                self.enqueue(
                    Pair { reader: *reader, writer: *writer },
                    format_args!("{path}/items"),
                );
            }
            (Type::Map(reader), Type::Map(writer)) => {
                self.enqueue(
                    Pair { reader: *reader, writer: *writer },
                    format_args!("{path}/values"),
                );
            }
            (Type::Record(reader), Type::Record(writer)) => {
                self.compare_fields(reader, writer, path)
            }
            (Type::Enum(reader), Type::Enum(writer)) => self.compare_symbols(reader, writer, path),
            (Type::Fixed(reader), Type::Fixed(writer)) if reader.size != writer.size => {
                let path = format!("{path}/size");
                let cure = "keep the size";
                let sizes = Fragments { reader: reader.size, writer: writer.size };
                self.findings.add("FIXED_SIZE_MISMATCH", path, sizes, cure);
            }
            _ if !is_readable_as(reader, writer) => {
                let cure = self.findings.by_direction(
                    "keep the type, or change it to a union that includes the old type",
                    "keep the type, and add a new field for values of the other type",
                );
                return self.report_types("TYPE_MISMATCH", pair, path, cure);
            }
            _ if writer.logical().is_some() && !is_losslessly_readable_as(reader, writer) => {
                let cure = "the new type would change these values; add a new field instead";
                return self.report_types("TYPE_MISMATCH", pair, path, cure);
            }
            _ => {}
        }

        if let (Some(read), Some(written)) = (reader.name(), writer.name()) {
            self.compare_names(read, written, matches!(writer, Type::Record(_)), path);
        }
        self.compare_logical_types(pair, path);
    }

    fn compare_logical_types(&mut self, pair: Pair, path: &str) {
        match (self.reader[pair.reader].logical(), self.writer[pair.writer].logical()) {
            (None, _) | (Some(Logical::PointInTime(_)), None) => {}
            (read, written) if read == written => {}
            (
                Some(Logical::Decimal { precision, scale }),
                Some(Logical::Decimal { precision: written_precision, scale: written_scale }),
            ) => {
                if precision < written_precision || scale != written_scale {
                    self.report_types(
                        "TYPE_MISMATCH",
                        pair,
                        path,
                        "keep the precision and the scale",
                    );
                }
            }
            _ => {
                let cure = "keep the logical type, and add a new field";
                self.report_types("TYPE_MISMATCH", pair, path, cure);
            }
        }
    }

    fn compare_names(&mut self, reader: &Name, writer: &Name, is_record: bool, path: &str) {
        // A rival is another type of the reader that has the writer's name as an alias, so Java
        // renames the writer's type to it. Java does not check the names of records, so for a
        // record this does harm only if the rival also renames fields.
        let rivals = self.find_rivals(reader, writer);
        if !names_match(reader, writer) || rivals.iter().any(|it| !is_record || it.renames_fields) {
            return self.report_names(reader, writer, path);
        }

        // Java would rename the writer's type twice if the new name is an alias of another type.
        let is_renamed = reader.full != writer.full && reader.aliases.contains(&writer.full);
        if is_renamed && !self.find_rivals(reader, reader).is_empty() {
            self.report_names(reader, reader, path);
        }
    }

    /// The reader's other types that have the writer's name as an alias.
    fn find_rivals(&mut self, reader: &Name, writer: &Name) -> Vec<Aliased<'a>> {
        let aliased_types = self.aliases.get(writer.full.as_str()).map_or(&[][..], Vec::as_slice);
        self.steps += aliased_types.len();
        aliased_types.iter().copied().filter(|it| it.name.full != reader.full).collect()
    }

    /// Whether the two have the same full name after Java has applied the aliases.
    fn are_identical(&mut self, reader: &Name, writer: &Name) -> bool {
        (reader.full == writer.full || reader.aliases.contains(&writer.full))
            && self.find_rivals(reader, writer).is_empty()
    }

    fn report_names(&mut self, reader: &Name, writer: &Name, path: &str) {
        let path = format!("{path}/name");
        let names = Fragments { reader: &reader.full, writer: &writer.full };
        if let Some(rival) = self.find_rivals(reader, writer).first()
            && names_match(reader, writer)
        {
            let cure = format!("remove the alias {} from {}", writer.full, rival.name.full);
            return self.findings.add("AMBIGUOUS_ALIAS", path, names, cure);
        }

        let cure = self.findings.by_direction(
            "keep the name, or list the old full name in \"aliases\"",
            "keep the name",
        );
        self.findings.add("NAME_MISMATCH", path, names, cure);
    }

    /// Java fails if aliases give two branches of a union the same name, even in a field that it skips.
    fn check_merged_branches(&mut self) {
        let writer_types = self.writer;
        for (id, union) in writer_types.iter().enumerate() {
            let Type::Union(branches) = union else { continue };
            let mut seen = BTreeSet::new();
            for written in branches.iter().filter_map(|id| writer_types[*id].name()) {
                let aliased =
                    self.aliases.get(written.full.as_str()).and_then(|types| types.last());
                let name = &aliased.map_or(written, |aliased| aliased.name).full;
                let is_new = seen.insert(name);
                if !is_new {
                    let cure =
                        format!("two branches would be named {name}; keep both, without the alias");
                    let fragments =
                        Fragments { reader: name, writer: DisplayType(writer_types, id) };
                    self.findings.add("AMBIGUOUS_ALIAS", "#", fragments, cure);
                    break;
                }
            }
        }
    }

    /// Each branch of the writer needs a branch of the reader. Any other type counts as one branch.
    fn compare_unions(&mut self, pair: Pair, path: &str) {
        let reader_types = self.reader;
        let writer_types = self.writer;
        let candidates = branches(reader_types, &pair.reader);
        let is_union = matches!(reader_types[pair.reader], Type::Union(_));

        for &written in branches(writer_types, &pair.writer) {
            self.steps += candidates.len();
            if self.steps > STEPS_MAX {
                return;
            }
            match select_branch(reader_types, candidates, &writer_types[written]) {
                Some(index) if is_union => {
                    self.check_branch_choice(pair, index, written, path);
                    let branch_pair = Pair { reader: candidates[index], writer: written };
                    self.enqueue(branch_pair, format_args!("{path}/{index}"));
                }
                Some(_) => self.enqueue(Pair { reader: pair.reader, writer: written }, path),
                None => {
                    self.steps += STEPS_PER_PAIR;
                    let kind = if is_union { "MISSING_UNION_BRANCH" } else { "TYPE_MISMATCH" };
                    let verb = self.findings.by_direction("keep", "do not add");
                    let cure = format!(
                        "{verb} {} as a possible type",
                        quote(DisplayType(writer_types, written))
                    );
                    self.report_types(kind, pair, path, &cure);
                }
            }
        }
    }

    /// Checks that all readers choose the reader's branch at `index` for the writer's branch `written`.
    fn check_branch_choice(&mut self, pair: Pair, index: usize, written: Id, path: &str) {
        let reader_types = self.reader;
        let writer_types = self.writer;
        let candidates = branches(reader_types, &pair.reader);
        let writer_branches = branches(writer_types, &pair.writer);
        let chosen = candidates[index];
        let writer = &writer_types[written];

        if let Some(first) = earlier_match(reader_types, candidates, chosen, writer) {
            self.steps += writer_branches.len();
            // Some readers take the earlier branch `first` instead of `chosen`. That is not
            // reported if the writer's own union has the same ambiguity, because the change is then
            // not its cause. A named type is always reported, because its value is lost when it is
            // read as another named type.
            if writer.name().is_some()
                || earlier_match(writer_types, writer_branches, written, writer).is_none()
            {
                let [chosen, first] =
                    [chosen, first].map(|id| quote(DisplayType(reader_types, id)));
                let cure = format!(
                    "some readers take the first branch that matches; put {chosen} before \
                     {first}, or remove {first}"
                );
                return self.report_types("AMBIGUOUS_UNION_BRANCH", pair, path, &cure);
            }
        }

        if let (Some(read), Some(name)) = (reader_types[chosen].name(), writer.name())
            && !self.are_identical(read, name)
        {
            // The full names differ. Java then finds the branch only if it is a record, and guesses
            // if several records could be meant.
            let is_renamed = self.aliases.contains_key(name.full.as_str());
            let could_be_meant = |id: &&Id| {
                let Type::Record(record) = &reader_types[**id] else { return false };
                is_renamed || names_match(&record.name, name)
            };
            if !matches!(writer, Type::Record(_))
                || candidates.iter().filter(could_be_meant).count() > 1
            {
                self.report_names(read, name, &format!("{path}/{index}"));
            }
        }
    }

    fn compare_fields(&mut self, reader: &Record, writer: &Record, path: &str) {
        let written_fields: BTreeMap<_, _> =
            writer.fields.iter().map(|it| (&it.name, it.id)).collect();
        self.steps += STEPS_PER_LOOKUP * (reader.fields.len() + writer.fields.len());

        // The reader's field that each of the writer's fields fills.
        let mut targets = BTreeMap::new();
        let fields_by_alias: BTreeMap<_, _> = reader
            .fields
            .iter()
            .flat_map(|field| field.aliases.iter().map(move |alias| (alias, &field.name)))
            .filter(|(alias, name)| alias != name)
            .collect();
        let mut uses_aliases = false;

        for field in &reader.fields {
            self.steps += STEPS_PER_LOOKUP * field.aliases.len();
            let name = &field.name;
            let names = [name].into_iter().chain(field.aliases.iter().filter(|it| *it != name));
            let mut sources = names.filter_map(|name| written_fields.get_key_value(name));
            let Some((&source, &id)) = sources.next() else {
                self.check_default(field, path);
                continue;
            };

            uses_aliases |= source != name;
            let fragments = if let Some((second, _)) = sources.next() {
                Fragments { reader: name.clone(), writer: format!("{source}, {second}") }
            } else if let Some(other) = targets.insert(source, name) {
                Fragments { reader: format!("{other}, {name}"), writer: source.clone() }
            } else if let Some(other) = fields_by_alias.get(name)
                && source != name
            {
                // Java would rename the writer's field twice: to `name`, and then to `other`, which
                // has `name` as an alias.
                Fragments { reader: format!("{other}, {name}"), writer: source.clone() }
            } else {
                let pair = Pair { reader: field.id, writer: id };
                self.enqueue(pair, format_args!("{path}/fields/{name}/type"));
                continue;
            };
            let cure = "a field must match only one field of the other schema; remove the alias";
            self.findings.add(
                "AMBIGUOUS_ALIAS",
                format_args!("{path}/fields/{name}"),
                fragments,
                cure,
            );
        }

        // Java ignores the aliases of fields unless it finds their record by its full name.
        let read = &reader.name;
        let written = &writer.name;
        if uses_aliases && names_match(read, written) && !self.are_identical(read, written) {
            self.report_names(read, written, path);
        }
    }

    /// A field that the writer lacks gets its default.
    fn check_default(&mut self, field: &Field, path: &str) {
        if let Some(default) = &field.default {
            if self.steps > STEPS_MAX {
                return;
            }
            let is_readable =
                defaults::is_readable(self.reader, field.id, default, &mut self.steps);
            if is_readable {
                return;
            }
        }

        let (kind, cure) = match &field.default {
            Some(_) => (
                "UNREADABLE_DEFAULT_VALUE",
                self.findings.by_direction(
                    "use a valid value of the logical type; in a union, put the type of the default \
                     first; for bytes, use characters up to U+00FF",
                    "keep the field; it can be removed only after a version that corrects its default",
                ),
            ),
            None => (
                "READER_FIELD_MISSING_DEFAULT_VALUE",
                self.findings.by_direction(
                    "give the field a default; if it was renamed, list the old name in \"aliases\"",
                    "keep the field; it can be removed only after a version that gives it a default",
                ),
            ),
        };

        let name = &field.name;
        let declaration = format!("{name}: {}", DisplayType(self.reader, field.id));
        let fragments = Fragments { reader: declaration, writer: ABSENT };
        self.findings.add(kind, format_args!("{path}/fields/{name}"), fragments, cure);
    }

    fn compare_symbols(&mut self, reader: &Enum, writer: &Enum, path: &str) {
        self.steps += STEPS_PER_LOOKUP * writer.symbols.len();
        let missing: Vec<_> =
            writer.symbols.difference(&reader.symbols).map(String::as_str).collect();
        if !missing.is_empty() && !reader.has_default {
            let cure = self.findings.by_direction(
                "keep the symbols, or give the enum a default",
                "add symbols only after a version that gives the enum a default",
            );
            let path = format!("{path}/symbols");
            let fragments = Fragments { reader: ABSENT, writer: missing.join(", ") };
            self.findings.add("MISSING_ENUM_SYMBOLS", path, fragments, cure);
        }
    }

    fn report_types(&mut self, kind: &'static str, pair: Pair, path: &str, cure: &str) {
        let reader = DisplayType(self.reader, pair.reader);
        let writer = DisplayType(self.writer, pair.writer);
        self.findings.add(kind, path, Fragments { reader, writer }, cure);
    }
}

fn branches<'a>(types: &'a [Type], id: &'a Id) -> &'a [Id] {
    if let Type::Union(branches) = &types[*id] { branches } else { std::slice::from_ref(id) }
}

/// The index of the candidate that reads `writer`: the one of the same type and full name if there is
/// one, otherwise the first that matches.
fn select_branch(types: &[Type], candidates: &[Id], writer: &Type) -> Option<usize> {
    let candidates = || candidates.iter().map(|id| &types[*id]);
    let is_same = |reader: &Type| {
        discriminant(reader) == discriminant(writer)
            && reader.name().map(|name| &name.full) == writer.name().map(|name| &name.full)
    };
    let is_match = |reader: &Type| {
        is_readable_as(reader, writer)
            && reader
                .name()
                .zip(writer.name())
                .is_none_or(|(read, written)| names_match(read, written))
    };
    candidates().position(is_same).or_else(|| candidates().position(is_match))
}

/// The branch before `chosen` that fastavro takes for `writer`, unless that makes no difference.
fn earlier_match(types: &[Type], branches: &[Id], chosen: Id, writer: &Type) -> Option<Id> {
    let is_match = |id: &Id| match (types[*id].name(), writer.name()) {
        (Some(read), Some(written)) => names_match(read, written),
        _ => is_readable_as(&types[*id], writer),
    };
    let first = branches.iter().copied().take_while(|id| *id != chosen).find(is_match)?;
    let is_number = matches!(writer, Type::Int(_) | Type::Float);
    let is_harmless = is_number && is_losslessly_readable_as(&types[first], writer);
    if is_harmless { None } else { Some(first) }
}

/// Whether the types are of the same kind, or the writer's can be promoted to the reader's.
fn is_readable_as(reader: &Type, writer: &Type) -> bool {
    is_losslessly_readable_as(reader, writer)
        || matches!(
            (reader, writer),
            (Type::Float, Type::Int(_))
                | (Type::Float | Type::Double, Type::Long(_))
                | (Type::String(_), Type::Bytes(_))
        )
}

/// As [`is_readable_as`], without the promotions that round numbers or fail on some bytes.
fn is_losslessly_readable_as(reader: &Type, writer: &Type) -> bool {
    discriminant(reader) == discriminant(writer)
        || matches!(
            (reader, writer),
            (Type::Long(_) | Type::Double, Type::Int(_))
                | (Type::Double, Type::Float)
                | (Type::Bytes(_), Type::String(_))
        )
}

fn names_match(reader: &Name, writer: &Name) -> bool {
    reader.simple() == writer.simple() || reader.aliases.contains(&writer.full)
}
