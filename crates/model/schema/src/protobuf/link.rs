//! Resolves the imports and the names of a file.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::{DescriptorPool, FileDescriptor};

use super::check::Checker;
use super::scan::Scanner;
use super::source::{Source, Visibility, parse_text};
use super::{builtin, relative};
use crate::Reference;
use crate::error::{InvalidSchema, quote};
use crate::limits::NAME_BYTES_MAX;

/// The path of the schema itself. No import has an empty path.
const ROOT_PATH: &str = "";

/// Compiles `text` and the references that it imports, directly or indirectly.
pub(super) fn compile(
    text: &str,
    references: &[Reference],
) -> Result<(Source, FileDescriptor), InvalidSchema> {
    let mut linker = Linker { references, ..Linker::default() };
    let source = linker.read(text)?;
    let file = linker.add_to_pool(ROOT_PATH, &source)?;
    Ok((source, file))
}

#[derive(Default)]
struct Linker<'a> {
    references: &'a [Reference],
    scanner: Scanner,
    checker: Checker,
    pool: DescriptorPool,
    /// For each file, the files that an import of it makes visible. It is `None` while the file's own
    /// imports are loaded. The pool gets these as ordinary imports, because its own search through
    /// public imports is incomplete and can take exponential time.
    exports: BTreeMap<String, Option<BTreeSet<String>>>,
}

impl Linker<'_> {
    fn read(&mut self, text: &str) -> Result<Source, InvalidSchema> {
        let source = Source::read(text, &mut self.scanner)?;
        self.checker.check_file(&source.proto)?;
        Ok(source)
    }

    fn add_to_pool(
        &mut self,
        path: &str,
        source: &Source,
    ) -> Result<FileDescriptor, InvalidSchema> {
        self.exports.insert(path.to_owned(), None);
        let mut visible_files = BTreeSet::new();
        let mut exports = BTreeSet::from([path.to_owned()]);
        for (import, visibility) in &source.imports {
            let imported = self.import(import)?;
            if *visibility == Visibility::Public {
                exports.extend(imported.iter().cloned());
            }
            visible_files.extend(imported);
        }

        let mut encoded = source.encode_as(path, &visible_files);
        if relative::may_have_names(&encoded)
            && let Some(completed) = relative::complete(&source.proto, &self.pool)
        {
            encoded = Source::from_proto(completed)?.encode_as(path, &visible_files);
        }
        self.pool.decode_file_descriptor_proto(encoded.as_slice()).map_err(|error| {
            let error = if error.file() == Some(path)
                && let Some(element) = error.path()
                && let Some((line, column)) = source.position(element)
            {
                InvalidSchema::malformed(format_args!("line {line}:{column}: {error}"))
            } else {
                InvalidSchema::malformed(error)
            };
            if path == ROOT_PATH { error } else { error.in_reference(path) }
        })?;

        self.exports.insert(path.to_owned(), Some(exports));
        self.pool.get_file_by_name(path).ok_or_else(|| InvalidSchema::unknown_reference(path))
    }

    /// Adds a file to the pool unless it is there, and returns the files that importing it makes visible.
    fn import(&mut self, path: &str) -> Result<BTreeSet<String>, InvalidSchema> {
        if path.is_empty() || path.len() > NAME_BYTES_MAX {
            return Err(InvalidSchema::malformed(format_args!(
                "the path of an import must have 1 to {NAME_BYTES_MAX} bytes"
            )));
        }

        if !self.exports.contains_key(path) {
            let source = self.load_source(path)?;
            self.add_to_pool(path, &source)?;
        }
        self.exports.get(path).cloned().flatten().ok_or_else(|| {
            let path = quote(path);
            InvalidSchema::malformed(format_args!(
                "\"{path}\" imports itself, directly or indirectly"
            ))
        })
    }

    fn load_source(&mut self, path: &str) -> Result<Source, InvalidSchema> {
        // The built-in files of `google/protobuf/` take precedence. Some serializers register them
        // as references, but options must be read with the pool's own definitions.
        if let Some(file) = DescriptorPool::global().get_file_by_name(path) {
            return Source::from_proto(file.file_descriptor_proto().clone());
        }
        // If two references have this name, take the later one. References are listed after those
        // that they refer to, so it is the more direct one.
        if let Some(reference) = self.references.iter().rfind(|reference| reference.name == path) {
            return self.read(&reference.text).map_err(|error| error.in_reference(path));
        }
        let text = builtin::text(path).ok_or_else(|| InvalidSchema::unknown_reference(path))?;
        Source::from_proto(parse_text(&text)?)
    }
}
