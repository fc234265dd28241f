//! One file before its imports and names are resolved, from either form.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use prost_reflect::{FileDescriptor, ReflectMessage};
use prost_types::FileDescriptorProto;

use super::encoding::read_tag;
use super::scan::{Scanner, TOO_DEEP, neither_form, not_a_descriptor, token_length};
use crate::binary::Input;
use crate::error::{InvalidSchema, quote};

// The numbers of fields of a `FileDescriptorProto`.
const NAME: u32 = 1;
const DEPENDENCY: u32 = 3;
const SOURCE_CODE_INFO: u32 = 9;
const PUBLIC_DEPENDENCY: u32 = 10;
const WEAK_DEPENDENCY: u32 = 11;
const SYNTAX: u32 = 12;

/// The name that Confluent's registry gives to a file without one.
const DEFAULT_NAME: &str = "default";

/// The imported paths.
pub(super) type Imports = BTreeMap<String, Visibility>;

/// Whether a file passes an import on to the files that import it. A weak import is private.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Visibility {
    Private,
    Public,
}

/// An encoded file without its source positions.
struct EncodedParts {
    /// The name, the imports and the syntax.
    header: Vec<u8>,
    /// All other fields.
    body: Vec<u8>,
}

pub(super) struct Source {
    /// The decoded file. If it came from a descriptor, it lacks the custom options, because
    /// decoding drops unknown fields.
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

        // The input is either `.proto` text or a descriptor in base64. Every declaration in a text
        // has punctuation that base64 lacks.
        if !trimmed.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte)) {
            scanner.scan_text(text)?;
            return Self::from_proto(parse_text(&with_full_ranges(text))?);
        }

        let encoded = BASE64_STANDARD.decode(trimmed).map_err(neither_form)?;
        let EncodedParts { header, body } = split(&encoded)?;
        let encoded = [header.as_slice(), body.as_slice()].concat();
        scanner.scan_descriptor(&encoded, &FileDescriptorProto::default().descriptor(), 0)?;
        let proto = FileDescriptorProto::decode(encoded.as_slice()).map_err(neither_form)?;
        Ok(Self { imports: imports(&proto)?, proto, is_descriptor: true, body })
    }

    pub(super) fn from_proto(proto: FileDescriptorProto) -> Result<Self, InvalidSchema> {
        let body = split(&proto.encode_to_vec())?.body;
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
        Ok([header.encode_to_vec(), split(&linked.encode_to_vec())?.body].concat())
    }

    /// The line and the column of the element at `path`, if the source is a text.
    pub(super) fn position(&self, path: &[i32]) -> Option<(i32, i32)> {
        let locations = &self.proto.source_code_info.as_ref()?.location;
        let span = &locations.iter().find(|location| location.path == path)?.span;
        // A span counts lines and columns from 0.
        let [line, column, ..] = span[..] else { return None };
        Some((line + 1, column + 1))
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
    let mut rewritten = String::new();
    let mut copied_until = 0;
    let mut start = 0;
    let mut previous_tokens = ["", ""];
    while start < text.len() {
        let end = start + token_length(&text.as_bytes()[start..]);
        if !matches!(text.as_bytes()[start], b'/' | b'#' | 0..=b' ') {
            // `get` fails if the token is one byte of a longer character. That can be ignored here,
            // because the parser refuses the character later.
            let token = text.get(start..end).unwrap_or_default();
            if let (["extensions", number], "[") = (previous_tokens, token)
                && number.starts_with(|first: char| first.is_ascii_digit())
            {
                rewritten.extend([&text[copied_until..start], " to ", number]);
                copied_until = start;
            }
            previous_tokens = [previous_tokens[1], token];
        }
        start = end;
    }
    rewritten + &text[copied_until..]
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

fn split(encoded: &[u8]) -> Result<EncodedParts, InvalidSchema> {
    let mut header = Vec::new();
    let mut body = Vec::new();
    let mut input = Input::new(encoded);
    while !input.rest.is_empty() {
        let before = input.rest;
        let (number, wire_type) = read_tag(&mut input).map_err(not_a_descriptor)?;
        wire_type.read(&mut input).map_err(not_a_descriptor)?;
        let field = &before[..before.len() - input.rest.len()];
        match number {
            SOURCE_CODE_INFO => {}
            NAME | DEPENDENCY | PUBLIC_DEPENDENCY | WEAK_DEPENDENCY | SYNTAX => {
                header.extend_from_slice(field)
            }
            _ => body.extend_from_slice(field),
        }
    }
    Ok(EncodedParts { header, body })
}

fn imports(proto: &FileDescriptorProto) -> Result<Imports, InvalidSchema> {
    let mut imports = Imports::new();
    for path in &proto.dependency {
        let previous = imports.insert(path.clone(), Visibility::Private);
        if previous.is_some() {
            let path = quote(path);
            return Err(InvalidSchema::malformed(format_args!("\"{path}\" is imported twice")));
        }
    }

    for index in proto.public_dependency.iter().collect::<BTreeSet<_>>() {
        let path = usize::try_from(*index)
            .ok()
            .and_then(|index| proto.dependency.get(index))
            .ok_or_else(|| neither_form("a public import is out of range"))?;
        imports.insert(path.clone(), Visibility::Public);
    }
    Ok(imports)
}
