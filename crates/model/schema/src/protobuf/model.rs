//! The messages of a file and of its imports, reduced to what values and comparison need.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use prost_reflect::{
    Cardinality, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, FileDescriptor, Kind,
    MessageDescriptor, OneofDescriptor, Syntax, Value,
};
use prost_types::FieldDescriptorProto;

use super::encoding::{MAP_KEY, MAP_VALUE, WireType};
use crate::binary::Mismatch;
use crate::text::IntegerType;

/// An index into [`Model::messages`] or [`Model::enums`].
pub(super) type Id = usize;

pub(super) struct Model {
    pub(super) package: String,
    pub(super) messages: Vec<Message>,
    pub(super) enums: Vec<Enum>,
    /// The file's own top-level messages, in the order of their declaration.
    pub(super) top_level: Vec<Id>,
}

pub(super) struct Message {
    pub(super) full_name: String,
    /// The name without the package: `Outer.Inner`.
    pub(super) local_name: String,
    /// The fields, sorted by number.
    pub(super) fields: Vec<Field>,
    /// The extensions of the message, by field number.
    pub(super) extensions: BTreeMap<u32, Field>,
    /// The numbers of the required fields, sorted.
    pub(super) required: Vec<u32>,
    /// The nested messages, including map entries, in the order of their declaration.
    pub(super) nested: Vec<Id>,
    pub(super) is_map_entry: bool,
    pub(super) is_imported: bool,
}

pub(super) struct Enum {
    pub(super) constants: BTreeMap<String, i32>,
    pub(super) numbers: BTreeSet<i32>,
    /// Whether readers ignore the numbers that the enum does not declare, as they do in proto2.
    pub(super) is_closed: bool,
}

pub(super) struct Field {
    pub(super) number: u32,
    pub(super) name: String,
    pub(super) json_name: String,
    pub(super) label: Label,
    pub(super) encoding: Encoding,
    pub(super) range: Range,
    /// What a reader returns for a single scalar that is absent, in a form that does not depend on
    /// the type.
    pub(super) default: Option<String>,
    pub(super) type_name: String,
    pub(super) oneof: Option<String>,
}

/// The label as it is written in the text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Label {
    None,
    Optional,
    Required,
    Repeated,
}

/// Types with the same encoding can read the values that they have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    Varint,
    ZigZag,
    Fixed32,
    Fixed64,
    Float,
    Double,
    Bytes {
        is_utf8: bool,
    },
    Message(Id),
    /// A map, with the id of the message that represents one of its entries.
    Map(Id),
}

/// Which integers a type holds.
#[derive(Clone, Copy)]
pub(super) enum Range {
    Integer(IntegerType),
    Enum(Id),
    /// The type is not an integer.
    None,
}

/// The ids of messages and enums, by their full names.
type Ids<'a> = BTreeMap<&'a str, Id>;

impl Model {
    pub(super) fn new(file: &FileDescriptor) -> Self {
        let messages: Vec<_> = file.parent_pool().all_messages().collect();
        let enums: Vec<_> = file.parent_pool().all_enums().collect();
        let mut ids: Ids<'_> = messages.iter().map(MessageDescriptor::full_name).zip(0..).collect();
        ids.extend(enums.iter().map(EnumDescriptor::full_name).zip(0..));

        Self {
            package: file.package_name().to_owned(),
            messages: messages.iter().map(|message| Message::new(message, file, &ids)).collect(),
            enums: enums.iter().map(Enum::new).collect(),
            top_level: file.messages().map(|message| ids[message.full_name()]).collect(),
        }
    }
}

impl Message {
    /// `root_file` is the file of the schema, as opposed to its imports.
    fn new(message: &MessageDescriptor, root_file: &FileDescriptor, ids: &Ids<'_>) -> Self {
        let in_package = &message.full_name()[message.package_name().len()..];
        Self {
            full_name: message.full_name().to_owned(),
            local_name: in_package.trim_start_matches('.').to_owned(),
            fields: message.fields().map(|field| Field::member(&field, ids)).collect(),
            extensions: message
                .extensions()
                .map(|extension| (extension.number(), Field::extension(&extension, ids)))
                .collect(),
            required: message
                .fields()
                .filter(FieldDescriptor::is_required)
                .map(|field| field.number())
                .collect(),
            nested: message.child_messages().map(|child| ids[child.full_name()]).collect(),
            is_map_entry: message.is_map_entry(),
            is_imported: message.parent_file().name() != root_file.name(),
        }
    }

    pub(super) fn field(&self, number: u32) -> Option<&Field> {
        let index = self.fields.binary_search_by_key(&number, |field| field.number).ok()?;
        Some(&self.fields[index])
    }

    /// The fields of a map's entry.
    pub(super) fn key_and_value(&self) -> Result<&[Field; 2], Mismatch> {
        self.fields.as_array().ok_or_else(|| Mismatch::new("the map's entry must have two fields"))
    }

    pub(super) fn field_or_extension(&self, number: u32) -> Option<&Field> {
        self.field(number).or_else(|| self.extensions.get(&number))
    }

    pub(super) fn fields_and_extensions(&self) -> impl Iterator<Item = &Field> {
        self.fields.iter().chain(self.extensions.values())
    }
}

impl Encoding {
    pub(super) fn wire_type(self) -> WireType {
        match self {
            Self::Varint | Self::ZigZag => WireType::Varint,
            Self::Fixed32 | Self::Float => WireType::Bits32,
            Self::Fixed64 | Self::Double => WireType::Bits64,
            Self::Bytes { .. } | Self::Message(_) | Self::Map(_) => WireType::Delimited,
        }
    }
}

impl Enum {
    fn new(declared: &EnumDescriptor) -> Self {
        Self {
            constants: declared.values().map(|it| (it.name().to_owned(), it.number())).collect(),
            numbers: declared.values().map(|it| it.number()).collect(),
            is_closed: declared.parent_file().syntax() == Syntax::Proto2,
        }
    }
}

impl Field {
    /// Whether readers distinguish an absent field from one that is zero or empty.
    pub(super) fn has_presence(&self) -> bool {
        match self.label {
            Label::Optional | Label::Required => true,
            Label::Repeated => false,
            Label::None => self.oneof.is_some() || matches!(self.encoding, Encoding::Message(_)),
        }
    }

    fn member(field: &FieldDescriptor, ids: &Ids<'_>) -> Self {
        let proto = field.field_descriptor_proto();
        let label = Label::of(proto, field.cardinality(), field.parent_file().syntax());
        let mut member = Self::new(proto, &field.kind(), label, &field.default_value(), ids);

        member.oneof = declared_oneof(field).map(|oneof| oneof.name().to_owned());
        if let (Some(map), Encoding::Message(entry)) = (map_type(field), member.encoding) {
            member.label = Label::None;
            member.encoding = Encoding::Map(entry);
            member.type_name = map;
        }
        member
    }

    fn extension(field: &ExtensionDescriptor, ids: &Ids<'_>) -> Self {
        let proto = field.field_descriptor_proto();
        let label = Label::of(proto, field.cardinality(), field.parent_file().syntax());
        Self::new(proto, &field.kind(), label, &field.default_value(), ids)
    }

    fn new(
        proto: &FieldDescriptorProto,
        kind: &Kind,
        label: Label,
        default: &Value,
        ids: &Ids<'_>,
    ) -> Self {
        let (encoding, range) = match kind {
            Kind::Int32 => (Encoding::Varint, Range::Integer(IntegerType::I32)),
            Kind::Int64 => (Encoding::Varint, Range::Integer(IntegerType::I64)),
            Kind::Uint32 => (Encoding::Varint, Range::Integer(IntegerType::U32)),
            Kind::Uint64 => (Encoding::Varint, Range::Integer(IntegerType::U64)),
            Kind::Bool => (Encoding::Varint, Range::Integer(IntegerType::Bool)),
            Kind::Enum(it) => (Encoding::Varint, Range::Enum(ids[it.full_name()])),
            Kind::Sint32 => (Encoding::ZigZag, Range::Integer(IntegerType::I32)),
            Kind::Sint64 => (Encoding::ZigZag, Range::Integer(IntegerType::I64)),
            Kind::Fixed32 => (Encoding::Fixed32, Range::Integer(IntegerType::U32)),
            Kind::Sfixed32 => (Encoding::Fixed32, Range::Integer(IntegerType::I32)),
            Kind::Fixed64 => (Encoding::Fixed64, Range::Integer(IntegerType::U64)),
            Kind::Sfixed64 => (Encoding::Fixed64, Range::Integer(IntegerType::I64)),
            Kind::Float => (Encoding::Float, Range::None),
            Kind::Double => (Encoding::Double, Range::None),
            Kind::String => (Encoding::Bytes { is_utf8: true }, Range::None),
            Kind::Bytes => (Encoding::Bytes { is_utf8: false }, Range::None),
            Kind::Message(it) => (Encoding::Message(ids[it.full_name()]), Range::None),
        };

        Self {
            number: proto.number().cast_unsigned(),
            name: proto.name().to_owned(),
            json_name: proto.json_name().to_owned(),
            label,
            encoding,
            range,
            default: scalar_text(default),
            type_name: type_name(proto),
            oneof: None,
        }
    }
}

fn scalar_text(value: &Value) -> Option<String> {
    Some(match value {
        Value::Bool(it) => u8::from(*it).to_string(),
        Value::I32(it) | Value::EnumNumber(it) => it.to_string(),
        Value::I64(it) => it.to_string(),
        Value::U32(it) => it.to_string(),
        Value::U64(it) => it.to_string(),
        Value::F32(it) => it.to_string(),
        Value::F64(it) => it.to_string(),
        Value::String(it) => format!("\"{}\"", it.as_bytes().escape_ascii()),
        Value::Bytes(it) => format!("\"{}\"", it.escape_ascii()),
        Value::Message(_) | Value::List(_) | Value::Map(_) => return None,
    })
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{} {} = {}", self.label.prefix(), self.type_name, self.name, self.number)
    }
}

impl Label {
    pub(super) fn of(
        field: &FieldDescriptorProto,
        cardinality: Cardinality,
        syntax: Syntax,
    ) -> Self {
        let is_explicit =
            field.proto3_optional() || (syntax == Syntax::Proto2 && field.oneof_index.is_none());
        match cardinality {
            Cardinality::Repeated => Self::Repeated,
            Cardinality::Required => Self::Required,
            Cardinality::Optional if is_explicit => Self::Optional,
            Cardinality::Optional => Self::None,
        }
    }

    pub(super) fn prefix(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Optional => "optional ",
            Self::Required => "required ",
            Self::Repeated => "repeated ",
        }
    }
}

/// The oneof of a field as it is written in the text. The oneof that a compiler adds around an
/// `optional` field does not count, because it excludes no other field.
pub(super) fn declared_oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    if field.field_descriptor_proto().proto3_optional() { None } else { field.containing_oneof() }
}

/// The type of a linked field as it is written in the text: `int32` or `.court.Case`.
pub(super) fn type_name(field: &FieldDescriptorProto) -> String {
    match field.type_name() {
        "" => field.r#type().as_str_name().trim_start_matches("TYPE_").to_ascii_lowercase(),
        name => name.to_owned(),
    }
}

/// `map<string, int32>`, if the field is a map.
pub(super) fn map_type(field: &FieldDescriptor) -> Option<String> {
    let kind = field.kind();
    if !field.is_map() {
        return None;
    }
    let entry = kind.as_message()?;
    let type_of = |number| Some(type_name(entry.get_field(number)?.field_descriptor_proto()));
    Some(format!("map<{}, {}>", type_of(MAP_KEY)?, type_of(MAP_VALUE)?))
}
