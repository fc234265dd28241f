//! Encodes JSON as message indexes and a message.

use std::collections::BTreeMap;

use prost::encoding::encode_varint;

use super::encoding::WireType;
use super::model::{Encoding, Field, Id, Label, Message, Model, Range};
use super::well_known::{self, TYPE_MEMBER, value_field};
use crate::binary::{Mismatch, put_zigzag};
use crate::limits::VALUE_DEPTH_MAX;
use crate::text::{self, IntegerType, Steps, list_names, unexpected};

type Encoded = Result<Vec<u8>, Mismatch>;

pub(super) fn value(model: &Model, json: &str) -> Encoded {
    let (id, indexes) = match text::object(json)?.get(TYPE_MEMBER).map(|it| it.get()) {
        Some(name) => {
            find_message(model, &model.top_level, name.trim_matches('"')).ok_or_else(|| {
                unexpected(name, format_args!("one of {}", top_level_names(model)))
                    .within(TYPE_MEMBER)
            })?
        }
        None => {
            let first = model
                .top_level
                .first()
                .ok_or_else(|| Mismatch::new("the schema has no message"))?;
            (*first, vec![0])
        }
    };

    let mut out = Vec::new();
    // The indexes `[0]` are abbreviated to a single 0, without their count.
    if indexes != [0] {
        put_zigzag(indexes.len() as i64, &mut out);
    }
    for index in indexes {
        put_zigzag(index, &mut out);
    }

    let mut writer = Writer { model, steps: Steps::default() };
    out.extend(writer.encode_message(id, json, 0)?);
    Ok(out)
}

/// The message with this full name, and its indexes.
fn find_message(model: &Model, candidates: &[Id], name: &str) -> Option<(Id, Vec<i64>)> {
    for (index, id) in (0..).zip(candidates) {
        let message = &model.messages[*id];
        if message.full_name == name && !message.is_map_entry {
            return Some((*id, vec![index]));
        }
        if let Some((nested_id, mut indexes)) = find_message(model, &message.nested, name) {
            indexes.insert(0, index);
            return Some((nested_id, indexes));
        }
    }
    None
}

fn top_level_names(model: &Model) -> String {
    list_names(model.top_level.iter().map(|id| model.messages[*id].full_name.as_str()))
}

struct Writer<'a> {
    model: &'a Model,
    steps: Steps,
}

impl Writer<'_> {
    fn encode_message(&mut self, id: Id, json: &str, depth: usize) -> Encoded {
        if depth >= VALUE_DEPTH_MAX {
            return Err(Mismatch::too_deep());
        }

        let message = &self.model.messages[id];
        if !json.starts_with('{')
            && let Some(time) = well_known::parse_time(message, json.trim_matches('"'))
        {
            return time.map_err(|expected| unexpected(json, expected));
        }

        if let Some(field) = well_known::only_field(message) {
            return self.encode_field(field, json, depth);
        }
        if well_known::is_value(message) {
            let (number, content) = match json.as_bytes() {
                // This field is an enum whose only constant is 0.
                b"null" => (value_field::NULL, "0"),
                [b'"', ..] => (value_field::STRING, json),
                b"true" | b"false" => (value_field::BOOL, json),
                [b'{', ..] => (value_field::STRUCT, json),
                [b'[', ..] => (value_field::LIST, json),
                _ => (value_field::NUMBER, json),
            };
            if let Some(field) = message.field(number) {
                return self.encode_field(field, content, depth);
            }
        }
        self.encode_members(message, json, depth)
    }

    fn encode_members(&mut self, message: &Message, json: &str, depth: usize) -> Encoded {
        self.steps.add(message.fields.len())?;
        let mut members = text::object(json)?;
        let mut fields_by_oneof = BTreeMap::new();
        let mut out = Vec::new();
        let mut is_type_assumed = false;
        if depth == 0 {
            let type_member = members.remove(TYPE_MEMBER);
            is_type_assumed = type_member.is_none();
        }

        // The JSON name of one field can be the name of another, so match all names first.
        let by_name =
            Vec::from_iter(message.fields.iter().map(|field| members.remove(&field.name)));
        for (field, given) in message.fields.iter().zip(by_name) {
            let Some(given) = given.or_else(|| members.remove(&field.json_name)) else { continue };
            let holds_null = field.label != Label::Repeated
                && matches!(
                    field.encoding,
                    Encoding::Message(id) if well_known::is_value(&self.model.messages[id])
                );
            if given.get() == "null" && !holds_null {
                continue;
            }

            if let Some(oneof) = &field.oneof {
                let previous_field = fields_by_oneof.insert(oneof, &field.name);
                if let Some(other) = previous_field {
                    let reason = format!("{other} is in the same oneof: remove one");
                    return Err(Mismatch::new(reason).within(&field.name));
                }
            }
            let encoded = self
                .encode_field(field, given.get(), depth)
                .map_err(|error| error.within(&field.name))?;
            out.extend(encoded);
        }

        let Some(unknown) = members.keys().next() else { return Ok(out) };
        let fields = list_names(message.fields.iter().map(|it| it.name.as_str()));
        let mut reason = format!("{} has no such field, only [{fields}]", message.full_name);
        if is_type_assumed && self.model.top_level.len() > 1 {
            reason += &format!(
                "; \"{TYPE_MEMBER}\" selects one of the messages {}",
                top_level_names(self.model)
            );
        }
        Err(Mismatch::new(reason).within(unknown))
    }

    /// All occurrences of a field, with their tags.
    fn encode_field(&mut self, field: &Field, json: &str, depth: usize) -> Encoded {
        let wire_type = field.encoding.wire_type();
        let mut out = Vec::new();
        if let Encoding::Map(id) = field.encoding {
            for (key, value) in text::object(json)? {
                let entry = self
                    .encode_map_entry(id, &key, value.get(), depth + 1)
                    .map_err(|error| error.within(&key))?;
                wire_type.write(field.number, &entry, &mut out);
            }
        } else if field.label == Label::Repeated {
            let mut packed = Vec::new();
            for (index, item) in text::array(json)?.iter().enumerate() {
                let item = self
                    .encode_value(field, item.get(), depth)
                    .map_err(|error| error.within(index))?;
                if wire_type == WireType::Delimited {
                    wire_type.write(field.number, &item, &mut out);
                } else {
                    packed.extend(item);
                }
            }
            if !packed.is_empty() {
                WireType::Delimited.write(field.number, &packed, &mut out);
            }
        } else {
            // Serializers omit a field that has its default value. Do the same, because equal
            // record keys must have equal bytes.
            let content = self.encode_value(field, json, depth)?;
            let is_default = if wire_type == WireType::Delimited {
                content.is_empty()
            } else {
                content.iter().all(|byte| *byte == 0)
            };
            if field.has_presence() || !is_default {
                wire_type.write(field.number, &content, &mut out);
            }
        }
        Ok(out)
    }

    fn encode_map_entry(&mut self, id: Id, key: &str, value: &str, depth: usize) -> Encoded {
        let [key_field, value_field] = self.model.messages[id].key_and_value()?;
        let mut out = Vec::new();
        let quoted = serde_json::Value::from(key).to_string();
        let key = if matches!(key_field.encoding, Encoding::Bytes { .. }) { &quoted } else { key };
        for (field, json) in [(key_field, key), (value_field, value)] {
            let content = self.encode_value(field, json, depth)?;
            field.encoding.wire_type().write(field.number, &content, &mut out);
        }
        Ok(out)
    }

    /// One value, without its tag and length.
    fn encode_value(&mut self, field: &Field, json: &str, depth: usize) -> Encoded {
        self.steps.add_for_reading(json)?;
        let mut out = Vec::new();
        match field.encoding {
            Encoding::Message(id) | Encoding::Map(id) => {
                out = self.encode_message(id, json, depth + 1)?
            }
            Encoding::Bytes { is_utf8: true } => out = text::string(json)?.into(),
            Encoding::Bytes { is_utf8: false } => out = text::bytes(json)?,
            Encoding::Float => out.extend(text::float::<f32>(json)?.to_le_bytes()),
            Encoding::Double => out.extend(text::float::<f64>(json)?.to_le_bytes()),
            Encoding::Varint => {
                encode_varint(self.parse_integer(field, json)?.cast_unsigned(), &mut out)
            }
            Encoding::ZigZag => put_zigzag(self.parse_integer(field, json)?, &mut out),
            Encoding::Fixed32 => out.extend(&self.parse_integer(field, json)?.to_le_bytes()[..4]),
            Encoding::Fixed64 => out.extend(self.parse_integer(field, json)?.to_le_bytes()),
        }
        Ok(out)
    }

    fn parse_integer(&self, field: &Field, json: &str) -> Result<i64, Mismatch> {
        match field.range {
            Range::Integer(IntegerType::Bool) => text::boolean(json).map(i64::from),
            Range::Integer(integer) => text::integer(json, integer),
            Range::Enum(id) if json.starts_with('"') => {
                let constants = &self.model.enums[id].constants;
                let Some(number) = constants.get(&text::string(json)?) else {
                    let names = list_names(constants.keys().map(String::as_str));
                    return Err(unexpected(json, format_args!("one of {names}")));
                };
                Ok(i64::from(*number))
            }
            Range::Enum(_) | Range::None => text::integer(json, IntegerType::I32),
        }
    }
}
