//! Builds the types of an Avro schema, and rewrites its JSON to the canonical form in the same pass.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::{Map, Value};

use super::defaults::Defaults;
use super::java;
use super::types::{Enum, Field, Fixed, Id, Logical, Name, Record, Type};
use crate::bounds::parse_json;
use crate::error::{InvalidSchema, quote, shorten};
use crate::limits::{NAME_BYTES_MAX, NODES_MAX};

type Object = Map<String, Value>;

/// The canonical form repeats the namespace at each use of a type.
const USED_BYTES_MAX: usize = NODES_MAX * NAME_BYTES_MAX;

const INT_TYPES: [Logical; 2] = [Logical::Point("date"), Logical::Restricted("time-millis")];
const LONG_TYPES: [Logical; 7] = [
    Logical::Restricted("time-micros"),
    Logical::Point("timestamp-millis"),
    Logical::Point("timestamp-micros"),
    Logical::Point("timestamp-nanos"),
    Logical::Point("local-timestamp-millis"),
    Logical::Point("local-timestamp-micros"),
    Logical::Point("local-timestamp-nanos"),
];

/// Parses the references of a schema and then the schema.
#[derive(Default)]
pub(super) struct Parser {
    types: Vec<Type>,
    named: BTreeMap<String, Id>,
    /// The first type of the current text. A text may redefine the names of earlier texts, because two
    /// references often contain the same type.
    first_own: Id,
    /// The number of type names and aliases in all texts.
    names: usize,
    /// The size of the full names by which the current text refers to types.
    used_bytes: usize,
    /// The position in the current text, for errors.
    path: Vec<String>,
    defaults: Defaults,
    /// The first name in the current text that Java refuses.
    pub(super) illegal_name: Option<InvalidSchema>,
}

impl Parser {
    /// Returns the top-level type and the canonical form.
    pub(super) fn text(&mut self, text: &str) -> Result<(Id, Value), InvalidSchema> {
        let mut json = parse_json(text)?;
        self.first_own = self.types.len();
        self.used_bytes = 0;
        self.illegal_name = None;

        let root = self.schema(&mut json, "")?;
        self.defaults.check(&self.types)?;
        json.sort_all_objects();
        Ok((root, json))
    }

    pub(super) fn into_types(self) -> Vec<Type> {
        self.types
    }

    fn schema(&mut self, json: &mut Value, namespace: &str) -> Result<Id, InvalidSchema> {
        match json {
            Value::String(name) => self.by_name(name, namespace),
            Value::Array(branches) => self.union(branches, namespace),
            Value::Object(object) => {
                let id = self.object(object, namespace)?;
                if object.len() == 1 {
                    *json = object["type"].take();
                }
                Ok(id)
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {
                Err(self.error(format_args!("{json} is not a type; write a name in quotes")))
            }
        }
    }

    fn by_name(&mut self, name: &mut String, namespace: &str) -> Result<Id, InvalidSchema> {
        if let Some(primitive) = Type::primitive(name) {
            return Ok(self.add(primitive));
        }

        let qualified = qualify(name, namespace);
        // Avro has no syntax for a name without a namespace inside a namespace, so parsers try both.
        let found = self.named.get_key_value(&qualified).or_else(|| self.named.get_key_value(name));
        let (full, id) = found.ok_or_else(|| self.undefined(name))?;

        self.used_bytes += full.len();
        if self.used_bytes > USED_BYTES_MAX {
            let what = "bytes in the full names of the types that it uses";
            return Err(InvalidSchema::TooComplex { what, limit: USED_BYTES_MAX });
        }

        name.clone_from(full);
        Ok(*id)
    }

    fn undefined(&self, name: &str) -> InvalidSchema {
        let members = match name {
            "array" => r#""items": …"#,
            "map" => r#""values": …"#,
            "record" => r#""name": …, "fields": […]"#,
            "enum" => r#""name": …, "symbols": […]"#,
            "fixed" => r#""name": …, "size": …"#,
            _ => {
                return self.error(format_args!(
                    "the type \"{}\" is not defined; correct the name, define the type before its \
                     first use, or list the schema that defines it as a reference",
                    shorten(name, 150)
                ));
            }
        };
        self.error(format_args!(
            r#""{name}" alone is not a type; write {{"type": "{name}", {members}}} in its place"#
        ))
    }

    fn union(&mut self, json: &mut [Value], namespace: &str) -> Result<Id, InvalidSchema> {
        let mut branches = Vec::new();
        let mut seen = BTreeSet::new();
        for (index, branch) in json.iter_mut().enumerate() {
            let id = self.at(index, |parser| parser.schema(branch, namespace))?;
            let branch = &self.types[id];
            if matches!(branch, Type::Union(_)) {
                return Err(self.error("a union contains a union; merge the two"));
            }
            let label = super::union::label(branch);
            if !seen.insert((branch.name().is_some(), label.to_owned())) {
                return Err(self.error(format_args!("a union contains {label} twice; remove one")));
            }
            branches.push(id);
        }
        Ok(self.add(Type::Union(branches)))
    }

    fn object(&mut self, object: &mut Object, namespace: &str) -> Result<Id, InvalidSchema> {
        let mut keyword = self.string(object, "type")?.to_owned();
        let parsed = match keyword.as_str() {
            "record" | "error" => return self.record(object, namespace),
            "enum" => self.enumeration(object, namespace)?,
            "fixed" => {
                let name = self.name(object, namespace)?;
                let size = object.get("size").and_then(Value::as_u64);
                let size = size.ok_or_else(|| self.error("\"size\" must be a number of bytes"))?;
                Type::Fixed(Fixed { name, size, logical: decimal(object) })
            }
            "array" => Type::Array(self.member(object, "items", namespace)?),
            "map" => Type::Map(self.member(object, "values", namespace)?),
            "bytes" => Type::Bytes(decimal(object)),
            "int" => Type::Int(logical(object, &INT_TYPES)),
            "long" => Type::Long(logical(object, &LONG_TYPES)),
            "string" => Type::String(logical(object, &[Logical::Restricted("uuid")])),
            _ => {
                let id = self.by_name(&mut keyword, namespace)?;
                object["type"] = keyword.into();
                return Ok(id);
            }
        };
        Ok(self.add(parsed))
    }

    fn record(&mut self, object: &mut Object, namespace: &str) -> Result<Id, InvalidSchema> {
        let name = self.name(object, namespace)?;
        // The fields may refer to the record.
        let id =
            self.add(Type::Record(Record { name: name.clone(), fields: vec![], encoded: None }));

        let json = object.get_mut("fields").and_then(Value::as_array_mut);
        let json = json.ok_or_else(|| self.error("\"fields\" must be an array"))?;
        let mut fields = Vec::new();
        let mut seen = BTreeSet::new();
        for field in json {
            let field = self.field(field, name.namespace())?;
            if !seen.insert(field.name.clone()) {
                let name = field.name;
                return Err(self.error(format_args!("two fields are named \"{name}\"; rename one")));
            }
            fields.push(field);
        }

        let encoded =
            (0..fields.len()).filter(|index| !self.types[fields[*index].id].takes_no_bytes());
        let encoded = Some(encoded.collect());
        self.types[id] = Type::Record(Record { name, fields, encoded });
        Ok(id)
    }

    fn field(&mut self, json: &mut Value, namespace: &str) -> Result<Field, InvalidSchema> {
        let object = json.as_object_mut().ok_or_else(|| self.error("a field must be an object"))?;
        let name = self.string(object, "name")?.to_owned();
        self.check_name(&name, [name.as_str()])?;

        self.at(format!("fields/{name}"), |parser| {
            let id = parser.member(object, "type", namespace)?;
            let aliases = parser.aliases(object, "")?;
            match object.get("order").map(Value::as_str) {
                None | Some(Some("descending" | "ignore")) => {}
                Some(Some("ascending")) => drop(object.remove("order")),
                Some(_) => {
                    return Err(parser.error("\"order\" must be ascending, descending or ignore"));
                }
            }

            if let Some(default) = object.get("default") {
                let place = parser.place();
                parser.defaults.add(place, id, default.clone());
            }
            Ok(Field { name, aliases, id, default: object.get("default").cloned() })
        })
    }

    fn enumeration(&mut self, object: &mut Object, namespace: &str) -> Result<Type, InvalidSchema> {
        let name = self.name(object, namespace)?;
        let mut symbols = BTreeSet::new();
        let mut ordered = Vec::new();
        for symbol in self.strings(object, "symbols")? {
            self.check_name(symbol, [symbol])?;
            ordered.push(symbol.to_owned());
            if !symbols.insert(symbol.to_owned()) {
                return Err(
                    self.error(format_args!("the symbol {symbol} appears twice; remove one"))
                );
            }
        }

        let default = object.get("default");
        if default.is_some_and(|it| !it.as_str().is_some_and(|symbol| symbols.contains(symbol))) {
            return Err(self.error("the default of an enum must be one of its symbols"));
        }
        Ok(Type::Enum(Enum { name, symbols, ordered, has_default: default.is_some() }))
    }

    /// Reads the name of a new type, and replaces it with the full name.
    fn name(&mut self, object: &mut Object, enclosing: &str) -> Result<Name, InvalidSchema> {
        let namespace = match object.get("namespace") {
            None | Some(Value::Null) => enclosing,
            Some(_) => self.string(object, "namespace")?,
        };
        let full = qualify(self.string(object, "name")?, namespace);
        self.check_name(&full, full.split('.'))?;
        self.count_name()?;

        if Type::primitive(&full).is_some() {
            return Err(self.error(format_args!("{full} is a primitive type; choose another name")));
        }
        if self.named.get(&full).is_some_and(|id| *id >= self.first_own) {
            return Err(self.error(format_args!(
                "{full} is defined twice; refer to the first definition by its name"
            )));
        }

        object["name"] = full.as_str().into();
        object.remove("namespace");
        if !full.contains('.') && !enclosing.is_empty() {
            object.insert("namespace".to_owned(), "".into());
        }

        let mut name = Name { full, aliases: BTreeSet::new() };
        let aliases = self.aliases(object, name.namespace())?;
        // A leading dot selects the empty namespace.
        name.aliases =
            aliases.iter().map(|alias| alias.trim_start_matches('.').to_owned()).collect();
        Ok(name)
    }

    /// Aliases may be any strings, so that a schema can replace one that had illegal names.
    fn aliases(
        &mut self,
        object: &mut Object,
        namespace: &str,
    ) -> Result<BTreeSet<String>, InvalidSchema> {
        let mut aliases = BTreeSet::new();
        if object.contains_key("aliases") {
            for alias in self.strings(object, "aliases")? {
                self.check_name(alias, [])?;
                self.count_name()?;
                aliases.insert(qualify(alias, namespace));
            }
            object.remove("aliases");
        }

        if !aliases.is_empty() {
            object.insert("aliases".to_owned(), aliases.iter().cloned().collect());
        }
        Ok(aliases)
    }

    fn member(
        &mut self,
        object: &mut Object,
        key: &str,
        namespace: &str,
    ) -> Result<Id, InvalidSchema> {
        let json =
            object.get_mut(key).ok_or_else(|| self.error(format_args!("\"{key}\" is missing")))?;
        self.at(key, |parser| parser.schema(json, namespace))
    }

    fn string<'a>(&self, object: &'a Object, key: &str) -> Result<&'a str, InvalidSchema> {
        let string = object.get(key).and_then(Value::as_str);
        string.ok_or_else(|| self.error(format_args!("\"{key}\" must be a string")))
    }

    fn strings<'a>(&self, object: &'a Object, key: &str) -> Result<Vec<&'a str>, InvalidSchema> {
        let array = object.get(key).and_then(Value::as_array);
        let strings = array.and_then(|array| array.iter().map(Value::as_str).collect());
        strings.ok_or_else(|| self.error(format_args!("\"{key}\" must be an array of strings")))
    }

    fn check_name<'a>(
        &mut self,
        name: &str,
        parts: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), InvalidSchema> {
        if name.len() > NAME_BYTES_MAX {
            return Err(InvalidSchema::TooComplex {
                what: "bytes in one name",
                limit: NAME_BYTES_MAX,
            });
        }

        for part in parts.into_iter().filter(|part| !java::is_name(part)) {
            let rule = "use letters, digits and underscores, and do not start with a digit";
            let error =
                || self.error(format_args!("{:?} is not a legal name; {rule}", quote(name)));
            if part.is_empty() || part.contains(char::is_control) {
                return Err(error());
            }
            if self.illegal_name.is_none() {
                self.illegal_name = Some(error());
            }
        }
        Ok(())
    }

    fn count_name(&mut self) -> Result<(), InvalidSchema> {
        self.names += 1;
        if self.names > NODES_MAX {
            let what = "named types and aliases, together with its references";
            return Err(InvalidSchema::TooComplex { what, limit: NODES_MAX });
        }
        Ok(())
    }

    fn add(&mut self, added: Type) -> Id {
        let id = self.types.len();
        if let Some(name) = added.name() {
            self.named.insert(name.full.clone(), id);
        }
        self.types.push(added);
        id
    }

    fn at<T>(&mut self, step: impl ToString, parse: impl FnOnce(&mut Self) -> T) -> T {
        self.path.push(step.to_string());
        let parsed = parse(self);
        self.path.pop();
        parsed
    }

    /// The current position, shortened so that the reason after it is not cut off.
    fn place(&self) -> String {
        let steps = fmt::from_fn(|f| self.path.iter().try_for_each(|step| write!(f, "/{step}")));
        shorten(format_args!("#{steps}"), 200)
    }

    fn error(&self, reason: impl fmt::Display) -> InvalidSchema {
        InvalidSchema::malformed(format_args!("{}: {reason}", self.place()))
    }
}

fn qualify(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}

fn logical(object: &Object, known: &[Logical]) -> Option<Logical> {
    let given = object.get("logicalType")?.as_str()?;
    let mut known = known.iter().copied();
    known
        .find(|it| matches!(it, Logical::Point(name) | Logical::Restricted(name) if *name == given))
}

/// The specification requires that an invalid logical type is ignored.
fn decimal(object: &Object) -> Option<Logical> {
    let precision = object.get("precision")?.as_u64()?;
    let scale = object.get("scale").map_or(Some(0), Value::as_u64)?;
    let is_valid = object.get("logicalType")? == "decimal" && precision > 0 && scale <= precision;
    is_valid.then_some(Logical::Decimal { precision, scale })
}
