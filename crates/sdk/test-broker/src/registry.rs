//! The calls of the schema registry that a bus makes. Schemas are neither parsed nor compared.

use std::collections::BTreeSet;

use quipu_proto::v1;
use quipu_types::ErrorCode;
use quipu_types::announcement::Announcement;
use quipu_types::schema::{SchemaGuid, Subject};

use crate::refusal::{Refusal, Result};

#[derive(Debug, Default)]
pub(crate) struct Registry {
    /// The registered schemas. The id of a schema is its index plus 1.
    schemas: Vec<v1::SchemaSource>,
    versions: Vec<v1::SchemaVersion>,
    announcements: BTreeSet<Announcement>,
}

impl Registry {
    /// Registers a schema. Unlike a node, it treats two schemas as equal only if their texts are.
    pub(crate) fn register(
        &mut self,
        request: v1::RegisterSchemaRequest,
    ) -> Result<v1::RegisterSchemaResponse> {
        let subject = request.subject;
        let source = request.source.unwrap_or_default();
        Subject::new(&subject).map_err(|error| Refusal::new(ErrorCode::InvalidSubject, error))?;

        let id = self.intern(&source);

        let subject_versions = || self.versions.iter().filter(|it| it.subject == subject);
        let existing_version = subject_versions().find(|it| it.id == id).cloned();
        let next_version = subject_versions().next_back().map_or(1, |latest| latest.version + 1);
        let is_new = existing_version.is_none();
        let version = existing_version.unwrap_or(v1::SchemaVersion {
            subject,
            version: next_version,
            id,
            is_deleted: false,
        });
        if is_new {
            self.versions.push(version.clone());
        }

        let guid = SchemaGuid::from_bytes(u128::from(id).to_be_bytes()).to_string();
        let schema = Some(v1::RegisteredSchema { id, guid, source: Some(source), name: None });
        Ok(v1::RegisterSchemaResponse { version: Some(version), schema, is_new, error: None })
    }

    /// The id of a schema, which is added if it is new.
    fn intern(&mut self, source: &v1::SchemaSource) -> u32 {
        for (id, schema) in (1..).zip(&self.schemas) {
            if schema == source {
                return id;
            }
        }
        self.schemas.push(source.clone());
        u32::try_from(self.schemas.len()).expect("a test registers few schemas")
    }

    pub(crate) fn announce(
        &mut self,
        request: v1::AnnounceRequest,
    ) -> Result<v1::AnnounceResponse> {
        for announcement in request.announcements {
            let announcement = Announcement::try_from(announcement)
                .map_err(|error| Refusal::new(ErrorCode::Malformed, error))?;
            announcement.check().map_err(|error| Refusal::new(ErrorCode::Malformed, error))?;
            self.announcements.insert(announcement);
        }
        Ok(v1::AnnounceResponse::default())
    }

    pub(crate) fn announcements(&self) -> v1::ListAnnouncementsResponse {
        let announcements = self
            .announcements
            .iter()
            .map(|announcement| v1::StoredAnnouncement {
                announcement: Some(announcement.clone().into()),
                last_day: 0,
            })
            .collect();
        v1::ListAnnouncementsResponse { announcements }
    }
}
