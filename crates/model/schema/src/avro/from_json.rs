//! Encodes JSON in Avro's binary encoding.

use super::logical::{parse_decimal, parse_time, print_time};
use super::types::{Id, Logical, Record, Shown, Type};
use super::union;
use crate::binary::{Mismatch, put_zigzag};
use crate::limits::{ENCODED_BYTES_MAX, VALUE_DEPTH_MAX};
use crate::text::{self, Steps, listed, unexpected};

pub(super) fn value(types: &[Type], root: Id, json: &str) -> Result<Vec<u8>, Mismatch> {
    let mut writer = Writer { types, out: Vec::new(), steps: Steps::default(), is_default: false };
    if let Type::Bytes(logical) = types[root] {
        return writer.bytes(logical, 0, json);
    }
    writer.write(root, json, 0)?;
    Ok(writer.out)
}

struct Writer<'a> {
    types: &'a [Type],
    out: Vec<u8>,
    steps: Steps,
    /// Whether the JSON is part of a field's default, which has its own forms of bytes and unions.
    is_default: bool,
}

impl Writer<'_> {
    fn write(&mut self, id: Id, json: &str, depth: usize) -> Result<(), Mismatch> {
        self.steps.read(json)?;
        if self.out.len() > ENCODED_BYTES_MAX {
            return Err(Mismatch::new(format!(
                "the encoded value has more than {ENCODED_BYTES_MAX} bytes: split it into several records"
            )));
        }

        let types = self.types;
        match &types[id] {
            Type::Null if json == "null" => {}
            Type::Null => return Err(unexpected(json, "null")),
            Type::Boolean => self.out.push(text::boolean(json)?.into()),
            Type::Int(Some(logical)) | Type::Long(Some(logical)) if json.starts_with('"') => {
                let number = parse_time(*logical, json).ok_or_else(|| {
                    let example = print_time(*logical, 1).unwrap_or_default();
                    unexpected(json, format_args!("{}, such as \"{example}\"", Shown(types, id)))
                })?;
                put_zigzag(number, &mut self.out);
            }
            Type::Int(_) => put_zigzag(text::integer(json, true, 31)?, &mut self.out),
            Type::Long(_) => put_zigzag(text::integer(json, true, 63)?, &mut self.out),
            Type::Float => self.out.extend(text::float::<f32>(json)?.to_le_bytes()),
            Type::Double => self.out.extend(text::float::<f64>(json)?.to_le_bytes()),
            Type::Fixed(fixed) => match self.bytes(fixed.logical, fixed.size, json)? {
                bytes if bytes.len() as u64 == fixed.size => self.out.extend(bytes),
                _ => return Err(unexpected(json, format_args!("{} bytes", fixed.size))),
            },
            Type::Bytes(logical) => self.delimited(&self.bytes(*logical, 0, json)?),
            Type::String(_) => self.delimited(text::string(json)?.as_bytes()),
            Type::Enum(it) => {
                self.steps.add(it.ordered.len())?;
                let symbol = text::string(json).ok();
                let symbols = it.ordered.iter().map(String::as_str);
                let index = symbols.clone().position(|it| Some(it) == symbol.as_deref());
                let index = index
                    .ok_or_else(|| unexpected(json, format_args!("one of {}", listed(symbols))))?;
                self.count(index);
            }
            Type::Union(branches) => self.union(branches, json, depth)?,
            Type::Record(_) | Type::Array(_) | Type::Map(_) if depth == VALUE_DEPTH_MAX => {
                return Err(Mismatch::too_deep());
            }
            Type::Record(record) => self.record(record, json, depth + 1)?,
            Type::Array(items) => {
                self.block(text::array(json)?.iter().enumerate(), |writer, (index, it)| {
                    writer.write(*items, it.get(), depth + 1).map_err(|error| error.within(index))
                })?
            }
            Type::Map(values) => self.block(text::object(json)?.iter(), |writer, (key, it)| {
                writer.delimited(key.as_bytes());
                writer.write(*values, it.get(), depth + 1).map_err(|error| error.within(key))
            })?,
        }
        Ok(())
    }

    fn record(&mut self, record: &Record, json: &str, depth: usize) -> Result<(), Mismatch> {
        self.steps.add(record.fields.len())?;
        let mut members = text::object(json)?;
        let given = Vec::from_iter(record.fields.iter().map(|field| members.remove(&field.name)));
        if !self.is_default
            && let Some(unknown) = members.keys().next()
        {
            let fields = listed(record.fields.iter().map(|it| it.name.as_str()));
            let reason = format!("{} has no such field, only [{fields}]", record.name.full);
            return Err(Mismatch::new(reason).within(unknown));
        }

        for (field, given) in record.fields.iter().zip(given) {
            let written = match (given, &field.default) {
                (Some(given), _) => self.write(field.id, given.get(), depth),
                (None, Some(default)) => {
                    let outer = std::mem::replace(&mut self.is_default, true);
                    let written = self.write(field.id, &default.to_string(), depth);
                    self.is_default = outer;
                    written
                }
                (None, None) => Err(Mismatch::new("the field is missing, and has no default")),
            };
            written.map_err(|error| error.within(&field.name))?;
        }
        Ok(())
    }

    fn union(&mut self, branches: &[Id], json: &str, depth: usize) -> Result<(), Mismatch> {
        self.steps.add(branches.len())?;

        let types = self.types;
        let start = self.out.len();
        let mut candidates = Vec::from_iter((0..branches.len()).map(|index| (index, json)));
        if !self.is_default && json.starts_with(['{', '[']) {
            let by_kind = || Some((union::by_kind(types, branches, json)?, json));
            candidates = Vec::from_iter(union::by_name(types, branches, json).or_else(by_kind));
        } else if !self.is_default {
            candidates.sort_by_key(|(index, _)| {
                let branch = &types[branches[*index]];
                (!union::has_kind(branch, json), *branch == Type::Null)
            });
        }

        let mut first_error = None;
        for (index, json) in candidates {
            self.out.truncate(start);
            self.count(index);
            let Err(error) = self.write(branches[index], json, depth) else { return Ok(()) };
            self.steps.add(100)?;
            first_error.get_or_insert(error);
        }

        Err(first_error.unwrap_or_else(|| {
            let labels = listed(branches.iter().map(|id| union::label(&types[*id])));
            unexpected(
                json,
                format_args!("{{\"BRANCH\": value}} with one of the branches {labels}"),
            )
        }))
    }

    fn block<T>(
        &mut self,
        items: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T) -> Result<(), Mismatch>,
    ) -> Result<(), Mismatch> {
        if items.len() > 0 {
            self.count(items.len());
        }
        for item in items {
            write(self, item)?;
        }
        self.count(0);
        Ok(())
    }

    fn bytes(&self, logical: Option<Logical>, size: u64, json: &str) -> Result<Vec<u8>, Mismatch> {
        if self.is_default {
            let bytes: Result<_, _> = text::string(json)?.chars().map(u8::try_from).collect();
            return bytes.map_err(|_| unexpected(json, "a default with one character per byte"));
        }
        let Some(Logical::Decimal { precision, scale }) = logical else { return text::bytes(json) };
        parse_decimal(json, precision, scale, size)
    }

    fn delimited(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.out.extend(bytes);
    }

    fn count(&mut self, count: usize) {
        put_zigzag(count as i64, &mut self.out);
    }
}
