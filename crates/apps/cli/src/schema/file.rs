//! Reads a schema from a file.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, ensure};
use quipu_client::schemas::{SchemaFormat, SchemaSource};
use quipu_types::limits::SCHEMA_TEXT_BYTES_MAX;

use crate::args::SchemaFile;
use crate::exit::Failure;

/// Returns the subject and the schema.
pub(super) fn read(args: SchemaFile) -> anyhow::Result<(String, SchemaSource)> {
    let SchemaFile { file, subject, format, references } = args;
    let path = file.display();
    let format = format.or_else(|| format_of(&file)).ok_or_else(|| {
        Failure::usage(format!(
            "{path} does not end in .avsc, .json or .proto: pass --format avro, json or protobuf"
        ))
    })?;
    let subject = subject
        .or_else(|| Some(file.file_stem()?.to_str()?.to_owned()))
        .ok_or_else(|| Failure::usage(format!("{path} has no name: pass --subject")))?;

    let mut bytes = Vec::new();
    let bytes_max = u64::try_from(SCHEMA_TEXT_BYTES_MAX + 1)?;
    File::open(&file)
        .and_then(|opened| opened.take(bytes_max).read_to_end(&mut bytes))
        .with_context(|| format!("read {path}"))?;
    ensure!(
        bytes.len() <= SCHEMA_TEXT_BYTES_MAX,
        "{path} has more than {SCHEMA_TEXT_BYTES_MAX} bytes: move parts of the schema to other \
         subjects, and refer to them with --reference"
    );

    let text = String::from_utf8(bytes).with_context(|| format!("{path} is not UTF-8"))?;
    // Some editors on Windows write a byte order mark.
    let text = text.trim_start_matches('\u{feff}').to_owned();
    Ok((subject, SchemaSource { format, text, references }))
}

fn format_of(file: &Path) -> Option<SchemaFormat> {
    match file.extension().and_then(OsStr::to_str)? {
        "avsc" => Some(SchemaFormat::Avro),
        "json" => Some(SchemaFormat::Json),
        "proto" => Some(SchemaFormat::Protobuf),
        _ => None,
    }
}
