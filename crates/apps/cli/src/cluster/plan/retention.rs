//! Refuses the changes that would delete events sooner, for a caller that cannot confirm them.

use std::collections::BTreeMap;

use quipu_client::framework::leaders;
use quipu_client::{Admin, Result};
use quipu_types::{TopicName, glob};

use super::{Plan, Planned, Refused, Step};

impl Plan {
    /// Refuses each change that `quipu topic alter` or `quipu policy set` would have to confirm.
    ///
    /// Topics that never had an event are exempt, because a client or a component may create one
    /// during the first installation, before the topology is applied.
    pub(in crate::cluster) async fn refuse_earlier_deletion(
        &mut self,
        admin: &Admin,
    ) -> Result<()> {
        let mut shortening = Vec::new();
        for planned in &self.changes {
            if deletes_sooner(admin, &planned.step).await? {
                shortening.push(planned);
            }
        }
        if !shortening.is_empty() {
            let used = used_topics(admin).await?;
            self.refused.extend(shortening.into_iter().filter_map(|it| refusal(it, &used)));
        }
        Ok(())
    }
}

async fn deletes_sooner(admin: &Admin, step: &Step) -> Result<bool> {
    if let Step::ChangeTopic { settings: Some(change), .. } = step {
        admin.deletes_sooner(change.clone()).await
    } else if let Step::SetPolicy(policy) = step {
        Ok(admin.topics_shortened_by(policy.clone()).await? > 0)
    } else {
        Ok(false)
    }
}

/// The topics that may have events, except for the audit topic, to which no policy applies.
async fn used_topics(admin: &Admin) -> Result<Vec<String>> {
    let mut topics = admin.list_topics().await?;
    // A follower may lag. Without these figures, `complete_topics` queries the leaders.
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.size_bytes = None;
        partition.high_watermark = None;
    }
    leaders::complete_topics(admin, &mut topics).await;

    topics.retain(|topic| topic.partitions.iter().any(|it| it.high_watermark != Some(0)));
    Ok(topics.into_iter().map(|topic| topic.name).filter(|it| it != TopicName::AUDIT).collect())
}

/// The refusal of a change that deletes events sooner, unless it affects none of the `used` topics.
fn refusal(Planned { change, step }: &Planned, used: &[String]) -> Option<Refused> {
    let name = &change.name;
    let command = if let Step::ChangeTopic { settings: Some(settings), .. } = step
        && used.contains(name)
    {
        format!("quipu topic alter {name}{}", flags(&settings.set))
    } else if let Step::SetPolicy(policy) = step
        && used.iter().any(|topic| glob::matches(name, topic))
    {
        format!("quipu policy set '{name}'{}", flags(&policy.config))
    } else {
        return None;
    };

    let reason = format!(
        "this change deletes events sooner, permanently and including existing ones: correct the \
         values, or, if it is intended, run `{command}` and repeat the upgrade or sync"
    );
    Some(Refused { kind: change.kind, name: name.clone(), reason })
}

fn flags(settings: &BTreeMap<String, String>) -> String {
    Vec::from_iter(settings.iter().map(|(key, value)| format!(" -c '{key}={value}'"))).concat()
}

#[cfg(test)]
mod tests {
    use quipu_client::{Policy, TopicChange};

    use super::super::{Action, Change, POLICY, TOPIC};
    use super::*;

    fn shortening(kind: &'static str, name: &str) -> Planned {
        let name = name.to_owned();
        let config = BTreeMap::from([("retention-time".to_owned(), "7m".to_owned())]);
        let step = if kind == POLICY {
            Step::SetPolicy(Policy { config, ..Policy::new(&name) })
        } else {
            let settings = Some(TopicChange { set: config, ..TopicChange::new(&name) });
            Step::ChangeTopic { name: name.clone(), replication: None, partitions: None, settings }
        };
        Planned { change: Change { kind, name, action: Action::Change, details: Vec::new() }, step }
    }

    #[test]
    fn a_shorter_retention_is_refused_with_its_command_unless_the_topics_are_unused() {
        let used = ["fees.v1".to_owned()];
        for (kind, name, command) in [
            (TOPIC, "fees.v1", Some("topic alter fees.v1")),
            (TOPIC, "fees", None),
            (POLICY, "*", Some("policy set '*'")),
            (POLICY, "fees.*", Some("policy set 'fees.*'")),
            (POLICY, "*.v1", Some("policy set '*.v1'")),
            (POLICY, "fees.v1", Some("policy set 'fees.v1'")),
            (POLICY, "fees", None),
            (POLICY, "hr.*", None),
            (POLICY, "*.v2", None),
        ] {
            let refused = refusal(&shortening(kind, name), &used);
            let advice = refused.as_ref().and_then(|it| it.reason.split('`').nth(1));
            let expected = command.map(|it| format!("quipu {it} -c 'retention-time=7m'"));
            assert_eq!(advice, expected.as_deref(), "{kind} {name}");
        }
    }
}
