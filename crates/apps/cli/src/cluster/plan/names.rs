//! Computes the changes of the naming rule and of aliases that a topology file requires.

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::Admin;

use super::super::topology::{AliasSpec, Topology};
use super::{Action, Change, Plan, Planned, Step, Undeclared, deletion, detail};

const SETTING: &str = "setting";
const RULE: &str = "topic-name-rule";
const ALIAS: &str = "alias";

impl Plan {
    /// Adds the change of the naming rule. Returns the new rule if it changes; empty means none.
    pub(super) async fn compare_name_rule<'a>(
        &mut self,
        admin: &Admin,
        topology: &'a Topology,
    ) -> quipu_client::Result<Option<&'a str>> {
        let Some(declared) = topology.topic_name_rule.as_deref() else { return Ok(None) };
        let before = admin.describe_names().await?.topic_name_rule;
        let after = if declared.is_empty() { None } else { Some(declared) };
        if before.as_deref() == after {
            self.unchanged += 1;
            return Ok(None);
        }

        let details = vec![detail("rule", before, after)];
        let change =
            Change { kind: SETTING, name: RULE.to_owned(), action: Action::Change, details };
        let planned = Planned { change, step: Step::SetNameRule(after.map(str::to_owned)) };
        let preview = admin.preview_topic_name_rule(after).await;
        let new_rule = if preview.is_ok() { Some(declared) } else { None };
        self.add_preview(SETTING, RULE, preview, |_| Some(planned))?;
        Ok(new_rule)
    }

    /// Adds the changes of aliases. They are validated here and not by the cluster, because their
    /// topics may not exist yet. `topics` are those that exist now.
    pub(super) async fn compare_aliases<'a>(
        &mut self,
        admin: &Admin,
        topology: &'a Topology,
        mut topics: BTreeSet<&'a str>,
        undeclared: Undeclared,
    ) -> quipu_client::Result<()> {
        let Some(declared) = &topology.aliases else { return Ok(()) };
        let mut present: BTreeMap<_, _> = admin
            .describe_names()
            .await?
            .aliases
            .into_iter()
            .map(|alias| (alias.name, alias.topics))
            .collect();
        if undeclared == Undeclared::Prune {
            // Only the declared topics will remain.
            topics.clear();
        }
        topics.extend(topology.topics.iter().map(|topic| topic.name.as_str()));

        for spec in declared {
            let before = present.remove(&spec.name);
            if topics.contains(spec.name.as_str()) {
                self.refuse(ALIAS, &spec.name, "a topic has this name: choose another".to_owned());
            } else if let Some(missing) =
                spec.topics.iter().find(|it| !topics.contains(it.as_str()))
            {
                self.refuse(ALIAS, &spec.name, format!("{missing} is not a topic: declare it"));
            } else if before.as_ref() == Some(&spec.topics) {
                self.unchanged += 1;
            } else {
                self.changes.push(alias_change(spec, before));
            }
        }

        self.prune(present.keys().map(|name| deletion(ALIAS, name, Step::DeleteAlias)), undeclared);
        Ok(())
    }
}

fn alias_change(spec: &AliasSpec, before: Option<Vec<String>>) -> Planned {
    let AliasSpec { name, topics } = spec.clone();
    let action = if before.is_none() { Action::Create } else { Action::Change };
    let removes_topics = before.iter().flatten().any(|topic| !topics.contains(topic));
    let details = vec![detail("topics", before.map(|it| it.join(" ")), Some(topics.join(" ")))];
    let change = Change { kind: ALIAS, name: name.clone(), action, details };
    Planned { change, step: Step::SetAlias { name, topics, removes_topics } }
}
