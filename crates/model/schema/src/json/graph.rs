//! A JSON schema as a graph of subschemas, in which every `$ref` is resolved.

use std::collections::BTreeMap;
use std::ops::{BitAnd, BitOr, Index, Not};
use std::{fmt, slice};

use serde_json::{Value, json};

use crate::error::InvalidSchema;
use crate::limits::{DEPTH_MAX, NAME_BYTES_MAX, NODES_MAX};

/// The position of a subschema in its graph.
pub(super) type Id = usize;
/// The schema `true`.
pub(super) const ANY: Id = 0;
/// The schema `false`.
pub(super) const NOTHING: Id = 1;

/// The keywords whose subschemas apply to the value itself, and not to its members.
const IN_PLACE: [&str; 9] =
    ["$ref", "allOf", "anyOf", "oneOf", "not", "if", "then", "else", "dependentSchemas"];
/// The size of a subschema when the references that apply to the same value are expanded.
const EXPANDED_MAX: usize = 2 * NODES_MAX;

/// A set of JSON types. Numbers are divided into integers and fractions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Types(u8);

impl Types {
    pub(super) const NONE: Self = Self(0);
    pub(super) const INTEGER: Self = Self(4);
    pub(super) const NUMBER: Self = Self(4 | 8);
    pub(super) const STRING: Self = Self(16);
    pub(super) const STRING_OR_NUMBER: Self = Self(Self::STRING.0 | Self::NUMBER.0);
    pub(super) const ARRAY: Self = Self(32);
    pub(super) const OBJECT: Self = Self(64);
    pub(super) const ALL: Self = Self(127);
    const NAMES: [(&str, Self); 7] = [
        ("null", Self(1)),
        ("boolean", Self(2)),
        ("number", Self::NUMBER),
        ("integer", Self::INTEGER),
        ("string", Self::STRING),
        ("array", Self::ARRAY),
        ("object", Self::OBJECT),
    ];

    /// Reads the argument of `type`.
    pub(super) fn parse(argument: &Value) -> Option<Self> {
        let names = argument.as_array().map_or_else(|| slice::from_ref(argument), Vec::as_slice);
        let named = |name: &Value| Self::NAMES.iter().find(|it| name == it.0).map(|it| it.1);
        let types = names.iter().try_fold(Self::NONE, |all, name| Some(all | named(name)?));
        types.filter(|types| *types != Self::NONE)
    }

    /// The argument of `type` that admits these types.
    pub(super) fn to_value(self) -> Value {
        let mut names = Vec::new();
        let mut rest = self;
        for (name, types) in Self::NAMES {
            if rest.overlaps(types) && (types != Self::NUMBER || rest & types != Self::INTEGER) {
                names.push(name);
                rest = rest & !types;
            }
        }
        if let [name] = names[..] { name.into() } else { names.into() }
    }

    /// The narrowest named type of a value.
    pub(super) fn of(value: &Value) -> Self {
        match value {
            Value::Null => Self(1),
            Value::Bool(_) => Self(2),
            Value::Number(it) if it.as_f64().is_some_and(|it| it.fract() == 0.0) => Self::INTEGER,
            Value::Number(_) => Self::NUMBER,
            Value::String(_) => Self::STRING,
            Value::Array(_) => Self::ARRAY,
            Value::Object(_) => Self::OBJECT,
        }
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self & other != Self::NONE
    }

    /// Each type of the set, as a set of its own.
    pub(super) fn each(self) -> impl Iterator<Item = Self> {
        (0..7).map(|bit| Self(1 << bit)).filter(move |one| self.overlaps(*one))
    }
}

impl BitAnd for Types {
    type Output = Self;
    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl BitOr for Types {
    type Output = Self;
    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl Not for Types {
    type Output = Self;
    fn not(self) -> Self {
        Self(!self.0) & Self::ALL
    }
}

/// The argument of a keyword.
#[derive(Debug)]
pub(super) enum Argument {
    Value(Value),
    One(Id),
    List(Vec<Id>),
    Map(BTreeMap<String, Id>),
}

impl Argument {
    pub(super) fn children(&self) -> Vec<Id> {
        match self {
            Self::Value(_) => Vec::new(),
            Self::One(id) => vec![*id],
            Self::List(ids) => ids.clone(),
            Self::Map(ids) => ids.values().copied().collect(),
        }
    }

    /// The number of subschemas, or the [`size`] of the value.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Value(value) => size(value),
            Self::One(_) => 1,
            Self::List(ids) => ids.len(),
            Self::Map(ids) => ids.keys().map(|name| 1 + name.len() / 64).sum(),
        }
    }
}

/// The number of values in a value, in which a long string counts as several.
pub(super) fn size(value: &Value) -> usize {
    1 + match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text.len() / 64,
        Value::Array(items) => items.iter().map(size).sum(),
        Value::Object(members) => members.iter().map(|(key, it)| key.len() / 64 + size(it)).sum(),
    }
}

/// One subschema, without its annotations.
#[derive(Debug, Default)]
pub(super) struct Node {
    /// In the spelling of draft 2020-12. The names in `required` are sorted.
    pub(super) keywords: BTreeMap<&'static str, Argument>,
    pub(super) default: Option<Value>,
    /// Every valid value has one of these types. Set by [`Graph::analyze`].
    pub(super) types: Types,
}

impl Node {
    pub(super) fn has(&self, keyword: &str) -> bool {
        self.keywords.contains_key(keyword)
    }

    pub(super) fn value(&self, keyword: &str) -> Option<&Value> {
        if let Argument::Value(value) = self.keywords.get(keyword)? { Some(value) } else { None }
    }

    pub(super) fn one(&self, keyword: &str) -> Option<Id> {
        if let Argument::One(id) = self.keywords.get(keyword)? { Some(*id) } else { None }
    }

    pub(super) fn list(&self, keyword: &str) -> &[Id] {
        if let Some(Argument::List(ids)) = self.keywords.get(keyword) { ids } else { &[] }
    }

    pub(super) fn map(&self, keyword: &str) -> &BTreeMap<String, Id> {
        static EMPTY: BTreeMap<String, Id> = BTreeMap::new();
        if let Some(Argument::Map(ids)) = self.keywords.get(keyword) { ids } else { &EMPTY }
    }

    /// The types that the keyword `type` admits.
    pub(super) fn declared_types(&self) -> Types {
        self.value("type").and_then(Types::parse).unwrap_or(Types::ALL)
    }

    /// The values that `const` or `enum` lists.
    pub(super) fn values(&self) -> Option<&[Value]> {
        let listed = || self.value("enum")?.as_array().map(Vec::as_slice);
        self.value("const").map(slice::from_ref).or_else(listed)
    }

    pub(super) fn required(&self) -> impl Iterator<Item = &str> {
        let names = self.value("required").and_then(Value::as_array);
        names.into_iter().flatten().filter_map(Value::as_str)
    }

    pub(super) fn requires(&self, name: &str) -> bool {
        let names = self.value("required").and_then(Value::as_array);
        names.is_some_and(|names| names.binary_search_by_key(&Some(name), Value::as_str).is_ok())
    }

    /// The subschemas that every valid value matches too.
    pub(super) fn conjuncts(&self) -> impl Iterator<Item = Id> {
        self.one("$ref").into_iter().chain(self.list("allOf").iter().copied())
    }

    /// The lists of `anyOf` and `oneOf`.
    pub(super) fn unions(&self) -> impl Iterator<Item = &[Id]> {
        [self.list("anyOf"), self.list("oneOf")].into_iter().filter(|ids| !ids.is_empty())
    }

    /// The subschemas that apply to the value itself.
    pub(super) fn in_place(&self) -> Vec<Id> {
        IN_PLACE
            .iter()
            .filter_map(|it| self.keywords.get(it))
            .flat_map(Argument::children)
            .collect()
    }
}

/// The subschemas of a schema and of its references.
#[derive(Debug)]
pub(super) struct Graph {
    pub(super) nodes: Vec<Node>,
    pub(super) root: Id,
    /// For each regular expression, a subschema that has only this `pattern`.
    pub(super) patterns: BTreeMap<String, Id>,
}

/// How far a subschema expands in place.
#[derive(Clone, Copy)]
enum Expansion {
    Unknown,
    InProgress,
    Known { depth: usize, size: usize },
}

impl Graph {
    pub(super) fn new() -> Self {
        let keywords = BTreeMap::from([("enum", Argument::Value(json!([])))]);
        let nodes = vec![Node::default(), Node { keywords, ..Node::default() }];
        Self { nodes, root: ANY, patterns: BTreeMap::new() }
    }

    /// Sets the `types` of every node. Refuses the graph if the subschemas that apply to one value
    /// form a cycle or are too many, so that later code can recurse over them.
    pub(super) fn analyze(&mut self) -> Result<(), InvalidSchema> {
        let mut expansions = vec![Expansion::Unknown; self.nodes.len()];
        let mut unevaluated = 0;
        for id in 0..self.nodes.len() {
            let (_, size) = self.expand(id, 0, &mut expansions)?;
            // The library compiles the expansion again for each of these keywords.
            if self[id].has("unevaluatedProperties") || self[id].has("unevaluatedItems") {
                unevaluated += size;
            }
        }
        if unevaluated > EXPANDED_MAX {
            let what = "subschemas next to unevaluatedProperties and unevaluatedItems";
            return Err(InvalidSchema::TooComplex { what, limit: EXPANDED_MAX });
        }

        for id in 0..self.nodes.len() {
            self.replace_unevaluated(id);
        }
        Ok(())
    }

    /// Replaces `unevaluatedProperties` with `additionalProperties`, whose changes can be compared, if
    /// the same properties are evaluated for every value.
    fn replace_unevaluated(&mut self, id: Id) {
        let Some(rest) = self[id].one("unevaluatedProperties") else { return };
        let mut inherited = BTreeMap::new();
        let mut next = vec![(id, true)];
        while let Some((part, is_certain)) = next.pop() {
            let node = &self[part];
            let names = node.map("properties").keys();
            if node.has("additionalProperties")
                || (part != id
                    && (node.has("patternProperties") || node.has("unevaluatedProperties")))
                || names.clone().any(|name| !is_certain || name.len() > NAME_BYTES_MAX)
            {
                return;
            }

            inherited.extend(names.map(|name| (name.clone(), ANY)));
            // The conjuncts are listed first.
            let certain = if is_certain { node.conjuncts().count() } else { 0 };
            next.extend(node.in_place().into_iter().enumerate().map(|(at, it)| (it, at < certain)));
        }

        inherited.extend(self[id].map("properties").clone());
        let keywords = &mut self.nodes[id].keywords;
        keywords.remove("unevaluatedProperties");
        keywords.insert("properties", Argument::Map(inherited));
        keywords.insert("additionalProperties", Argument::One(rest));
    }

    fn expand(
        &mut self,
        id: Id,
        level: usize,
        expansions: &mut [Expansion],
    ) -> Result<(usize, usize), InvalidSchema> {
        let what = "levels of references and combinations that apply to one value";
        let too_deep = InvalidSchema::TooComplex { what, limit: DEPTH_MAX };
        match expansions[id] {
            Expansion::Known { depth, size } => return Ok((depth, size)),
            Expansion::InProgress => {
                return Err(InvalidSchema::malformed(
                    "a $ref leads back to its own schema, so validation would never end; a schema \
                     may refer to itself only for a property or an item",
                ));
            }
            Expansion::Unknown if level > DEPTH_MAX => return Err(too_deep),
            Expansion::Unknown => expansions[id] = Expansion::InProgress,
        }

        let members = ["properties", "patternProperties"].map(|it| self[id].map(it).len());
        let mut depth = 0;
        let mut size = 1 + members[0] + members[1];
        for child in self[id].in_place() {
            let (child_depth, child_size) = self.expand(child, level + 1, expansions)?;
            depth = depth.max(child_depth + 1);
            size += child_size;
        }

        if depth > DEPTH_MAX {
            return Err(too_deep);
        }
        if size > EXPANDED_MAX {
            let what = "subschemas for one value when its references are expanded";
            return Err(InvalidSchema::TooComplex { what, limit: EXPANDED_MAX });
        }

        self.nodes[id].types = self.types_of(&self[id]);
        expansions[id] = Expansion::Known { depth, size };
        Ok((depth, size))
    }

    fn types_of(&self, node: &Node) -> Types {
        let listed =
            node.values().map(|it| it.iter().map(Types::of).fold(Types::NONE, BitOr::bitor));
        let any_of = |ids: &[Id]| ids.iter().fold(Types::NONE, |all, id| all | self[*id].types);
        let limits = node.conjuncts().map(|id| self[id].types).chain(node.unions().map(any_of));
        limits.chain(listed).fold(node.declared_types(), BitAnd::bitand)
    }

    /// A subschema as JSON, with references expanded. The text of a recursive schema is endless, so
    /// it must be written through `shorten`.
    pub(super) fn show(&self, id: Id) -> impl fmt::Display {
        self.show_keywords(id, &[])
    }

    /// As [`show`](Self::show), but only with these keywords, unless the list is empty.
    pub(super) fn show_keywords(&self, id: Id, only: &[&str]) -> impl fmt::Display {
        fmt::from_fn(move |f| self.write(f, id, only))
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, mut id: Id, only: &[&str]) -> fmt::Result {
        while let (Some(target), 1) = (self[id].one("$ref"), self[id].keywords.len()) {
            id = target;
        }
        if id == NOTHING {
            return f.write_str("false");
        }

        let comma = |at| if at == 0 { "" } else { "," };
        let keywords = self[id].keywords.iter().filter(|it| only.is_empty() || only.contains(it.0));
        f.write_str("{")?;
        for (at, (keyword, argument)) in keywords.enumerate() {
            write!(f, "{}\"{keyword}\":", comma(at))?;
            match argument {
                Argument::Value(value) => write!(f, "{value}")?,
                Argument::One(id) => self.write(f, *id, &[])?,
                Argument::List(ids) => {
                    f.write_str("[")?;
                    for (at, id) in ids.iter().enumerate() {
                        write!(f, "{}{}", comma(at), self.show(*id))?;
                    }
                    f.write_str("]")?;
                }
                Argument::Map(ids) => {
                    f.write_str("{")?;
                    for (at, (name, id)) in ids.iter().enumerate() {
                        write!(f, "{}{name:?}:{}", comma(at), self.show(*id))?;
                    }
                    f.write_str("}")?;
                }
            }
        }
        f.write_str("}")
    }
}

impl Index<Id> for Graph {
    type Output = Node;
    fn index(&self, id: Id) -> &Node {
        &self.nodes[id]
    }
}
