//! Checks the limits on a `.proto` text or an encoded descriptor, before a library parses it.

use prost_reflect::{Kind, MessageDescriptor};

use super::encoding::{WireType, read_tag};
use crate::binary::{Input, Mismatch};
use crate::error::InvalidSchema;
use crate::limits::{DEPTH_MAX, NAME_BYTES_MAX, NODES_MAX, PROTOBUF_DEPTH_MAX};

pub(super) const TOO_DEEP: InvalidSchema =
    InvalidSchema::TooComplex { what: "levels of nested messages", limit: PROTOBUF_DEPTH_MAX };
pub(super) const NAME_TOO_LONG: InvalidSchema =
    InvalidSchema::TooComplex { what: "bytes in one name", limit: NAME_BYTES_MAX };

/// The levels of brackets that the innermost message may add with a oneof and options.
const INNER_DEPTH_MAX: usize = 4;

/// Counts the declarations of a schema and of its references, which are compiled together.
#[derive(Default)]
pub(super) struct Scanner {
    declarations: usize,
}

impl Scanner {
    /// Finds declarations by their punctuation. Syntax errors are left to the parser.
    pub(super) fn scan_text(&mut self, text: &str) -> Result<(), InvalidSchema> {
        let mut rest = text.as_bytes();
        let mut depth = 0_usize;
        // The current name may contain spaces, comments and parentheses: `(a . b).c`.
        let mut name_bytes = 0;
        let mut dots = 0;
        let mut follows_word = false;
        // The number of ranges so far, inside a statement `extensions`.
        let mut ranges = 0;

        while !rest.is_empty() {
            let (token, after) = rest.split_at(token_length(rest));
            rest = after;
            match token[0] {
                // Comments, parentheses and white space.
                b'/' | b'#' | b'(' | b')' | 0..=b' ' => {}
                b'.' => {
                    name_bytes += 1;
                    dots += 1;
                    follows_word = false;
                }
                first if is_word(first) => {
                    if follows_word {
                        name_bytes = 0;
                        dots = 0;
                    }
                    name_bytes += token.len();
                    follows_word = true;
                    if token == b"extensions" {
                        ranges += 1;
                    }
                }
                // Refuse options on several ranges, because the parser would copy them to each
                // range and so multiply their memory.
                b'[' if ranges > 1 => {
                    return Err(InvalidSchema::malformed(
                        "a statement \"extensions\" has options and several ranges; write one \
                         statement for each range",
                    ));
                }
                other => {
                    name_bytes = 0;
                    dots = 0;
                    follows_word = false;
                    ranges =
                        if ranges > 0 && matches!(other, b',' | b'-') { ranges + 1 } else { 0 };

                    if matches!(other, b'{' | b'[' | b'<') {
                        depth += 1;
                    } else if matches!(other, b'}' | b']' | b'>') {
                        depth = depth.saturating_sub(1);
                    }
                    if matches!(other, b';' | b'{' | b',') {
                        self.count_declaration()?;
                    }
                }
            }

            if name_bytes > NAME_BYTES_MAX {
                return Err(NAME_TOO_LONG);
            }
            // Each part of an option's name is a level of nesting in its value.
            if dots >= DEPTH_MAX {
                return Err(InvalidSchema::TooComplex {
                    what: "parts in one name",
                    limit: DEPTH_MAX,
                });
            }
            // The parser checks the exact limit on messages.
            if depth > PROTOBUF_DEPTH_MAX + INNER_DEPTH_MAX {
                return Err(TOO_DEEP);
            }
        }
        Ok(())
    }

    /// `bytes` is a message of `message_type`, which is defined in `descriptor.proto`.
    pub(super) fn scan_descriptor(
        &mut self,
        bytes: &[u8],
        message_type: &MessageDescriptor,
        depth: usize,
    ) -> Result<(), InvalidSchema> {
        // The exact limit on messages is checked after decoding.
        if depth > DEPTH_MAX {
            return Err(TOO_DEEP);
        }

        let mut input = Input::new(bytes);
        while !input.rest.is_empty() {
            let (number, wire_type) = read_tag(&mut input).map_err(not_a_descriptor)?;
            let content = wire_type.read(&mut input).map_err(not_a_descriptor)?;
            let field = message_type.get_field(number);
            if field.as_ref().is_none_or(|field| field.is_list()) {
                self.count_declaration()?;
            }

            let Some(field) = field else { continue };
            // The values of uninterpreted options are text, which would bypass the limits on text.
            if field.name() == "uninterpreted_option" {
                return Err(InvalidSchema::malformed(
                    "the descriptor has uninterpreted options; generate it with protoc",
                ));
            }
            if let (Kind::Message(inner), WireType::Delimited) = (field.kind(), wire_type) {
                self.scan_descriptor(content, &inner, depth + 1)?;
            }
        }
        Ok(())
    }

    fn count_declaration(&mut self) -> Result<(), InvalidSchema> {
        self.declarations += 1;
        if self.declarations > NODES_MAX {
            let what = "declarations, together with its references";
            return Err(InvalidSchema::TooComplex { what, limit: NODES_MAX });
        }
        Ok(())
    }
}

pub(super) fn not_a_descriptor(mismatch: Mismatch) -> InvalidSchema {
    neither_form(mismatch.reason())
}

pub(super) fn neither_form(reason: impl std::fmt::Display) -> InvalidSchema {
    InvalidSchema::malformed(format_args!(
        "the schema is neither a .proto file nor a FileDescriptorProto in base64: {reason}"
    ))
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// The length of the string at the start of `text`, with both quotes. `None` if it is not closed.
fn string_length(text: &[u8], quote: u8) -> Option<usize> {
    let mut is_escaped = false;
    for (index, &byte) in text.iter().enumerate().skip(1) {
        if is_escaped {
            is_escaped = false;
        } else if byte == quote {
            return Some(index + 1);
        } else if byte == b'\\' {
            is_escaped = true;
        }
    }
    None
}

/// The length of the word, comment, string or single byte at the start of `text`, which is not empty.
pub(super) fn token_length(text: &[u8]) -> usize {
    let end = match text {
        [b'/', b'/', ..] | [b'#', ..] => text.iter().position(|byte| *byte == b'\n'),
        [b'/', b'*', rest @ ..] => rest
            .windows(2)
            .position(|it| it == b"*/")
            .map(|content_bytes| content_bytes + "/**/".len()),
        [quote @ (b'"' | b'\''), ..] => string_length(text, *quote),
        [first, ..] if is_word(*first) => text.iter().position(|byte| !is_word(*byte)),
        _ => Some(1),
    };
    end.unwrap_or(text.len())
}
