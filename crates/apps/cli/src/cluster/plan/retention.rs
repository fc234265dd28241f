//! Finds the changes that would delete events sooner, so that they can be confirmed or refused.

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::framework::leaders;
use quipu_client::{Admin, Result};
use quipu_types::{TopicName, glob};

use super::{Plan, Planned, Refused, Step};
use crate::cluster::topology::own_settings;

/// The own settings of each topic that may have events.
type UsedTopics = BTreeMap<String, BTreeMap<String, String>>;

impl Plan {
    /// The topics that may delete events sooner after the changes.
    pub(in crate::cluster) async fn shortened_topics(
        &self,
        admin: &Admin,
    ) -> Result<BTreeSet<String>> {
        let deletions = earlier_deletions(admin, &self.changes).await?;
        Ok(deletions.into_iter().flat_map(|(_, topics)| topics).collect())
    }

    /// Refuses each change that may delete events sooner, for a caller that cannot confirm it.
    pub(in crate::cluster) async fn refuse_earlier_deletion(
        &mut self,
        admin: &Admin,
    ) -> Result<()> {
        let deletions = earlier_deletions(admin, &self.changes).await?;
        self.refused.extend(deletions.into_iter().map(|(planned, _)| refusal(planned)));
        Ok(())
    }
}

/// The changes that `quipu topic alter` or `quipu policy` would have to confirm, with their topics.
///
/// Topics that never had an event are exempt, because a client or a component may create one
/// during the first installation, before the topology is applied.
async fn earlier_deletions<'a>(
    admin: &Admin,
    changes: &'a [Planned],
) -> Result<Vec<(&'a Planned, Vec<String>)>> {
    let mut shortening = Vec::new();
    for planned in changes {
        let step = &planned.step;
        if resets_to_changed_policy(step, changes) || deletes_sooner(admin, step).await? {
            shortening.push(planned);
        }
    }
    if shortening.is_empty() {
        return Ok(Vec::new());
    }

    let used = used_topics(admin).await?;
    let deletions = shortening.into_iter().map(|it| (it, affected_topics(it, &used)));
    Ok(deletions.filter(|(_, topics)| !topics.is_empty()).collect())
}

/// Whether the step makes a topic inherit a value that the same plan changes. The cluster previews
/// each change alone, so neither preview shows the result.
fn resets_to_changed_policy(step: &Step, changes: &[Planned]) -> bool {
    let Step::ChangeTopic { name, settings: Some(settings), .. } = step else { return false };
    changes
        .iter()
        .filter(|it| matches!(it.step, Step::SetPolicy(_)) && glob::matches(&it.change.name, name))
        .flat_map(|it| &it.change.details)
        .any(|detail| settings.reset.contains(&detail.key))
}

async fn deletes_sooner(admin: &Admin, step: &Step) -> Result<bool> {
    if let Step::ChangeTopic { settings: Some(change), .. } = step {
        admin.deletes_sooner(change.clone()).await
    } else if let Step::SetPolicy(policy) = step {
        Ok(admin.topics_shortened_by(policy.clone()).await? > 0)
    } else {
        // The cluster does not preview the values to which the topics of a deleted policy return.
        Ok(matches!(step, Step::DeletePolicy(_)))
    }
}

/// The topics that may have events, except for the audit topic, to which no policy applies.
async fn used_topics(admin: &Admin) -> Result<UsedTopics> {
    let mut topics = admin.list_topics().await?;
    // A follower may lag. Without these figures, `complete_topics` queries the leaders.
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.size_bytes = None;
        partition.high_watermark = None;
    }
    leaders::complete_topics(admin, &mut topics).await;

    topics.retain(|topic| topic.partitions.iter().any(|it| it.high_watermark != Some(0)));
    topics.retain(|topic| topic.name != TopicName::AUDIT);
    Ok(topics.iter().map(|topic| (topic.name.clone(), own_settings(topic))).collect())
}

/// The `used` topics to which a change of a topic or of a policy applies.
fn affected_topics(Planned { change, step }: &Planned, used: &UsedTopics) -> Vec<String> {
    let mut topics = Vec::new();
    for (topic, own) in used {
        let is_overridden = matches!(step, Step::SetPolicy(_))
            && change.details.iter().all(|detail| own.contains_key(&detail.key));
        // The name of a topic has no `*`, so it matches only itself.
        if glob::matches(&change.name, topic) && !is_overridden {
            topics.push(topic.clone());
        }
    }
    topics
}

fn refusal(Planned { change, step }: &Planned) -> Refused {
    let name = &change.name;
    let command = if let Step::ChangeTopic { settings: Some(settings), .. } = step {
        format!("quipu topic alter {name}{}", flags(&settings.set))
    } else if let Step::SetPolicy(policy) = step {
        format!("quipu policy set '{name}'{}", flags(&policy.config))
    } else {
        format!("quipu policy delete '{name}'")
    };

    let reason = format!(
        "this change deletes events sooner, permanently and including existing ones: correct the \
         values, or, if it is intended, run `{command}` and repeat the upgrade or sync"
    );
    Refused { kind: change.kind, name: name.clone(), reason }
}

fn flags(settings: &BTreeMap<String, String>) -> String {
    Vec::from_iter(settings.iter().map(|(key, value)| format!(" -c '{key}={value}'"))).concat()
}

#[cfg(test)]
mod tests {
    use quipu_client::{Policy, TopicChange};

    use super::super::{Action, Change, POLICY, TOPIC, deletion, differences};
    use super::*;

    fn retention() -> BTreeMap<String, String> {
        BTreeMap::from([("retention-time".to_owned(), "7m".to_owned())])
    }

    fn shortening(kind: &'static str, name: &str) -> Planned {
        let name = name.to_owned();
        let step = if kind == POLICY {
            Step::SetPolicy(Policy { config: retention(), ..Policy::new(&name) })
        } else {
            let settings = Some(TopicChange { set: retention(), ..TopicChange::new(&name) });
            Step::ChangeTopic { name: name.clone(), replication: None, partitions: None, settings }
        };
        let details = differences(&BTreeMap::new(), &retention());
        Planned { change: Change { kind, name, action: Action::Change, details }, step }
    }

    #[test]
    fn a_change_affects_the_used_topics_that_match_and_do_not_override_it() {
        let used = UsedTopics::from([
            ("fees.v1".to_owned(), BTreeMap::new()),
            ("fees.v2".to_owned(), retention()),
            ("fines.v1".to_owned(), BTreeMap::new()),
        ]);
        for (planned, topics) in [
            (shortening(TOPIC, "fees.v2"), "fees.v2"),
            (shortening(TOPIC, "fees"), ""),
            (shortening(POLICY, "*"), "fees.v1 fines.v1"),
            (shortening(POLICY, "fees.*"), "fees.v1"),
            (shortening(POLICY, "*.v3"), ""),
            (deletion(POLICY, "fees.*", Step::DeletePolicy), "fees.v1 fees.v2"),
        ] {
            assert_eq!(affected_topics(&planned, &used).join(" "), topics, "{planned:?}");
        }
    }

    #[test]
    fn a_reset_counts_if_the_plan_changes_the_value_that_the_topic_inherits() {
        let changes = [shortening(POLICY, "fees.*")];
        for (name, key, counts) in [
            ("fees.v1", "retention-time", true),
            ("fees.v1", "compression", false),
            ("fines.v1", "retention-time", false),
        ] {
            let name = name.to_owned();
            let reset = vec![key.to_owned()];
            let settings = Some(TopicChange { reset, ..TopicChange::new(&name) });
            let step = Step::ChangeTopic { name, replication: None, partitions: None, settings };
            assert_eq!(resets_to_changed_policy(&step, &changes), counts, "{step:?}");
        }
    }

    #[test]
    fn a_refusal_names_the_command_that_makes_the_change() {
        for (kind, name, command) in
            [(TOPIC, "fees.v1", "topic alter fees.v1"), (POLICY, "fees.*", "policy set 'fees.*'")]
        {
            let reason = refusal(&shortening(kind, name)).reason;
            let expected = format!("`quipu {command} -c 'retention-time=7m'`");
            assert!(reason.contains(&expected), "{reason}");
        }
    }
}
