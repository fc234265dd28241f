//! Reads a schema and its references into a graph. A `$ref` is looked up only in these documents.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::{fmt, ptr};

use jsonschema::{Uri, uri};
use serde_json::{Map, Value};

use super::graph::{ANY, Argument, Graph, Id, NOTHING, Node, size};
use super::keyword::{Draft, Kind, normalize};
use super::pattern::Pattern;
use super::validator::{Interpreted, library_compiles};
use crate::error::{InvalidSchema, quote, shorten};
use crate::limits::{NODES_MAX, PATTERNS_MAX, TOTAL_BYTES_MAX};

/// The base URI of a document without `$id`.
const BASE: &str = "schema:///";
/// Maximum length of a resolved URI. Every `$id` and `$ref` is resolved against the enclosing
/// `$id`, so a long one would be copied many times.
const URI_BYTES_MAX: usize = 2_048;
/// Maximum length of the path that an error quotes. The whole message is limited too, so a longer
/// path could cut off the advice after it.
const PATH_BYTES_MAX: usize = 256;
const QUOTED_PATTERN_BYTES_MAX: usize = 128;
/// The document name of the schema itself. It is empty, because only references have names.
const ROOT_NAME: &str = "";
/// Maximum number of JSON values that the graph copies from `default`, `const` and `enum`. A value
/// takes at least two bytes of text, so the limit is reached only if a `$ref` leads into one of
/// these arguments, whose contents are then copied again.
const COPIED_VALUES_MAX: usize = TOTAL_BYTES_MAX / 2;

/// A value in one of the documents, by identity.
type Address = *const Value;
type Keywords = BTreeMap<&'static str, Argument>;

/// The context of a subschema.
#[derive(Clone)]
struct Scope<'a> {
    document: Address,
    draft: Draft,
    /// The innermost schema with an `$id`, or the document. `#` refers to it.
    resource: &'a Value,
    base: Rc<Uri<String>>,
}

/// A `$ref` whose target is looked up once all documents are read.
struct UnresolvedRef<'a> {
    /// The subschema that has the keyword.
    id: Id,
    reference: &'a str,
    scope: Scope<'a>,
}

struct Reader<'a> {
    graph: Graph,
    interpreted: Interpreted,
    ids: HashMap<Address, Id>,
    /// The scope inside each resource.
    scopes: HashMap<Address, Scope<'a>>,
    /// The references, by their names.
    documents_by_name: HashMap<&'a str, &'a Value>,
    /// The resources by URI, both for the document that contains them and for all documents.
    resources: HashMap<(Option<Address>, String), &'a Value>,
    anchors: HashMap<(Address, &'a str), Id>,
    unresolved: Vec<UnresolvedRef<'a>>,
    copied_values: usize,
    /// The position that is being read, for errors.
    path: Vec<String>,
}

/// The graph of `root`. `references` holds the names and the contents of the other documents.
pub(super) fn graph(
    root: &Value,
    references: &[(&str, Value)],
) -> Result<(Graph, Interpreted), InvalidSchema> {
    let mut reader = Reader {
        graph: Graph::new(),
        interpreted: Interpreted::new(),
        ids: HashMap::new(),
        scopes: HashMap::new(),
        documents_by_name: HashMap::new(),
        resources: HashMap::new(),
        anchors: HashMap::new(),
        unresolved: Vec::new(),
        copied_values: 0,
        path: Vec::new(),
    };

    for (name, document) in references {
        let namesake = reader.documents_by_name.insert(name, document);
        if namesake.is_some_and(|other| other != document) {
            return Err(InvalidSchema::malformed(format_args!(
                "two different schemas are referenced as \"{}\"; use the same version in all \
                 references, or different names",
                quote(name)
            )));
        }
        reader.read_document(name, document)?;
    }
    reader.graph.root = reader.read_document(ROOT_NAME, root)?;

    while let Some(UnresolvedRef { id, reference, scope }) = reader.unresolved.pop() {
        let target = reader.resolve(reference, &scope)?;
        reader.graph.nodes[id].keywords.insert("$ref", Argument::One(target));
    }

    reader.graph.analyze()?;
    Ok((reader.graph, reader.interpreted))
}

impl<'a> Reader<'a> {
    fn read_document(&mut self, name: &str, document: &'a Value) -> Result<Id, InvalidSchema> {
        let default = uri::from_str(BASE).expect("the constant is a URI");
        let base = Rc::new(resolve_uri(&default, name).unwrap_or(default));
        let scope = Scope { document, draft: Draft::of(document), resource: document, base };
        self.add_resource(&scope);
        self.path = vec![format!("{}#", quote(name))];
        self.read_schema(document, &scope)
    }

    fn add_resource(&mut self, scope: &Scope<'a>) {
        self.scopes.insert(scope.resource, scope.clone());
        for document in [Some(scope.document), None] {
            self.resources.insert((document, scope.base.as_str().to_owned()), scope.resource);
        }
    }

    fn add_node(&mut self, node: Node) -> Result<Id, InvalidSchema> {
        // The two nodes `ANY` and `NOTHING` do not count.
        if self.graph.nodes.len() >= NODES_MAX + 2 {
            let what = "subschemas, including those of its references";
            return Err(InvalidSchema::TooComplex { what, limit: NODES_MAX });
        }
        self.graph.nodes.push(node);
        Ok(self.graph.nodes.len() - 1)
    }

    fn read_schema(&mut self, value: &'a Value, outer: &Scope<'a>) -> Result<Id, InvalidSchema> {
        if let Value::Bool(is_any) = value {
            return Ok(if *is_any { ANY } else { NOTHING });
        }
        if let Some(id) = self.ids.get(&ptr::from_ref(value)) {
            return Ok(*id);
        }

        let members = value.as_object().ok_or_else(|| self.mismatch(Kind::Schema, value))?;
        let copied = ["default", "const", "enum"].into_iter().filter_map(|it| members.get(it));
        self.copied_values += copied.map(size).sum::<usize>();
        if self.copied_values > COPIED_VALUES_MAX {
            let what = "JSON values in default, const and enum";
            return Err(InvalidSchema::TooComplex { what, limit: COPIED_VALUES_MAX });
        }

        let id =
            self.add_node(Node { default: members.get("default").cloned(), ..Node::default() })?;
        self.ids.insert(value, id);
        let scope = self.register_identifiers(id, value, outer);

        let mut keywords = Keywords::new();
        for (name, argument) in members {
            self.path.push(quote(name));
            self.read_keyword(id, name, argument, &scope, &mut keywords)?;
            self.path.pop();
        }

        normalize(&mut keywords, scope.draft);
        // Up to draft 7, the keywords next to `$ref` are ignored.
        if scope.draft >= Draft::V2019 || !members.contains_key("$ref") {
            self.graph.nodes[id].keywords = keywords;
            self.add_patterns(id)?;
        }
        Ok(id)
    }

    /// Reads one member of the subschema `id`. An annotation is ignored.
    fn read_keyword(
        &mut self,
        id: Id,
        name: &str,
        argument: &'a Value,
        scope: &Scope<'a>,
        keywords: &mut Keywords,
    ) -> Result<(), InvalidSchema> {
        match name {
            "$ref" => {
                let reference =
                    argument.as_str().ok_or_else(|| self.mismatch(Kind::Text, argument))?;
                self.unresolved.push(UnresolvedRef { id, reference, scope: scope.clone() });
            }
            "$dynamicRef" | "$recursiveRef" if scope.draft >= Draft::V2019 => {
                return Err(self.error("this keyword is not supported; use $ref"));
            }
            "dependencies" => self.read_dependencies(argument, scope, keywords)?,
            _ => {
                let Some((keyword, kind)) = Kind::of(name, argument, scope.draft) else {
                    return Ok(());
                };
                let argument = self.read_argument(kind, argument, scope)?;
                let previous = keywords.insert(keyword, argument);
                if previous.is_some() {
                    return Err(self.error("use either this keyword or dependencies"));
                }
            }
        }
        Ok(())
    }

    /// Registers the `$id` and the anchors of a subschema, and returns the scope inside it.
    fn register_identifiers(&mut self, id: Id, value: &'a Value, outer: &Scope<'a>) -> Scope<'a> {
        let text = |keyword| value.get(keyword).and_then(Value::as_str).unwrap_or_default();
        let id_keyword = if outer.draft == Draft::V4 { "id" } else { "$id" };
        let (address, anchor) = split_fragment(text(id_keyword));

        let mut scope = outer.clone();
        if !address.is_empty()
            && let Some(base) = resolve_uri(&outer.base, address)
        {
            scope.resource = value;
            scope.base = Rc::new(base);
            self.add_resource(&scope);
        }

        for anchor in [anchor, text("$anchor"), text("$dynamicAnchor")] {
            if !anchor.is_empty() {
                self.anchors.insert((scope.resource, anchor), id);
            }
        }
        scope
    }

    fn read_argument(
        &mut self,
        kind: Kind,
        argument: &'a Value,
        scope: &Scope<'a>,
    ) -> Result<Argument, InvalidSchema> {
        match (kind, argument) {
            (Kind::Schema, _) => self.read_schema(argument, scope).map(Argument::One),
            (Kind::Schemas, Value::Array(items)) if !items.is_empty() => {
                let mut ids = Vec::new();
                for (index, item) in items.iter().enumerate() {
                    ids.push(self.read_member(index, item, scope)?);
                }
                Ok(Argument::List(ids))
            }
            (Kind::NamedSchemas, Value::Object(members)) => {
                let mut ids = BTreeMap::new();
                for (name, member) in members {
                    ids.insert(name.clone(), self.read_member(name, member, scope)?);
                }
                Ok(Argument::Map(ids))
            }
            _ => kind
                .read(argument)
                .map(Argument::Value)
                .ok_or_else(|| self.mismatch(kind, argument)),
        }
    }

    fn read_member(
        &mut self,
        name: impl fmt::Display,
        value: &'a Value,
        scope: &Scope<'a>,
    ) -> Result<Id, InvalidSchema> {
        self.path.push(quote(name));
        let id = self.read_schema(value, scope)?;
        self.path.pop();
        Ok(id)
    }

    /// Divides `dependencies` into `dependentRequired` and `dependentSchemas`.
    fn read_dependencies(
        &mut self,
        argument: &'a Value,
        scope: &Scope<'a>,
        keywords: &mut Keywords,
    ) -> Result<(), InvalidSchema> {
        let members =
            argument.as_object().ok_or_else(|| self.mismatch(Kind::NamedSchemas, argument))?;

        let mut required = Map::new();
        let mut schemas = BTreeMap::new();
        for (name, member) in members {
            if let Some(names) = Kind::Names.read(member) {
                required.insert(name.clone(), names);
            } else {
                schemas.insert(name.clone(), self.read_member(name, member, scope)?);
            }
        }

        let mut add_keyword =
            |keyword: &'static str, argument| match keywords.insert(keyword, argument) {
                Some(_) => Err(self.error(format_args!("use either this keyword or {keyword}"))),
                None => Ok(()),
            };
        if !required.is_empty() {
            add_keyword("dependentRequired", Argument::Value(required.into()))?;
        }
        if !schemas.is_empty() {
            add_keyword("dependentSchemas", Argument::Map(schemas))?;
        }
        Ok(())
    }

    fn add_patterns(&mut self, id: Id) -> Result<(), InvalidSchema> {
        let node = &self.graph[id];
        let mut patterns: Vec<_> = node.map("patternProperties").keys().cloned().collect();
        if let Some(pattern) = node.value("pattern").and_then(Value::as_str) {
            patterns.push(pattern.to_owned());
        }

        for pattern in patterns {
            if self.graph.patterns.contains_key(&pattern) {
                continue;
            }
            if self.graph.patterns.len() == PATTERNS_MAX {
                let what = "distinct regular expressions";
                return Err(InvalidSchema::TooComplex { what, limit: PATTERNS_MAX });
            }

            if !library_compiles(&pattern) {
                let parsed = Pattern::parse(&pattern).map_err(|why| {
                    self.error(format_args!(
                        "the regular expression \"{}\" {why}",
                        shorten(&pattern, QUOTED_PATTERN_BYTES_MAX)
                    ))
                })?;
                self.interpreted.insert(pattern.clone(), parsed.into());
            }

            let keywords = Keywords::from([("pattern", Argument::Value(pattern.as_str().into()))]);
            let id = self.add_node(Node { keywords, ..Node::default() })?;
            self.graph.patterns.insert(pattern, id);
        }
        Ok(())
    }

    fn resolve(&mut self, reference: &'a str, scope: &Scope<'a>) -> Result<Id, InvalidSchema> {
        let (address, fragment) = split_fragment(reference);
        let resource = if address.is_empty() {
            scope.resource
        } else {
            self.find_resource(address, scope)
                .ok_or_else(|| InvalidSchema::unknown_reference(address))?
        };

        self.path = vec![quote(reference)];
        let missing = "the target of this $ref does not exist";
        if !fragment.is_empty() && !fragment.starts_with('/') {
            let id = self.anchors.get(&(ptr::from_ref(resource), fragment));
            return id.copied().ok_or_else(|| self.error(missing));
        }

        let target =
            resource.pointer(&percent_decode(fragment)).ok_or_else(|| self.error(missing))?;
        // The target was not read before if it is under an unknown keyword.
        let scope = self.scopes[&ptr::from_ref(resource)].clone();
        self.read_schema(target, &scope)
    }

    /// Looks among the names of the references, then in the scope's document, then in all documents.
    fn find_resource(&self, address: &str, scope: &Scope<'a>) -> Option<&'a Value> {
        if let Some(document) = self.documents_by_name.get(address) {
            return Some(document);
        }
        let uri = resolve_uri(&scope.base, address)?;
        let find_in = |document| self.resources.get(&(document, uri.as_str().to_owned())).copied();
        find_in(Some(scope.document)).or_else(|| find_in(None))
    }

    fn mismatch(&self, kind: Kind, found: &Value) -> InvalidSchema {
        self.error(format_args!("expected {}, found {}", kind.expected(), quote(found)))
    }

    fn error(&self, reason: impl fmt::Display) -> InvalidSchema {
        let path = shorten(self.path.join("/"), PATH_BYTES_MAX);
        InvalidSchema::malformed(format_args!("{path}: {reason}"))
    }
}

/// Splits a URI at `#`.
fn split_fragment(uri: &str) -> (&str, &str) {
    uri.split_once('#').unwrap_or((uri, ""))
}

/// Resolves a relative URI. `None` if it is malformed or too long.
fn resolve_uri(base: &Uri<String>, relative: &str) -> Option<Uri<String>> {
    if base.as_str().len() + relative.len() > URI_BYTES_MAX {
        return None;
    }
    uri::resolve_against(&base.borrow(), relative).ok()
}

fn percent_decode(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        if let Some((digits, rest)) = part.split_at_checked(2)
            && let Ok(byte) = u8::from_str_radix(digits, 16)
        {
            bytes.push(byte);
            bytes.extend(rest.as_bytes());
        } else {
            bytes.push(b'%');
            bytes.extend(part.as_bytes());
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
