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

/// Maximum total length of the full names by which one text refers to types. It bounds the
/// canonical form, which repeats the namespace at each use of a type.
const USED_NAME_BYTES_MAX: usize = NODES_MAX * NAME_BYTES_MAX;
/// Maximum length of the position that an error quotes. The whole message is limited too, so a
/// longer position could cut off the advice after it.
const PLACE_BYTES_MAX: usize = 200;
const QUOTED_NAME_BYTES_MAX: usize = 150;
const NO_NAMESPACE: &str = "";

const INT_TYPES: [Logical; 2] = [Logical::PointInTime("date"), Logical::Restricted("time-millis")];
const LONG_TYPES: [Logical; 7] = [
    Logical::Restricted("time-micros"),
    Logical::PointInTime("timestamp-millis"),
    Logical::PointInTime("timestamp-micros"),
    Logical::PointInTime("timestamp-nanos"),
    Logical::PointInTime("local-timestamp-millis"),
    Logical::PointInTime("local-timestamp-micros"),
    Logical::PointInTime("local-timestamp-nanos"),
];

/// Parses the references of a schema and then the schema.
#[derive(Default)]
pub(super) struct Parser {
    types: Vec<Type>,
    ids_by_name: BTreeMap<String, Id>,
    /// The first type of the current text. A text may redefine the names of earlier texts, because two
    /// references often contain the same type.
    first_id_of_text: Id,
    /// The number of type names and aliases in all texts.
    name_count: usize,
    /// The size of the full names by which the current text refers to types.
    used_name_bytes: usize,
    /// The position in the current text, for errors.
    path: Vec<String>,
    defaults: Defaults,
    /// The first name in the current text that Java refuses.
    pub(super) illegal_name: Option<InvalidSchema>,
}

impl Parser {
    /// Returns the top-level type and the canonical form.
    pub(super) fn parse_text(&mut self, text: &str) -> Result<(Id, Value), InvalidSchema> {
        let mut json = parse_json(text)?;
        self.first_id_of_text = self.types.len();
        self.used_name_bytes = 0;
        self.illegal_name = None;

        let root = self.parse_schema(&mut json, NO_NAMESPACE)?;
        self.defaults.check(&self.types)?;
        json.sort_all_objects();
        Ok((root, json))
    }

    pub(super) fn into_types(self) -> Vec<Type> {
        self.types
    }

    fn parse_schema(&mut self, json: &mut Value, namespace: &str) -> Result<Id, InvalidSchema> {
        match json {
            Value::String(name) => self.resolve_name(name, namespace),
            Value::Array(branches) => self.parse_union(branches, namespace),
            Value::Object(object) => {
                let id = self.parse_object(object, namespace)?;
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

    fn resolve_name(&mut self, name: &mut String, namespace: &str) -> Result<Id, InvalidSchema> {
        if let Some(primitive) = Type::primitive(name) {
            return Ok(self.add_type(primitive));
        }

        let qualified = qualify(name, namespace);
        // Avro has no syntax for a name without a namespace inside a namespace, so parsers try both.
        let found = self
            .ids_by_name
            .get_key_value(&qualified)
            .or_else(|| self.ids_by_name.get_key_value(name));
        let (full, id) = found.ok_or_else(|| self.undefined_type_error(name))?;

        self.used_name_bytes += full.len();
        if self.used_name_bytes > USED_NAME_BYTES_MAX {
            let what = "bytes in the full names of the types that it uses";
            return Err(InvalidSchema::TooComplex { what, limit: USED_NAME_BYTES_MAX });
        }

        name.clone_from(full);
        Ok(*id)
    }

    fn undefined_type_error(&self, name: &str) -> InvalidSchema {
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
                    shorten(name, QUOTED_NAME_BYTES_MAX)
                ));
            }
        };
        self.error(format_args!(
            r#""{name}" alone is not a type; write {{"type": "{name}", {members}}} in its place"#
        ))
    }

    fn parse_union(&mut self, json: &mut [Value], namespace: &str) -> Result<Id, InvalidSchema> {
        let mut branches = Vec::new();
        let mut seen = BTreeSet::new();
        for (index, branch) in json.iter_mut().enumerate() {
            let id = self.descend(index, |parser| parser.parse_schema(branch, namespace))?;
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
        Ok(self.add_type(Type::Union(branches)))
    }

    fn parse_object(&mut self, object: &mut Object, namespace: &str) -> Result<Id, InvalidSchema> {
        let mut keyword = self.string_member(object, "type")?.to_owned();
        let parsed = match keyword.as_str() {
            "record" | "error" => return self.parse_record(object, namespace),
            "enum" => self.parse_enum(object, namespace)?,
            "fixed" => {
                let name = self.parse_name(object, namespace)?;
                let size = object
                    .get("size")
                    .and_then(Value::as_u64)
                    .ok_or_else(|| self.error("\"size\" must be a number of bytes"))?;
                Type::Fixed(Fixed { name, size, logical: decimal_type(object) })
            }
            "array" => Type::Array(self.parse_member(object, "items", namespace)?),
            "map" => Type::Map(self.parse_member(object, "values", namespace)?),
            "bytes" => Type::Bytes(decimal_type(object)),
            "int" => Type::Int(logical_type(object, &INT_TYPES)),
            "long" => Type::Long(logical_type(object, &LONG_TYPES)),
            "string" => Type::String(logical_type(object, &[Logical::Restricted("uuid")])),
            _ => {
                let id = self.resolve_name(&mut keyword, namespace)?;
                object["type"] = keyword.into();
                return Ok(id);
            }
        };
        Ok(self.add_type(parsed))
    }

    fn parse_record(&mut self, object: &mut Object, namespace: &str) -> Result<Id, InvalidSchema> {
        let name = self.parse_name(object, namespace)?;
        // Add the record before its fields are parsed, because they may refer to it.
        let id = self.add_type(Type::Record(Record {
            name: name.clone(),
            fields: vec![],
            encoded_fields: None,
        }));

        let fields_json = object
            .get_mut("fields")
            .and_then(Value::as_array_mut)
            .ok_or_else(|| self.error("\"fields\" must be an array"))?;
        let mut fields = Vec::new();
        let mut field_names = BTreeSet::new();
        for field in fields_json {
            let field = self.parse_field(field, name.namespace())?;
            if !field_names.insert(field.name.clone()) {
                let name = field.name;
                return Err(self.error(format_args!("two fields are named \"{name}\"; rename one")));
            }
            fields.push(field);
        }

        let encoded_fields = (0..fields.len())
            .filter(|index| !self.types[fields[*index].id].takes_no_bytes())
            .collect();
        self.types[id] =
            Type::Record(Record { name, fields, encoded_fields: Some(encoded_fields) });
        Ok(id)
    }

    fn parse_field(&mut self, json: &mut Value, namespace: &str) -> Result<Field, InvalidSchema> {
        let object = json.as_object_mut().ok_or_else(|| self.error("a field must be an object"))?;
        let name = self.string_member(object, "name")?.to_owned();
        self.check_name(&name, [name.as_str()])?;

        self.descend(format!("fields/{name}"), |parser| {
            let id = parser.parse_member(object, "type", namespace)?;
            let aliases = parser.parse_aliases(object, NO_NAMESPACE)?;
            if let Some(order) = object.get("order") {
                if !matches!(order.as_str(), Some("ascending" | "descending" | "ignore")) {
                    return Err(parser.error("\"order\" must be ascending, descending or ignore"));
                }
                // The canonical form omits the default order.
                if order == "ascending" {
                    object.remove("order");
                }
            }

            if let Some(default) = object.get("default") {
                let place = parser.place();
                parser.defaults.add(place, id, default.clone());
            }
            Ok(Field { name, aliases, id, default: object.get("default").cloned() })
        })
    }

    fn parse_enum(&mut self, object: &mut Object, namespace: &str) -> Result<Type, InvalidSchema> {
        let name = self.parse_name(object, namespace)?;
        let mut symbols = BTreeSet::new();
        let mut ordered_symbols = Vec::new();
        for symbol in self.strings_member(object, "symbols")? {
            self.check_name(symbol, [symbol])?;
            ordered_symbols.push(symbol.to_owned());
            if !symbols.insert(symbol.to_owned()) {
                return Err(
                    self.error(format_args!("the symbol {symbol} appears twice; remove one"))
                );
            }
        }

        let default = object.get("default");
        if let Some(default) = default
            && !default.as_str().is_some_and(|symbol| symbols.contains(symbol))
        {
            return Err(self.error("the default of an enum must be one of its symbols"));
        }
        Ok(Type::Enum(Enum { name, symbols, ordered_symbols, has_default: default.is_some() }))
    }

    /// Reads the name of a new type, and replaces it with the full name.
    fn parse_name(&mut self, object: &mut Object, enclosing: &str) -> Result<Name, InvalidSchema> {
        let namespace = match object.get("namespace") {
            None | Some(Value::Null) => enclosing,
            Some(_) => self.string_member(object, "namespace")?,
        };
        let full = qualify(self.string_member(object, "name")?, namespace);
        self.check_name(&full, full.split('.'))?;
        self.count_name()?;

        if Type::primitive(&full).is_some() {
            return Err(self.error(format_args!("{full} is a primitive type; choose another name")));
        }
        if self.ids_by_name.get(&full).is_some_and(|id| *id >= self.first_id_of_text) {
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
        let aliases = self.parse_aliases(object, name.namespace())?;
        // A leading dot selects the empty namespace.
        name.aliases =
            aliases.iter().map(|alias| alias.trim_start_matches('.').to_owned()).collect();
        Ok(name)
    }

    /// Aliases may be any strings, so that a schema can replace one that had illegal names.
    fn parse_aliases(
        &mut self,
        object: &mut Object,
        namespace: &str,
    ) -> Result<BTreeSet<String>, InvalidSchema> {
        let mut aliases = BTreeSet::new();
        if object.contains_key("aliases") {
            for alias in self.strings_member(object, "aliases")? {
                check_name_length(alias)?;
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

    fn parse_member(
        &mut self,
        object: &mut Object,
        key: &str,
        namespace: &str,
    ) -> Result<Id, InvalidSchema> {
        let json =
            object.get_mut(key).ok_or_else(|| self.error(format_args!("\"{key}\" is missing")))?;
        self.descend(key, |parser| parser.parse_schema(json, namespace))
    }

    fn string_member<'a>(&self, object: &'a Object, key: &str) -> Result<&'a str, InvalidSchema> {
        object
            .get(key)
            .and_then(Value::as_str)
            .ok_or_else(|| self.error(format_args!("\"{key}\" must be a string")))
    }

    fn strings_member<'a>(
        &self,
        object: &'a Object,
        key: &str,
    ) -> Result<Vec<&'a str>, InvalidSchema> {
        let array = object.get(key).and_then(Value::as_array);
        let strings = array.and_then(|array| array.iter().map(Value::as_str).collect());
        strings.ok_or_else(|| self.error(format_args!("\"{key}\" must be an array of strings")))
    }

    /// Checks the `parts` of a name. A part that only Java refuses is noted in `illegal_name`.
    fn check_name<'a>(
        &mut self,
        name: &str,
        parts: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), InvalidSchema> {
        check_name_length(name)?;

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
        self.name_count += 1;
        if self.name_count > NODES_MAX {
            let what = "named types and aliases, together with its references";
            return Err(InvalidSchema::TooComplex { what, limit: NODES_MAX });
        }
        Ok(())
    }

    fn add_type(&mut self, new_type: Type) -> Id {
        let id = self.types.len();
        if let Some(name) = new_type.name() {
            self.ids_by_name.insert(name.full.clone(), id);
        }
        self.types.push(new_type);
        id
    }

    /// Calls `parse` with `step` appended to the path.
    fn descend<T>(&mut self, step: impl ToString, parse: impl FnOnce(&mut Self) -> T) -> T {
        self.path.push(step.to_string());
        let parsed = parse(self);
        self.path.pop();
        parsed
    }

    /// The current position, shortened so that the reason after it is not cut off.
    fn place(&self) -> String {
        let steps = fmt::from_fn(|f| self.path.iter().try_for_each(|step| write!(f, "/{step}")));
        shorten(format_args!("#{steps}"), PLACE_BYTES_MAX)
    }

    fn error(&self, reason: impl fmt::Display) -> InvalidSchema {
        InvalidSchema::malformed(format_args!("{}: {reason}", self.place()))
    }
}

fn check_name_length(name: &str) -> Result<(), InvalidSchema> {
    if name.len() > NAME_BYTES_MAX {
        return Err(InvalidSchema::TooComplex { what: "bytes in one name", limit: NAME_BYTES_MAX });
    }
    Ok(())
}

fn qualify(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}

fn logical_type(object: &Object, known: &[Logical]) -> Option<Logical> {
    let given = object.get("logicalType")?.as_str()?;
    known.iter().copied().find(
        |it| matches!(it, Logical::PointInTime(name) | Logical::Restricted(name) if *name == given),
    )
}

/// The specification requires that an invalid logical type is ignored.
fn decimal_type(object: &Object) -> Option<Logical> {
    let precision = object.get("precision")?.as_u64()?;
    let scale = object.get("scale").map_or(Some(0), Value::as_u64)?;
    let is_valid = object.get("logicalType")? == "decimal" && precision > 0 && scale <= precision;
    if is_valid { Some(Logical::Decimal { precision, scale }) } else { None }
}
