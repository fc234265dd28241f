//! A JSON schema as a graph of subschemas, in which every `$ref` is resolved.

use std::collections::BTreeMap;
use std::ops::{BitAnd, BitOr, Index, Not};
use std::{fmt, slice};

use serde_json::{Value, json};

use crate::error::{InvalidSchema, shorten};
use crate::finding::FRAGMENT_BYTES_MAX;
use crate::limits::{DEPTH_MAX, NAME_BYTES_MAX, NODES_MAX};

/// The position of a subschema in its graph.
pub(super) type Id = usize;
/// The schema `true`.
pub(super) const ANY: Id = 0;
/// The schema `false`.
pub(super) const NOTHING: Id = 1;

/// The keywords whose subschemas apply to the value itself, and not to its members, but which a
/// valid value need not match.
const CONDITIONAL_KEYWORDS: [&str; 7] =
    ["anyOf", "oneOf", "not", "if", "then", "else", "dependentSchemas"];
/// Maximum number of subschemas and properties that apply to one value, once all references are
/// expanded. A small schema can expand exponentially by using each definition twice.
const EXPANDED_MAX: usize = 2 * NODES_MAX;

/// A set of JSON types. Numbers are divided into integers and fractions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Types(u8);

impl Types {
    pub(super) const NONE: Self = Self(0);
    const NULL: Self = Self(1);
    const BOOLEAN: Self = Self(2);
    pub(super) const INTEGER: Self = Self(4);
    const FRACTION: Self = Self(8);
    pub(super) const NUMBER: Self = Self(Self::INTEGER.0 | Self::FRACTION.0);
    pub(super) const STRING: Self = Self(16);
    pub(super) const STRING_OR_NUMBER: Self = Self(Self::STRING.0 | Self::NUMBER.0);
    pub(super) const ARRAY: Self = Self(32);
    pub(super) const OBJECT: Self = Self(64);
    pub(super) const ALL: Self = Self(127);
    const NAMES: [(&str, Self); 7] = [
        ("null", Self::NULL),
        ("boolean", Self::BOOLEAN),
        ("number", Self::NUMBER),
        ("integer", Self::INTEGER),
        ("string", Self::STRING),
        ("array", Self::ARRAY),
        ("object", Self::OBJECT),
    ];

    /// Reads the argument of `type`.
    pub(super) fn parse(argument: &Value) -> Option<Self> {
        let names = argument.as_array().map_or_else(|| slice::from_ref(argument), Vec::as_slice);
        let mut types = Self::NONE;
        for name in names {
            let (_, named_types) = Self::NAMES.into_iter().find(|(known, _)| name == *known)?;
            types = types | named_types;
        }
        if types == Self::NONE { None } else { Some(types) }
    }

    /// The argument of `type` that admits these types.
    pub(super) fn to_value(self) -> Value {
        let mut names = Vec::new();
        // The name "number" includes the integers, so at most one of the two names is listed.
        let omitted = if self.overlaps(Self::FRACTION) { Self::INTEGER } else { Self::NUMBER };
        for (name, types) in Self::NAMES {
            if self.overlaps(types) && types != omitted {
                names.push(name);
            }
        }
        if let [name] = names[..] { name.into() } else { names.into() }
    }

    /// The narrowest type name that admits `value`. JSON Schema has no name for fractions alone, so
    /// for 1.5 this is `NUMBER`, which includes `INTEGER`.
    pub(super) fn narrowest_named(value: &Value) -> Self {
        match value {
            Value::Null => Self::NULL,
            Value::Bool(_) => Self::BOOLEAN,
            Value::Number(number) if number.as_f64().is_some_and(|it| it.fract() == 0.0) => {
                Self::INTEGER
            }
            Value::Number(_) => Self::NUMBER,
            Value::String(_) => Self::STRING,
            Value::Array(_) => Self::ARRAY,
            Value::Object(_) => Self::OBJECT,
        }
    }

    fn union(sets: impl Iterator<Item = Self>) -> Self {
        sets.fold(Self::NONE, BitOr::bitor)
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self & other != Self::NONE
    }

    /// Each type of the set, as a set of its own.
    pub(super) fn each(self) -> impl Iterator<Item = Self> {
        (0..Self::ALL.0.count_ones())
            .map(|bit| Self(1 << bit))
            .filter(move |one| self.overlaps(*one))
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

    /// A measure of the work of reading the argument. It is the [`size`] of a value, or else the
    /// number of subschemas plus the [`text_size`] of their names.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Value(value) => size(value),
            Self::One(_) => 1,
            Self::List(ids) => ids.len(),
            Self::Map(ids) => ids.keys().map(|name| 1 + text_size(name)).sum(),
        }
    }
}

/// The number of values in a value, in which a long string counts as several.
pub(super) fn size(value: &Value) -> usize {
    1 + match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text_size(text),
        Value::Array(items) => items.iter().map(size).sum(),
        Value::Object(members) => members.iter().map(|(key, it)| text_size(key) + size(it)).sum(),
    }
}

/// The number of further values that a string counts as, because of its length.
pub(super) fn text_size(text: &str) -> usize {
    const BYTES_PER_VALUE: usize = 64;
    text.len() / BYTES_PER_VALUE
}

/// One subschema, without its annotations.
///
/// Each keyword has one form of [`Argument`], which follows from its `Kind` in `keyword.rs`. The
/// accessor of another form treats the keyword as absent.
#[derive(Debug, Default)]
pub(super) struct Node {
    /// The keywords and their arguments, in the spelling of draft 2020-12. The names in `required`
    /// are sorted, because [`Self::requires`] uses a binary search.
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
        if let Some(constant) = self.value("const") {
            return Some(slice::from_ref(constant));
        }
        self.value("enum")?.as_array().map(Vec::as_slice)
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

    /// The subschemas of the [`CONDITIONAL_KEYWORDS`].
    fn conditionals(&self) -> impl Iterator<Item = Id> {
        CONDITIONAL_KEYWORDS
            .into_iter()
            .filter_map(|keyword| self.keywords.get(keyword))
            .flat_map(Argument::children)
    }

    /// The subschemas that apply to the value itself, and not to its members.
    pub(super) fn in_place(&self) -> Vec<Id> {
        self.conjuncts().chain(self.conditionals()).collect()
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

/// The nesting depth and the number of the subschemas and properties that apply to one value, with
/// all references expanded.
#[derive(Clone, Copy)]
struct Extent {
    depth: usize,
    size: usize,
}

#[derive(Clone, Copy)]
enum Expansion {
    Unknown,
    InProgress,
    Known(Extent),
}

/// Which keywords of a subschema are shown.
#[derive(Clone, Copy)]
enum Selection<'a> {
    All,
    Only(&'a [&'a str]),
}

impl Graph {
    pub(super) fn new() -> Self {
        // The first two nodes are `ANY`, without keywords, and `NOTHING`, with an empty `enum`.
        let keywords = BTreeMap::from([("enum", Argument::Value(json!([])))]);
        let nodes = vec![Node::default(), Node { keywords, ..Node::default() }];
        Self { nodes, root: ANY, patterns: BTreeMap::new() }
    }

    /// Sets the `types` of every node. Refuses the graph if the subschemas that apply to one value
    /// form a cycle or are too many, so that later code can recurse over them.
    pub(super) fn analyze(&mut self) -> Result<(), InvalidSchema> {
        let mut expansions = vec![Expansion::Unknown; self.nodes.len()];
        let mut unevaluated_size = 0;
        for id in 0..self.nodes.len() {
            let Extent { size, .. } = self.analyze_node(id, 0, &mut expansions)?;
            // For each of these two keywords, the `jsonschema` crate compiles all subschemas that
            // apply to the same value again. So their total size needs a limit too.
            if self[id].has("unevaluatedProperties") || self[id].has("unevaluatedItems") {
                unevaluated_size += size;
            }
        }
        if unevaluated_size > EXPANDED_MAX {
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
        struct Part {
            id: Id,
            /// Whether the part applies to every value, and not only under a condition.
            is_certain: bool,
        }

        let Some(rest) = self[id].one("unevaluatedProperties") else { return };
        let mut inherited = BTreeMap::new();
        let mut pending = vec![Part { id, is_certain: true }];
        while let Some(Part { id: part, is_certain }) = pending.pop() {
            let node = &self[part];
            let names = node.map("properties").keys();

            // The replacement lists the evaluated properties by name. Only the patterns of `id`
            // itself need no listing, because `additionalProperties` respects them.
            let evaluates_all_properties = node.has("additionalProperties")
                || (part != id && node.has("unevaluatedProperties"));
            let has_inherited_patterns = part != id && node.has("patternProperties");
            let has_conditional_names = !is_certain && !node.map("properties").is_empty();
            if evaluates_all_properties || has_inherited_patterns || has_conditional_names {
                return;
            }
            // Each name is copied, possibly into many subschemas, so its length must be bounded.
            if names.clone().any(|name| name.len() > NAME_BYTES_MAX) {
                return;
            }

            inherited.extend(names.map(|name| (name.clone(), ANY)));
            pending.extend(node.conjuncts().map(|id| Part { id, is_certain }));
            pending.extend(node.conditionals().map(|id| Part { id, is_certain: false }));
        }

        inherited.extend(self[id].map("properties").clone());
        let keywords = &mut self.nodes[id].keywords;
        keywords.remove("unevaluatedProperties");
        keywords.insert("properties", Argument::Map(inherited));
        keywords.insert("additionalProperties", Argument::One(rest));
    }

    /// Sets the `types` of `id` and of the subschemas that apply to the same value, and returns
    /// their [`Extent`]. `level` is the depth of the recursion, and `expansions` is its cache.
    fn analyze_node(
        &mut self,
        id: Id,
        level: usize,
        expansions: &mut [Expansion],
    ) -> Result<Extent, InvalidSchema> {
        let what = "levels of references and combinations that apply to one value";
        let too_deep = InvalidSchema::TooComplex { what, limit: DEPTH_MAX };
        match expansions[id] {
            Expansion::Known(extent) => return Ok(extent),
            Expansion::InProgress => {
                return Err(InvalidSchema::malformed(
                    "a $ref leads back to its own schema, so validation would never end; a schema \
                     may refer to itself only for a property or an item",
                ));
            }
            Expansion::Unknown if level > DEPTH_MAX => return Err(too_deep),
            Expansion::Unknown => expansions[id] = Expansion::InProgress,
        }

        let mut depth = 0;
        let mut size =
            1 + self[id].map("properties").len() + self[id].map("patternProperties").len();
        for child in self[id].in_place() {
            let child_extent = self.analyze_node(child, level + 1, expansions)?;
            depth = depth.max(child_extent.depth + 1);
            size += child_extent.size;
        }

        if depth > DEPTH_MAX {
            return Err(too_deep);
        }
        if size > EXPANDED_MAX {
            let what = "subschemas for one value when its references are expanded";
            return Err(InvalidSchema::TooComplex { what, limit: EXPANDED_MAX });
        }

        self.nodes[id].types = self.types_of(&self[id]);
        let extent = Extent { depth, size };
        expansions[id] = Expansion::Known(extent);
        Ok(extent)
    }

    fn types_of(&self, node: &Node) -> Types {
        let mut types = node.declared_types();
        for id in node.conjuncts() {
            types = types & self[id].types;
        }
        for alternatives in node.unions() {
            types = types & Types::union(alternatives.iter().map(|id| self[*id].types));
        }
        if let Some(values) = node.values() {
            types = types & Types::union(values.iter().map(Types::narrowest_named));
        }
        types
    }

    /// A subschema as JSON, with references expanded, and shortened to [`FRAGMENT_BYTES_MAX`].
    pub(super) fn show(&self, id: Id) -> impl fmt::Display {
        self.show_selection(id, Selection::All)
    }

    /// Like [`Self::show`], but the top level has only the given `keywords`.
    pub(super) fn show_keywords(&self, id: Id, keywords: &[&str]) -> impl fmt::Display {
        self.show_selection(id, Selection::Only(keywords))
    }

    fn show_selection(&self, id: Id, selection: Selection<'_>) -> impl fmt::Display {
        let unbounded = fmt::from_fn(move |f| self.write(f, id, selection));
        fmt::from_fn(move |f| f.write_str(&shorten(&unbounded, FRAGMENT_BYTES_MAX)))
    }

    /// Writes a subschema as JSON. For a recursive schema, this ends only when `f` fails.
    fn write(
        &self,
        f: &mut fmt::Formatter<'_>,
        mut id: Id,
        selection: Selection<'_>,
    ) -> fmt::Result {
        while self[id].keywords.len() == 1
            && let Some(target) = self[id].one("$ref")
        {
            id = target;
        }
        if id == NOTHING {
            return f.write_str("false");
        }

        let comma = |index| if index == 0 { "" } else { "," };
        let keywords = self[id].keywords.iter().filter(|(keyword, _)| match selection {
            Selection::All => true,
            Selection::Only(selected) => selected.contains(keyword),
        });
        f.write_str("{")?;
        for (index, (keyword, argument)) in keywords.enumerate() {
            write!(f, "{}\"{keyword}\":", comma(index))?;
            match argument {
                Argument::Value(value) => write!(f, "{value}")?,
                Argument::One(id) => self.write(f, *id, Selection::All)?,
                Argument::List(ids) => {
                    f.write_str("[")?;
                    for (index, id) in ids.iter().enumerate() {
                        f.write_str(comma(index))?;
                        self.write(f, *id, Selection::All)?;
                    }
                    f.write_str("]")?;
                }
                Argument::Map(ids) => {
                    f.write_str("{")?;
                    for (index, (name, id)) in ids.iter().enumerate() {
                        let name = Value::String(shorten(name, FRAGMENT_BYTES_MAX));
                        write!(f, "{}{name}:", comma(index))?;
                        self.write(f, *id, Selection::All)?;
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
