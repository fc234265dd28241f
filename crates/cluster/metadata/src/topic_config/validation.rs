//! The settings of schema validation.

use std::sync::Arc;

use quipu_types::schema::Subject;

/// Maximum length of `event-types`. Every node keeps the settings of all topics in memory.
const EVENT_TYPES_BYTES_MAX: usize = 4 << 10;

/// What the leader checks before it stores a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Validation {
    /// Nothing.
    #[default]
    Off,
    /// The record names a registered schema of a subject that the topic allows.
    Id,
    /// As [`Self::Id`], and the value matches that schema.
    Full,
}

impl Validation {
    /// The value as users write it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Id => "id",
            Self::Full => "full",
        }
    }

    pub(super) fn parse(value: &str) -> Result<Self, String> {
        [Self::Off, Self::Id, Self::Full]
            .into_iter()
            .find(|it| it.name() == value.trim())
            .ok_or_else(|| "expected off, id or full".to_owned())
    }
}

/// Parses `schema-subject`. The subject does not have to exist yet.
pub(super) fn parse_subject(value: &str) -> Result<Option<Arc<str>>, String> {
    match value.trim() {
        "" => Ok(None),
        subject => match Subject::new(subject) {
            Ok(_) => Ok(Some(subject.into())),
            Err(invalid) => Err(invalid.to_string()),
        },
    }
}

/// Parses `event-types`, and removes the spaces around each type.
pub(super) fn parse_event_types(value: &str) -> Result<Option<Arc<str>>, String> {
    if value.trim().is_empty() {
        return Ok(None);
    }
    let types = value.split(',').map(str::trim);
    if value.len() > EVENT_TYPES_BYTES_MAX || types.clone().any(|it| Subject::new(it).is_err()) {
        return Err(format!(
            "expected types separated by commas, such as CaseFiled,CaseClosed: each a valid \
             subject, and at most {EVENT_TYPES_BYTES_MAX} bytes in total"
        ));
    }
    Ok(Some(types.collect::<Vec<_>>().join(",").into()))
}
