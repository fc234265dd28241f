//! Completes the relative names of extensions in the values of options, as in `{ [tax]: 1 }`. protoc
//! resolves them, but the descriptor pool knows only full names.

use std::collections::BTreeMap;

use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, Value};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};

use super::scan::token_length;
use crate::limits::TEXT_BYTES_MAX;

/// For each ending of the name of an extension, the scope that completes it. It is `None` if the
/// ending is a full name itself, or if several extensions have it.
type Scopes<'a> = BTreeMap<&'a str, Option<&'a str>>;

/// A cheap test whether an encoded file may name an extension in the value of an option.
pub(super) fn may_have_names(encoded: &[u8]) -> bool {
    encoded.windows("] :".len()).any(ends_name)
}

/// Whether `text` starts with the `]` that closes the name of an extension. Unlike the `]` of a
/// list, it is followed by a value, which starts with `:`, `{` or `<`. The parser puts one space
/// between tokens.
fn ends_name(text: &[u8]) -> bool {
    matches!(text, [b']', b' ', b':' | b'{' | b'<', ..])
}

/// The file, in which each relative name that matches exactly one extension is replaced with that
/// extension's full name. `None` if no name was replaced.
pub(super) fn complete(
    file: &FileDescriptorProto,
    pool: &DescriptorPool,
) -> Option<FileDescriptorProto> {
    let mut names = Vec::from_iter(pool.all_extensions().map(|it| it.full_name().to_owned()));
    collect_extension_names(file.package(), &file.extension, &file.message_type, &mut names);
    let mut scopes = Scopes::from_iter(names.iter().map(|name| (name.as_str(), None)));
    for name in &names {
        for (dot, _) in name.match_indices('.') {
            scopes
                .entry(&name[dot + 1..])
                .and_modify(|scope| *scope = None)
                .or_insert(Some(&name[..=dot]));
        }
    }

    let mut file = file.transcode_to_dynamic();
    let mut added_bytes = 0;
    visit_message_options(&mut file, &mut |text| complete_names(text, &scopes, &mut added_bytes));

    // If the conversion fails, the caller uses the original file, whose names the pool reports.
    if added_bytes > 0 { file.transcode_to().ok() } else { None }
}

/// Completes the names in the value of one option. `added_bytes` bounds the growth of the file.
fn complete_names(text: &mut String, scopes: &Scopes<'_>, added_bytes: &mut usize) {
    let mut completed = String::new();
    let mut copied_until = 0;
    let mut position = 0;
    let mut name_start = None;
    while position < text.len() && *added_bytes < TEXT_BYTES_MAX {
        let rest = &text.as_bytes()[position..];
        if ends_name(rest)
            && let Some(start) = name_start.take()
            && let Some(Some(scope)) = scopes.get(text[start..position].replace(' ', "").as_str())
        {
            completed.extend([&text[copied_until..start], scope]);
            copied_until = start;
            *added_bytes += scope.len();
        } else if rest[0] == b'[' {
            name_start = Some(position + 1);
        }
        position += token_length(rest);
    }
    text.replace_range(..copied_until, &completed);
}

fn collect_extension_names(
    scope: &str,
    extensions: &[FieldDescriptorProto],
    messages: &[DescriptorProto],
    names: &mut Vec<String>,
) {
    let full_name = |name: &str| format!("{scope}.{name}").trim_start_matches('.').to_owned();
    names.extend(extensions.iter().map(|it| full_name(it.name())));
    for message in messages {
        collect_extension_names(
            &full_name(message.name()),
            &message.extension,
            &message.nested_type,
            names,
        );
    }
}

/// Calls `change` for each option whose value is a message.
fn visit_message_options(message: &mut DynamicMessage, change: &mut impl FnMut(&mut String)) {
    for (field, value) in message.fields_mut() {
        if let Value::String(text) = value
            && field.name() == "aggregate_value"
        {
            change(text);
        }
        let items =
            if let Value::List(items) = value { items } else { std::slice::from_mut(value) };
        for inner in items.iter_mut().filter_map(Value::as_message_mut) {
            visit_message_options(inner, change);
        }
    }
}
