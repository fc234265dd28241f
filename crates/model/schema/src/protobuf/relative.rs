//! Completes the relative names of extensions in the values of options, as in `{ [tax]: 1 }`. protoc
//! resolves them, but the descriptor pool knows only full names.

use std::collections::BTreeMap;

use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, Value};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};

use super::scan::token_length;
use crate::limits::TEXT_BYTES_MAX;

/// Whether the text starts with the bracket that closes a name. The parser puts one space between
/// tokens, and no value follows a list.
pub(super) fn ends_name(text: &[u8]) -> bool {
    matches!(text, [b']', b' ', b':' | b'{' | b'<', ..])
}

/// The file with the full name for each name that only one extension ends with. `None` if there is none.
pub(super) fn complete(
    file: &FileDescriptorProto,
    pool: &DescriptorPool,
) -> Option<FileDescriptorProto> {
    let mut names = Vec::from_iter(pool.all_extensions().map(|it| it.full_name().to_owned()));
    declared(file.package(), &file.extension, &file.message_type, &mut names);
    let mut scopes = BTreeMap::from_iter(names.iter().map(|name| (name.as_str(), None)));
    for name in &names {
        for (dot, _) in name.match_indices('.') {
            scopes
                .entry(&name[dot + 1..])
                .and_modify(|it| *it = None)
                .or_insert(Some(&name[..=dot]));
        }
    }

    let mut file = file.transcode_to_dynamic();
    let mut added = 0;
    visit(&mut file, &mut |text| {
        let mut completed = String::new();
        let mut copied = 0;
        let mut at = 0;
        let mut open = None;
        while at < text.len() && added < TEXT_BYTES_MAX {
            let rest = &text.as_bytes()[at..];
            if ends_name(rest)
                && let Some(start) = open.take()
                && let Some(Some(scope)) = scopes.get(text[start..at].replace(' ', "").as_str())
            {
                completed.extend([&text[copied..start], scope]);
                copied = start;
                added += scope.len();
            } else if rest[0] == b'[' {
                open = Some(at + 1);
            }
            at += token_length(rest);
        }
        text.replace_range(..copied, &completed);
    });

    if added > 0 { file.transcode_to().ok() } else { None }
}

fn declared(
    scope: &str,
    extensions: &[FieldDescriptorProto],
    messages: &[DescriptorProto],
    names: &mut Vec<String>,
) {
    let full = |name: &str| format!("{scope}.{name}").trim_start_matches('.').to_owned();
    names.extend(extensions.iter().map(|it| full(it.name())));
    for message in messages {
        declared(&full(message.name()), &message.extension, &message.nested_type, names);
    }
}

/// Calls `change` for each option whose value is a message.
fn visit(message: &mut DynamicMessage, change: &mut impl FnMut(&mut String)) {
    for (field, value) in message.fields_mut() {
        if let Value::String(text) = value
            && field.name() == "aggregate_value"
        {
            change(text);
        }
        let items =
            if let Value::List(items) = value { items } else { std::slice::from_mut(value) };
        for inner in items.iter_mut().filter_map(Value::as_message_mut) {
            visit(inner, change);
        }
    }
}
