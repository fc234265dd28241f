//! Turns the text of a schema and its references into a compiled schema and its GUID.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_metadata::schemas::{
    Registry, SchemaRecord, SchemaReference, SchemaRefusal, SoftDeleted,
};
use quipu_schema::limits::TOTAL_BYTES_MAX;
use quipu_schema::{Format, InvalidSchema, Reference, Schema};
use quipu_types::limits::{SCHEMA_REFERENCES_MAX, SCHEMA_TEXT_BYTES_MAX, SUBJECT_BYTES_MAX};
use quipu_types::schema::{SchemaFormat, SchemaGuid, VersionAt};
use sha2::{Digest, Sha256};

use crate::error::SchemaError;

const _: () = assert!(SCHEMA_TEXT_BYTES_MAX == quipu_schema::limits::TEXT_BYTES_MAX);
const _: () = assert!(SCHEMA_REFERENCES_MAX == quipu_schema::limits::REFERENCES_MAX);

/// In a reference that a client sent, this number selects the latest version.
const LATEST_VERSION: u32 = 0;

const TOO_MANY_REFERENCES: InvalidSchema =
    InvalidSchema::TooComplex { what: "references", limit: SCHEMA_REFERENCES_MAX };

/// A schema as a client sent it, within the limits on its size. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Source {
    format: SchemaFormat,
    text: Arc<str>,
    /// Sorted by name. A version may be [`LATEST_VERSION`].
    references: Arc<[SchemaReference]>,
}

/// A compiled schema that is not necessarily registered.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub(crate) record: Arc<SchemaRecord>,
    pub(crate) schema: Arc<Schema>,
}

impl Source {
    /// In a reference, the version 0 means the latest.
    ///
    /// # Errors
    /// If the text is too large, there are too many references, or their names are not unique.
    pub fn new(
        format: SchemaFormat,
        text: &str,
        mut references: Vec<SchemaReference>,
    ) -> Result<Self, SchemaError> {
        if text.len() > SCHEMA_TEXT_BYTES_MAX {
            return Err(InvalidSchema::TooLarge { bytes: text.len() }.into());
        }
        if references.len() > SCHEMA_REFERENCES_MAX {
            return Err(TOO_MANY_REFERENCES.into());
        }
        if references.iter().any(|it| !(1..=SUBJECT_BYTES_MAX).contains(&it.name.len())) {
            let rule = format!("the name of a reference must have 1 to {SUBJECT_BYTES_MAX} bytes");
            return Err(SchemaError::malformed(rule));
        }

        references.sort_by(|a, b| a.name.cmp(&b.name));
        if let Some(pair) = references.windows(2).find(|pair| pair[0].name == pair[1].name) {
            let name = &pair[0].name;
            return Err(SchemaError::malformed(format!("two references have the name {name:?}")));
        }
        Ok(Self { format, text: text.into(), references: references.into() })
    }

    /// The references, sorted by name.
    pub fn references(&self) -> &[SchemaReference] {
        &self.references
    }

    /// Compiles the schema. Blocks, and needs a large stack.
    pub(crate) fn compile(&self, registry: &Registry) -> Result<Candidate, SchemaError> {
        let format = self.format;
        let references = self
            .references
            .iter()
            .map(|reference| resolve_version(registry, reference))
            .collect::<Result<Vec<_>, _>>()?;
        let texts = referenced_texts(registry, format, &references)?;
        let schema = Schema::parse(library_format(format), &self.text, &texts)?;

        // Store the portable text, if there is one, so that a read need not compile the schema to
        // produce it.
        let text = schema.portable_text().unwrap_or(&self.text).to_owned();
        let record = SchemaRecord {
            guid: guid(registry, format, schema.canonical(), &references),
            format,
            name: schema.name().map(|name| format!("{name:.SUBJECT_BYTES_MAX$}")),
            text,
            references,
        };
        Ok(Candidate { record: Arc::new(record), schema: Arc::new(schema) })
    }
}

/// Compiles a registered schema, and returns it with the total size of its texts. Blocks, and needs
/// a large stack.
pub(crate) fn compile_record(
    registry: &Registry,
    record: &SchemaRecord,
) -> Result<(Schema, usize), InvalidSchema> {
    let texts = referenced_texts(registry, record.format, &record.references)?;
    let referenced_bytes: usize = texts.iter().map(|reference| reference.text.len()).sum();
    let schema = Schema::parse(library_format(record.format), &record.text, &texts)?;
    Ok((schema, record.text.len() + referenced_bytes))
}

const fn library_format(format: SchemaFormat) -> Format {
    match format {
        SchemaFormat::Avro => Format::Avro,
        SchemaFormat::Json => Format::Json,
        SchemaFormat::Protobuf => Format::Protobuf,
    }
}

/// The reference with the number of an existing version.
fn resolve_version(
    registry: &Registry,
    reference: &SchemaReference,
) -> Result<SchemaReference, SchemaRefusal> {
    let SchemaReference { subject, version, .. } = reference;
    let lookup = match *version {
        LATEST_VERSION => registry.version(subject, VersionAt::Latest, SoftDeleted::Excluded),
        number => registry.version(subject, VersionAt::Number(number), SoftDeleted::Included),
    };
    let Ok(existing) = lookup else {
        // The error needs a version number. If there is no latest version, name version 1.
        let version = if *version == LATEST_VERSION { 1 } else { *version };
        return Err(SchemaRefusal::UnknownReference { subject: subject.clone(), version });
    };
    Ok(SchemaReference { version: existing.number, ..reference.clone() })
}

/// The texts of the direct and indirect references. Each text follows the texts that it refers to.
/// A name must always mean the same schema, because clients differ in which of two they would use.
fn referenced_texts(
    registry: &Registry,
    format: SchemaFormat,
    references: &[SchemaReference],
) -> Result<Vec<Reference>, InvalidSchema> {
    let mut walk =
        ReferenceWalk { registry, format, names: BTreeMap::new(), bytes: 0, texts: Vec::new() };
    walk.visit(references)?;
    Ok(walk.texts)
}

struct ReferenceWalk<'a> {
    registry: &'a Registry,
    format: SchemaFormat,
    /// For each name that was visited, a reference with that name and the GUID of its schema. The
    /// limit on the number of names also bounds the depth of the recursion.
    names: BTreeMap<&'a str, (&'a SchemaReference, SchemaGuid)>,
    bytes: usize,
    texts: Vec<Reference>,
}

impl<'a> ReferenceWalk<'a> {
    fn visit(&mut self, references: &'a [SchemaReference]) -> Result<(), InvalidSchema> {
        let registry = self.registry;
        for reference in references {
            let name = &reference.name;
            let Some(record) = registry.referenced(reference) else {
                return Err(InvalidSchema::UnknownReference { name: name.clone() });
            };

            let earlier = self.names.insert(name, (reference, record.guid));
            if let Some((earlier_reference, earlier_guid)) = earlier {
                if earlier_guid != record.guid {
                    return Err(ambiguous_name_error(earlier_reference, reference));
                }
                continue;
            }
            if self.names.len() > SCHEMA_REFERENCES_MAX {
                return Err(TOO_MANY_REFERENCES);
            }

            if record.format != self.format {
                let found = record.format;
                let expected = self.format;
                let reason =
                    format!("the reference {name:?} has the format {found}, not {expected}");
                return Err(InvalidSchema::Malformed { reason });
            }

            self.bytes += record.text.len();
            if self.bytes > TOTAL_BYTES_MAX {
                return Err(InvalidSchema::TooLarge { bytes: self.bytes });
            }

            self.visit(&record.references)?;
            self.texts.push(Reference { name: name.clone(), text: record.text.clone() });
        }
        Ok(())
    }
}

fn ambiguous_name_error(one: &SchemaReference, other: &SchemaReference) -> InvalidSchema {
    let reason = format!(
        "the references use the name {:?} for two different schemas, version {} of \"{}\" and \
         version {} of \"{}\": refer to versions that all use the same one",
        one.name, one.version, one.subject, other.version, other.subject
    );
    InvalidSchema::Malformed { reason }
}

/// The GUID as defined in `docs/formats/schemas.md`. It includes the GUIDs of the references,
/// because a version number can be used again after a permanent deletion.
fn guid(
    registry: &Registry,
    format: SchemaFormat,
    canonical: &str,
    references: &[SchemaReference],
) -> SchemaGuid {
    let mut hash = Sha256::new();
    let mut add = |part: &str| hash.update(format!("{}:{part}", part.len()));
    add(format.name());
    add(canonical);
    for reference in references {
        add(&reference.name);
        add(reference.subject.as_str());
        add(&reference.version.to_string());
        add(&registry.referenced(reference).map(|it| it.guid.to_string()).unwrap_or_default());
    }
    SchemaGuid::from_bytes(hash.finalize()[..16].try_into().expect("SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use quipu_types::schema::Subject;
    use quipu_types::{ErrorCode, OperationError};

    use super::*;

    fn reference(name: &str) -> SchemaReference {
        SchemaReference { name: name.to_owned(), subject: Subject::new("a").unwrap(), version: 1 }
    }

    #[test]
    fn the_guid_is_the_documented_hash() {
        let guid = guid(&Registry::default(), SchemaFormat::Avro, "\"int\"", &[]);
        assert_eq!(guid.to_string(), "4a0c4cd8-7cff-54eb-440f-d64d0244a348");
    }

    #[test]
    fn a_source_beyond_a_limit_or_with_an_unclear_reference_is_rejected() {
        let code = |text: &str, references| {
            Source::new(SchemaFormat::Json, text, references).err().map(|error| error.code())
        };
        let many = |count: usize| (0..count).map(|at| reference(&at.to_string())).collect();
        assert_eq!(code(&" ".repeat(1 << 20), many(100)), None);
        assert_eq!(code(&" ".repeat((1 << 20) + 1), Vec::new()), Some(ErrorCode::SchemaTooLarge));
        for references in [many(101), vec![reference("")], ["a", "b", "a"].map(reference).into()] {
            assert_eq!(code("{}", references), Some(ErrorCode::InvalidSchema));
        }
    }
}
