mod compatibility;
mod schemas;
mod values;

use crate::{Format, Reference, Schema};

fn proto3(declarations: &str) -> String {
    format!("syntax = \"proto3\";\n{declarations}")
}

fn parse(text: &str) -> Schema {
    parse_with(text, &[])
}

fn parse_with(text: &str, references: &[Reference]) -> Schema {
    Schema::parse(Format::Protobuf, text, references)
        .unwrap_or_else(|error| panic!("{error}\n{text}"))
}

fn reference(name: &str, declarations: &str) -> Reference {
    Reference { name: name.to_owned(), text: proto3(declarations) }
}
