//! Encodes JSON as message indexes and a message.

use std::collections::BTreeMap;

use prost::encoding::encode_varint;

use super::encoding::WireType;
use super::model::{Encoding, Field, Id, Label, Message, Model, Range};
use super::well_known::{self, TYPE_MEMBER};
use crate::binary::{Mismatch, put_zigzag};
use crate::limits::VALUE_DEPTH_MAX;
use crate::text::{self, Steps, listed, unexpected};

type Encoded = Result<Vec<u8>, Mismatch>;

pub(super) fn value(model: &Model, json: &str) -> Encoded {
    let (id, indexes) = match text::object(json)?.get(TYPE_MEMBER).map(|it| it.get()) {
        Some(name) => find(model, &model.top_level, name.trim_matches('"')).ok_or_else(|| {
            unexpected(name, format_args!("one of {}", messages(model))).within(TYPE_MEMBER)
        })?,
        None => {
            let first = model.top_level.first();
            (*first.ok_or_else(|| Mismatch::new("the schema has no message"))?, vec![0])
        }
    };

    let mut out = Vec::new();
    if indexes != [0] {
        put_zigzag(indexes.len() as i64, &mut out);
    }
    for index in indexes {
        put_zigzag(index, &mut out);
    }
    out.extend(Writer { model, steps: Steps::default() }.message(id, json, 0)?);
    Ok(out)
}

/// The message with this full name, and its indexes.
fn find(model: &Model, among: &[Id], name: &str) -> Option<(Id, Vec<i64>)> {
    among.iter().zip(0..).find_map(|(id, index)| {
        let message = &model.messages[*id];
        if message.full_name == name && !message.is_map_entry {
            return Some((*id, vec![index]));
        }
        find(model, &message.nested, name).map(|(id, rest)| (id, [vec![index], rest].concat()))
    })
}

fn messages(model: &Model) -> String {
    listed(model.top_level.iter().map(|id| model.messages[*id].full_name.as_str()))
}

struct Writer<'a> {
    model: &'a Model,
    steps: Steps,
}

impl Writer<'_> {
    fn message(&mut self, id: Id, json: &str, depth: usize) -> Encoded {
        if depth >= VALUE_DEPTH_MAX {
            return Err(Mismatch::too_deep());
        }

        let message = &self.model.messages[id];
        if !json.starts_with('{')
            && let Some(time) = well_known::parse_time(message, json.trim_matches('"'))
        {
            return time.map_err(|expected| unexpected(json, expected));
        }

        let (number, content) = match json.as_bytes() {
            b"null" => (1, "0"),
            [b'"', ..] => (3, json),
            b"true" | b"false" => (4, json),
            [b'{', ..] => (5, json),
            [b'[', ..] => (6, json),
            _ => (2, json),
        };
        match (well_known::only_field(message), message.field(number)) {
            (Some(field), _) => self.field(field, json, depth),
            (_, Some(field)) if well_known::is_value(message) => self.field(field, content, depth),
            _ => self.members(message, json, depth),
        }
    }

    fn members(&mut self, message: &Message, json: &str, depth: usize) -> Encoded {
        self.steps.add(message.fields.len())?;
        let mut members = text::object(json)?;
        let mut oneofs = BTreeMap::new();
        let mut out = Vec::new();
        let is_assumed = depth == 0 && members.remove(TYPE_MEMBER).is_none();

        // The JSON name of one field can be the name of another.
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

            let encoded = match field.oneof.as_ref().and_then(|it| oneofs.insert(it, &field.name)) {
                Some(other) => {
                    Err(Mismatch::new(format!("{other} is in the same oneof: remove one")))
                }
                None => self.field(field, given.get(), depth),
            };
            out.extend(encoded.map_err(|error| error.within(&field.name))?);
        }

        let Some(unknown) = members.keys().next() else { return Ok(out) };
        let fields = listed(message.fields.iter().map(|it| it.name.as_str()));
        let mut reason = format!("{} has no such field, only [{fields}]", message.full_name);
        if is_assumed && self.model.top_level.len() > 1 {
            reason += &format!(
                "; \"{TYPE_MEMBER}\" selects one of the messages {}",
                messages(self.model)
            );
        }
        Err(Mismatch::new(reason).within(unknown))
    }

    /// All occurrences of a field, with their tags.
    fn field(&mut self, field: &Field, json: &str, depth: usize) -> Encoded {
        let wire_type = field.encoding.wire_type();
        let mut out = Vec::new();
        if let Encoding::Map(id) = field.encoding {
            for (key, value) in text::object(json)? {
                let entry = self.entry(id, &key, value.get(), depth + 1);
                let entry = entry.map_err(|error| error.within(&key))?;
                wire_type.write(field.number, &entry, &mut out);
            }
        } else if field.label == Label::Repeated {
            let mut packed = Vec::new();
            for (index, item) in text::array(json)?.iter().enumerate() {
                let item =
                    self.single(field, item.get(), depth).map_err(|error| error.within(index))?;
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
            // Serializers omit a default, and equal keys must have equal bytes.
            let content = self.single(field, json, depth)?;
            let is_default = content.iter().all(|it| *it == 0 && wire_type != WireType::Delimited);
            if field.has_presence() || !is_default {
                wire_type.write(field.number, &content, &mut out);
            }
        }
        Ok(out)
    }

    fn entry(&mut self, id: Id, key: &str, value: &str, depth: usize) -> Encoded {
        let fields = self.model.messages[id].key_and_value()?;
        let mut out = Vec::new();
        let quoted = serde_json::Value::from(key).to_string();
        let key = if matches!(fields[0].encoding, Encoding::Bytes { .. }) { &quoted } else { key };
        for (field, json) in fields.iter().zip([key, value]) {
            let content = self.single(field, json, depth)?;
            field.encoding.wire_type().write(field.number, &content, &mut out);
        }
        Ok(out)
    }

    /// One value, without its tag and length.
    fn single(&mut self, field: &Field, json: &str, depth: usize) -> Encoded {
        self.steps.read(json)?;
        let mut out = Vec::new();
        match field.encoding {
            Encoding::Message(id) | Encoding::Map(id) => out = self.message(id, json, depth + 1)?,
            Encoding::Bytes { is_utf8: true } => out = text::string(json)?.into(),
            Encoding::Bytes { is_utf8: false } => out = text::bytes(json)?,
            Encoding::Float => out.extend(text::float::<f32>(json)?.to_le_bytes()),
            Encoding::Double => out.extend(text::float::<f64>(json)?.to_le_bytes()),
            Encoding::Varint => encode_varint(self.integer(field, json)?.cast_unsigned(), &mut out),
            Encoding::ZigZag => put_zigzag(self.integer(field, json)?, &mut out),
            Encoding::Fixed32 => out.extend(&self.integer(field, json)?.to_le_bytes()[..4]),
            Encoding::Fixed64 => out.extend(self.integer(field, json)?.to_le_bytes()),
        }
        Ok(out)
    }

    fn integer(&self, field: &Field, json: &str) -> Result<i64, Mismatch> {
        match field.range {
            Range::Integer { bits: 1, .. } => text::boolean(json).map(i64::from),
            Range::Integer { is_signed, bits } => text::integer(json, is_signed, bits),
            Range::Enum(id) if json.starts_with('"') => {
                let constants = &self.model.enums[id].constants;
                constants.get(&text::string(json)?).map(|it| i64::from(*it)).ok_or_else(|| {
                    unexpected(
                        json,
                        format_args!("one of {}", listed(constants.keys().map(String::as_str))),
                    )
                })
            }
            Range::Enum(_) | Range::None => text::integer(json, true, 31),
        }
    }
}
