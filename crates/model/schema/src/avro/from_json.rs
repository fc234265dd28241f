//! Encodes JSON in Avro's binary encoding.

use super::logical::{parse_decimal, parse_time, print_time};
use super::types::{DisplayType, Id, Logical, Record, Type};
use super::union;
use crate::binary::{Mismatch, put_zigzag};
use crate::limits::{ENCODED_BYTES_MAX, VALUE_DEPTH_MAX};
use crate::text::{self, IntegerType, Steps, list_names, unexpected};

/// The steps that a failed attempt to write a branch of a union counts as.
const STEPS_PER_FAILED_BRANCH: usize = 100;

pub(super) fn value(types: &[Type], root: Id, json: &str) -> Result<Vec<u8>, Mismatch> {
    let mut writer = Writer { types, out: Vec::new(), steps: Steps::default(), is_default: false };
    // For the schema "bytes", Confluent's serializers write the bytes without a length.
    if let Type::Bytes(logical) = types[root] {
        return writer.parse_bytes(logical, None, json);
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
        self.steps.add_for_reading(json)?;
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
                    unexpected(
                        json,
                        format_args!("{}, such as \"{example}\"", DisplayType(types, id)),
                    )
                })?;
                put_zigzag(number, &mut self.out);
            }
            Type::Int(_) => put_zigzag(text::integer(json, IntegerType::I32)?, &mut self.out),
            Type::Long(_) => put_zigzag(text::integer(json, IntegerType::I64)?, &mut self.out),
            Type::Float => self.out.extend(text::float::<f32>(json)?.to_le_bytes()),
            Type::Double => self.out.extend(text::float::<f64>(json)?.to_le_bytes()),
            Type::Fixed(fixed) => {
                let bytes = self.parse_bytes(fixed.logical, Some(fixed.size), json)?;
                if bytes.len() as u64 != fixed.size {
                    return Err(unexpected(json, format_args!("{} bytes", fixed.size)));
                }
                self.out.extend(bytes);
            }
            Type::Bytes(logical) => self.write_delimited(&self.parse_bytes(*logical, None, json)?),
            Type::String(_) => self.write_delimited(text::string(json)?.as_bytes()),
            Type::Enum(enumeration) => self.write_symbol(&enumeration.ordered_symbols, json)?,
            Type::Union(branches) => self.write_union(branches, json, depth)?,
            Type::Record(_) | Type::Array(_) | Type::Map(_) if depth == VALUE_DEPTH_MAX => {
                return Err(Mismatch::too_deep());
            }
            Type::Record(record) => self.write_record(record, json, depth + 1)?,
            Type::Array(items) => {
                self.write_block(text::array(json)?.iter().enumerate(), |writer, (index, item)| {
                    writer.write(*items, item.get(), depth + 1).map_err(|error| error.within(index))
                })?
            }
            Type::Map(values) => {
                self.write_block(text::object(json)?.iter(), |writer, (key, item)| {
                    writer.write_delimited(key.as_bytes());
                    writer.write(*values, item.get(), depth + 1).map_err(|error| error.within(key))
                })?
            }
        }
        Ok(())
    }

    fn write_symbol(&mut self, symbols: &[String], json: &str) -> Result<(), Mismatch> {
        self.steps.add(symbols.len())?;
        if let Ok(given) = text::string(json)
            && let Some(index) = symbols.iter().position(|symbol| *symbol == given)
        {
            self.write_count(index);
            return Ok(());
        }

        let names = list_names(symbols.iter().map(String::as_str));
        Err(unexpected(json, format_args!("one of {names}")))
    }

    fn write_record(&mut self, record: &Record, json: &str, depth: usize) -> Result<(), Mismatch> {
        self.steps.add(record.fields.len())?;
        let mut members = text::object(json)?;
        let given = Vec::from_iter(record.fields.iter().map(|field| members.remove(&field.name)));
        if !self.is_default
            && let Some(unknown) = members.keys().next()
        {
            let fields = list_names(record.fields.iter().map(|it| it.name.as_str()));
            let reason = format!("{} has no such field, only [{fields}]", record.name.full);
            return Err(Mismatch::new(reason).within(unknown));
        }

        for (field, given) in record.fields.iter().zip(given) {
            let result = match (given, &field.default) {
                (Some(given), _) => self.write(field.id, given.get(), depth),
                (None, Some(default)) => {
                    let was_default = std::mem::replace(&mut self.is_default, true);
                    let result = self.write(field.id, &default.to_string(), depth);
                    self.is_default = was_default;
                    result
                }
                (None, None) => Err(Mismatch::new("the field is missing, and has no default")),
            };
            result.map_err(|error| error.within(&field.name))?;
        }
        Ok(())
    }

    fn write_union(&mut self, branches: &[Id], json: &str, depth: usize) -> Result<(), Mismatch> {
        self.steps.add(branches.len())?;

        let types = self.types;
        let start = self.out.len();
        let mut first_error = None;
        for (index, json) in self.candidate_branches(branches, json) {
            self.out.truncate(start);
            self.write_count(index);
            let Err(error) = self.write(branches[index], json, depth) else { return Ok(()) };
            self.steps.add(STEPS_PER_FAILED_BRANCH)?;
            first_error.get_or_insert(error);
        }

        Err(first_error.unwrap_or_else(|| {
            let labels = list_names(branches.iter().map(|id| union::label(&types[*id])));
            unexpected(
                json,
                format_args!("{{\"BRANCH\": value}} with one of the branches {labels}"),
            )
        }))
    }

    /// The indexes of the branches to try, in order, each with the JSON of its value.
    fn candidate_branches<'j>(&self, branches: &[Id], json: &'j str) -> Vec<(usize, &'j str)> {
        if !self.is_default && json.starts_with(['{', '[']) {
            if let Some(named_branch) = union::by_name(self.types, branches, json) {
                return vec![named_branch];
            }
            return match union::by_kind(self.types, branches, json) {
                Some(index) => vec![(index, json)],
                None => Vec::new(),
            };
        }

        let mut candidates = Vec::from_iter((0..branches.len()).map(|index| (index, json)));
        if !self.is_default {
            // Only the first error is reported, so try the most plausible branch first.
            candidates.sort_by_key(|(index, _)| {
                let branch = &self.types[branches[*index]];
                let has_other_kind = !union::has_kind(branch, json);
                let is_null = *branch == Type::Null;
                (has_other_kind, is_null)
            });
        }
        candidates
    }

    fn write_block<T>(
        &mut self,
        items: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T) -> Result<(), Mismatch>,
    ) -> Result<(), Mismatch> {
        if items.len() > 0 {
            self.write_count(items.len());
        }
        for item in items {
            write(self, item)?;
        }
        // An empty block ends the array or the map.
        self.write_count(0);
        Ok(())
    }

    fn parse_bytes(
        &self,
        logical: Option<Logical>,
        fixed_size: Option<u64>,
        json: &str,
    ) -> Result<Vec<u8>, Mismatch> {
        if self.is_default {
            let bytes: Result<_, _> = text::string(json)?.chars().map(u8::try_from).collect();
            return bytes.map_err(|_| unexpected(json, "a default with one character per byte"));
        }
        let Some(Logical::Decimal { precision, scale }) = logical else { return text::bytes(json) };
        parse_decimal(json, precision, scale, fixed_size.unwrap_or(0))
    }

    fn write_delimited(&mut self, bytes: &[u8]) {
        self.write_count(bytes.len());
        self.out.extend(bytes);
    }

    fn write_count(&mut self, count: usize) {
        put_zigzag(count as i64, &mut self.out);
    }
}
