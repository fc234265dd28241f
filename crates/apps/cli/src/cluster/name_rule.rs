//! `quipu cluster topic-name-rule`: the rule for the names of new topics.

use quipu_client::Admin;
use serde_json::json;

use crate::args::{Format, Global, NameRuleVerb};
use crate::output;

/// Runs the subcommand.
pub(super) async fn run(global: &Global, admin: &Admin, verb: NameRuleVerb) -> anyhow::Result<()> {
    match verb {
        NameRuleVerb::Show => match admin.describe_names().await?.topic_name_rule {
            rule if global.output == Format::Json => output::json(&json!({ "rule": rule }))?,
            Some(rule) => output::line(&rule)?,
            None => output::note("no topic-name-rule is set"),
        },
        NameRuleVerb::Set { rule, dry_run } => set(global, admin, &rule, dry_run).await?,
        NameRuleVerb::Remove => {
            admin.set_topic_name_rule(None).await?;
            output::note("the topic-name-rule is removed");
        }
    }
    Ok(())
}

async fn set(global: &Global, admin: &Admin, rule: &str, is_dry_run: bool) -> anyhow::Result<()> {
    let topics = if is_dry_run {
        admin.preview_topic_name_rule(Some(rule)).await?
    } else {
        admin.set_topic_name_rule(Some(rule)).await?
    };

    if global.output == Format::Json {
        let document =
            json!({ "rule": rule, "mismatched_topics": topics, "is_dry_run": is_dry_run });
        return output::json(&document);
    }
    if !topics.is_empty() {
        output::note("these existing topics do not match the rule, and are not affected by it:");
        topics.iter().try_for_each(|topic| output::line(topic))?;
    }
    output::note(if is_dry_run {
        "nothing was changed (--dry-run)"
    } else {
        "the topic-name-rule is set"
    });
    Ok(())
}
