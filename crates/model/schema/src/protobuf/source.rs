//! One file before its imports and names are resolved, from either form.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use prost_reflect::{FileDescriptor, ReflectMessage};
use prost_types::FileDescriptorProto;

use super::encoding::tag;
use super::scan::{Scanner, TOO_DEEP, neither_form, not_a_descriptor, token_length};
use crate::binary::Input;
use crate::error::{InvalidSchema, quote};

/// The fields of a `FileDescriptorProto` that are not part of [`Source::body`]: the name, the three
/// lists of imports, the source positions and the syntax.
const HEADER_FIELDS: [u32; 6] = [1, 3, 10, 11, 9, 12];

/// The name that Confluent's registry gives to a file without one.
const DEFAULT_NAME: &str = "default";

/// The imported paths, each with whether it is public. A weak import counts as an ordinary one.
pub(super) type Imports = BTreeMap<String, bool>;

pub(super) struct Source {
    /// It lacks the custom options of a descriptor, because decoding drops unknown fields.
    pub(super) proto: FileDescriptorProto,
    pub(super) imports: Imports,
    pub(super) is_descriptor: bool,
    /// The encoded declarations, with all options.
    body: Vec<u8>,
}

impl Source {
    pub(super) fn read(text: &str, scanner: &mut Scanner) -> Result<Self, InvalidSchema> {
        let trimmed = text.trim();
        if trimmed.is_empty() {
            return Err(InvalidSchema::malformed("the schema is empty"));
        }

        // Every declaration in a text has punctuation that base64 lacks.
        if !trimmed.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte)) {
            scanner.text(text)?;
            return Self::from_proto(parse_text(&with_full_ranges(text))?);
        }

        let encoded = BASE64_STANDARD.decode(trimmed).map_err(neither_form)?;
        let (header, body) = split(&encoded)?;
        let encoded = [header.as_slice(), body.as_slice()].concat();
        scanner.descriptor(&encoded, &FileDescriptorProto::default().descriptor(), 0)?;
        let proto = FileDescriptorProto::decode(encoded.as_slice()).map_err(neither_form)?;
        Ok(Self { imports: imports(&proto)?, proto, is_descriptor: true, body })
    }

    pub(super) fn from_proto(proto: FileDescriptorProto) -> Result<Self, InvalidSchema> {
        let (_, body) = split(&proto.encode_to_vec())?;
        Ok(Self { imports: imports(&proto)?, proto, is_descriptor: false, body })
    }

    /// The encoded file for a descriptor pool, with another name and other imports.
    pub(super) fn encode_as(&self, name: &str, imports: &BTreeSet<String>) -> Vec<u8> {
        let mut encoded = self.header(name, imports.iter().cloned().collect()).encode_to_vec();
        encoded.extend(&self.body);
        encoded
    }

    /// The encoded file for clients: the declarations of `linked`, with the original imports.
    pub(super) fn descriptor(&self, linked: &FileDescriptor) -> Result<Vec<u8>, InvalidSchema> {
        let name = self.proto.name.as_deref().unwrap_or(DEFAULT_NAME);
        let mut header = self.header(name, self.proto.dependency.clone());
        header.public_dependency.clone_from(&self.proto.public_dependency);
        Ok([header.encode_to_vec(), split(&linked.encode_to_vec())?.1].concat())
    }

    /// The line and the column of the element at `path`, if the source is a text.
    pub(super) fn position(&self, path: &[i32]) -> Option<(i32, i32)> {
        let locations = &self.proto.source_code_info.as_ref()?.location;
        let span = &locations.iter().find(|location| location.path == path)?.span;
        Some((span.first()? + 1, span.get(1)? + 1))
    }

    fn header(&self, name: &str, dependency: Vec<String>) -> FileDescriptorProto {
        let syntax = self.proto.syntax.clone().filter(|syntax| syntax == "proto3");
        FileDescriptorProto {
            name: Some(name.to_owned()),
            dependency,
            syntax,
            ..Default::default()
        }
    }
}

/// Writes `extensions 5 [` as `extensions 5 to 5 [`, because the parser takes options only after a range.
fn with_full_ranges(text: &str) -> String {
    let mut full = String::new();
    let mut copied = 0;
    let mut at = 0;
    let mut previous = ["", ""];
    while at < text.len() {
        let end = at + token_length(&text.as_bytes()[at..]);
        if !matches!(text.as_bytes()[at], b'/' | b'#' | 0..=b' ') {
            // A token may be a part of a character, which the parser refuses.
            let token = text.get(at..end).unwrap_or_default();
            if let (["extensions", number], "[") = (previous, token)
                && number.starts_with(|first: char| first.is_ascii_digit())
            {
                full.extend([&text[copied..at], " to ", number]);
                copied = at;
            }
            previous = [previous[1], token];
        }
        at = end;
    }
    full + &text[copied..]
}

/// Checks the syntax only.
pub(super) fn parse_text(text: &str) -> Result<FileDescriptorProto, InvalidSchema> {
    let file = protox::file::File::from_source(DEFAULT_NAME, text).map_err(|error| {
        // Only the debug form has the position: `default:3:14: expected …`.
        let message = format!("{error:?}");
        match message.strip_prefix(DEFAULT_NAME).and_then(|rest| rest.strip_prefix(':')) {
            Some(rest) if rest.ends_with("recursion limit for nested messages") => TOO_DEEP,
            Some(rest) if rest.ends_with("but found 'edition'") && rest.contains("'import'") => {
                InvalidSchema::malformed(
                    "editions are not supported; use the syntax proto2 or proto3",
                )
            }
            Some(rest) => InvalidSchema::malformed(format_args!("line {rest}")),
            None => InvalidSchema::malformed(message),
        }
    })?;
    Ok(file.into())
}

/// Splits an encoded file into its header, without the source positions, and its body.
fn split(encoded: &[u8]) -> Result<(Vec<u8>, Vec<u8>), InvalidSchema> {
    const SOURCE_POSITIONS: u32 = 9;
    let mut header = Vec::new();
    let mut body = Vec::new();
    let mut input = Input(encoded);
    while !input.0.is_empty() {
        let before = input.0;
        let (number, wire_type) = tag(&mut input).map_err(not_a_descriptor)?;
        wire_type.read(&mut input).map_err(not_a_descriptor)?;
        let part = if HEADER_FIELDS.contains(&number) { &mut header } else { &mut body };
        if number != SOURCE_POSITIONS {
            part.extend_from_slice(&before[..before.len() - input.0.len()]);
        }
    }
    Ok((header, body))
}

fn imports(proto: &FileDescriptorProto) -> Result<Imports, InvalidSchema> {
    let mut imports = Imports::new();
    for path in &proto.dependency {
        if imports.insert(path.clone(), false).is_some() {
            let path = quote(path);
            return Err(InvalidSchema::malformed(format_args!("\"{path}\" is imported twice")));
        }
    }

    for index in proto.public_dependency.iter().collect::<BTreeSet<_>>() {
        let path = usize::try_from(*index).ok().and_then(|index| proto.dependency.get(index));
        let path = path.ok_or_else(|| neither_form("a public import is out of range"))?;
        imports.insert(path.clone(), true);
    }
    Ok(imports)
}
