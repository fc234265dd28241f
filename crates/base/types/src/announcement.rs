//! What services report about their event types, for the catalogue.

use serde::{Deserialize, Serialize};

use crate::TopicName;

/// Maximum length of the name of a service or a type, as in the envelope of an event.
pub const NAME_BYTES_MAX: usize = 512;
/// Maximum number of announcements in one request.
pub const PER_REQUEST_MAX: usize = 100;
/// Maximum number of announcements in a cluster. Their list fits in one response.
pub const STORED_MAX: usize = 10_000;

/// A statement of a service that it publishes or handles a type of event. The order of the fields
/// is the sort order, and their names are persisted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Announcement {
    /// The topic of the type. It need not exist.
    pub topic: TopicName,
    /// The name of the type, 1 to 512 bytes.
    pub event_type: String,
    /// The version of the type, from 1.
    pub version: u32,
    /// Whether the type is a request, instead of a fact.
    pub is_command: bool,
    /// Whether the service handles the type, instead of publishing it.
    pub is_handler: bool,
    /// The name of the service, 1 to 512 bytes. The cluster does not verify it.
    pub service: String,
}

/// The reason why an announcement is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAnnouncement {
    /// A name is empty or too long.
    #[error("the {field} of an announcement has {actual} bytes: use 1 to {NAME_BYTES_MAX}")]
    Length {
        /// `service` or `type`.
        field: &'static str,
        /// Its length in bytes.
        actual: usize,
    },
    /// A name contains a control character.
    #[error("the {field} of an announcement contains the control character {found:?}: remove it")]
    Control {
        /// `service` or `type`.
        field: &'static str,
        /// The first such character.
        found: char,
    },
    /// The version is 0.
    #[error("an announcement has version 0: versions start at 1")]
    Version,
}

impl Announcement {
    /// Validates the names and the version.
    ///
    /// # Errors
    /// [`InvalidAnnouncement`] names the first rule that is violated.
    pub fn check(&self) -> Result<(), InvalidAnnouncement> {
        for (field, name) in [("service", &self.service), ("type", &self.event_type)] {
            if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
                return Err(InvalidAnnouncement::Length { field, actual: name.len() });
            }
            if let Some(found) = name.chars().find(|it| it.is_control()) {
                return Err(InvalidAnnouncement::Control { field, found });
            }
        }
        if self.version == 0 { Err(InvalidAnnouncement::Version) } else { Ok(()) }
    }
}

/// The schema subject of a version of an event type. Each version has its own subject, because it
/// is incompatible with the previous version on purpose.
#[must_use]
pub fn subject_of(event_type: &str, version: u32) -> String {
    if version > 1 { format!("{event_type}.v{version}") } else { event_type.to_owned() }
}

/// The inverse of [`subject_of`].
#[must_use]
pub fn event_type_of(subject: &str) -> &str {
    match subject.rsplit_once(".v") {
        Some((name, version)) if version.parse::<u32>().is_ok() => name,
        _ => subject,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_subject_of_each_version_leads_back_to_its_event_type() {
        for (name, version) in [("Fee", 1), ("Fee", 2), ("a.value", 1), ("a.value", 10)] {
            assert_eq!(event_type_of(&subject_of(name, version)), name);
        }
    }
}
