//! The permission to read a schema by its id. The caller needs `describe` on a subject that has the
//! schema, or on a topic that uses one of those subjects. Topics count because a deserializer knows
//! only the id, and usually has no rule for subjects.

use std::collections::{BTreeMap, BTreeSet};

use quipu_access::{AccessError, Action, Grants, Verdict};
use quipu_metadata::{ConfigKey, Image, Setting};
use quipu_registry::InvalidRecord;
use quipu_types::announcement::event_type_of;
use quipu_types::dead_letters::TOPIC_SUFFIX;
use quipu_types::schema::SchemaId;

use super::schemas::PREFIX;
use super::{Caller, Rights};
use crate::topics::ConfigTexts;

/// Maximum number of schemas for which one produce request gets detailed validation errors. It
/// bounds the cost of the permission checks, each of which scans all versions and all topics.
const DETAILED_SCHEMAS_MAX: usize = 16;

impl Rights<'_> {
    /// Whether the rules allow reading a schema, even if they are not enforced yet.
    fn may_read_schema(&self, id: SchemaId) -> bool {
        self.grants.as_ref().is_none_or(|grants| may_read_schema(grants, &self.known.image, id))
    }
}

impl Caller {
    /// Removes the details from validation errors whose schema the caller may not read. The details
    /// quote the schema, and a publisher selects the subject with `ce_type`, so it could otherwise
    /// read a hidden schema by sending invalid values.
    pub(super) fn hide_schemas<'a>(&self, reports: impl Iterator<Item = &'a mut InvalidRecord>) {
        let mut readable = BTreeMap::new();
        for report in reports {
            // Only the report about a mismatching value has a path.
            let (Some(id), Some(_)) = (report.schema, &report.path) else { continue };
            let is_within_limit = readable.len() < DETAILED_SCHEMAS_MAX;
            let is_readable = *readable.entry(id).or_insert_with(|| {
                let Ok(rights) = self.rights() else { return false };
                !rights.is_enforced() || (is_within_limit && rights.may_read_schema(id))
            });
            if !is_readable {
                report.message = format!(
                    "the value does not match schema {id}: the details need describe on its subject"
                );
                report.event_type = None;
                report.path = None;
            }
        }
    }

    /// Checks that the caller may read a schema. A denial does not name the schema's subjects.
    pub(super) async fn require_schema(&self, id: SchemaId) -> Result<(), AccessError> {
        let rights = self.rights_for(|rights| rights.may_read_schema(id)).await?;
        if rights.may_read_schema(id) {
            return Ok(());
        }
        let name = format!("(a subject or topic with schema {id})");
        rights.check_with(Action::Describe, &name, |_| Verdict::NoRule)
    }

    /// Checks `describe` on the subjects that the settings of a topic name, because every user of the
    /// topic may then read their schemas. An invalid setting is left to the operation to reject.
    pub(super) async fn require_subjects(&self, config: &ConfigTexts) -> Result<(), AccessError> {
        let setting = |key: ConfigKey| Setting::parse(key.name(), config.get(key.name())?).ok();
        let mut subjects = Vec::new();
        if let Some(Setting::SchemaSubject(Some(subject))) = setting(ConfigKey::SchemaSubject) {
            subjects.push(format!("{PREFIX}{subject}"));
        }
        if let Some(Setting::EventTypes(Some(types))) = setting(ConfigKey::EventTypes) {
            subjects.extend(types.split(',').map(|name| format!("{PREFIX}{name}")));
        }

        for subject in subjects {
            self.require(Action::Describe, &subject).await?;
        }
        Ok(())
    }
}

fn may_read_schema(grants: &Grants, image: &Image, id: SchemaId) -> bool {
    if grants.judge_prefix(Action::Describe, PREFIX).is_allowed() {
        return true;
    }

    let may_see_topic = |topic: &str| {
        grants.judge(Action::Describe, topic).is_allowed()
            || grants.judge(Action::Subscribe, &format!("{topic}{TOPIC_SUFFIX}")).is_allowed()
    };

    let record_name = image.schemas.schema(id).and_then(|schema| schema.name.as_deref());
    let mut subjects = BTreeSet::new();
    for (subject, _) in image.schemas.all_versions().filter(|(_, version)| version.id == id) {
        let name = format!("{PREFIX}{subject}");
        if grants.denies(Action::Describe, &name) {
            continue;
        }
        if grants.judge(Action::Describe, &name).is_allowed()
            || topic_of(subject.as_str(), record_name).is_some_and(may_see_topic)
        {
            return true;
        }
        subjects.insert(subject.as_str());
    }

    let types: BTreeSet<&str> =
        subjects.iter().flat_map(|subject| [*subject, event_type_of(subject)]).collect();
    image.topics.values().any(|topic| {
        let mut listed_types = topic.config.event_types.iter().flat_map(|list| list.split(','));
        let is_used = topic
            .config
            .schema_subject
            .as_deref()
            .is_some_and(|subject| subjects.contains(subject))
            || listed_types.any(|name| types.contains(name));
        is_used && may_see_topic(topic.name.as_str())
    })
}

/// The topic after which serializers name a subject: `T-key`, `T-value`, or `T-` and the name of the
/// schema's record, with or without its namespace.
fn topic_of<'a>(subject: &'a str, record_name: Option<&str>) -> Option<&'a str> {
    let (topic, suffix) = subject.rsplit_once('-')?;
    let is_record =
        record_name.is_some_and(|name| name.rsplit('.').next() == suffix.rsplit('.').next());
    if is_record || matches!(suffix, "key" | "value") { Some(topic) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_belongs_to_the_topic_that_it_is_named_after() {
        for (subject, topic) in [
            ("late-fees-value", Some("late-fees")),
            ("fees-key", Some("fees")),
            ("fees-org.court.Fee", Some("fees")),
            ("fees-secret", None),
            ("Fee", None),
        ] {
            assert_eq!(topic_of(subject, Some("Fee")), topic, "{subject}");
        }
    }
}
