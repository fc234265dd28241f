//! `quipu policy`: settings that topics inherit based on their names.

use quipu_client::{Enforcement, Policy};

use crate::args::{Format, Global, PolicyVerb};
use crate::confirm::{confirm, confirm_or_warn, warn_of_effect};
use crate::topic::parse_config;
use crate::{connect, output};

const DRY_RUN: &str = "nothing was changed (--dry-run)";

/// Runs the subcommand.
pub fn run(global: &Global, verb: PolicyVerb) -> anyhow::Result<()> {
    connect::block_on(async {
        let admin = connect::client(global).await?.admin();
        match verb {
            PolicyVerb::Set { pattern, config, dry_run, yes } => {
                let policy = Policy { config: parse_config(&config)?, ..Policy::new(pattern) };
                let count = if yes { 0 } else { admin.topics_shortened_by(policy.clone()).await? };
                if count > 0 {
                    let effect = format!(
                        "shortens the retention of {count} topic(s), which deletes events permanently"
                    );
                    confirm_or_warn(&policy.pattern, dry_run, &effect)?;
                }

                let stored_policy = if dry_run {
                    admin.preview_set_policy(policy).await?
                } else {
                    admin.set_policy(policy).await?
                };
                if stored_policy.config.get("require-ticket").is_some_and(|value| value == "true")
                    && admin
                        .who_am_i()
                        .await
                        .is_ok_and(|caller| caller.enforcement != Enforcement::Require)
                {
                    output::note(
                        "note: require-ticket has no effect unless auth.client is require",
                    );
                }

                show(global, &[stored_policy])?;
                if dry_run {
                    output::note(DRY_RUN);
                }
                Ok(())
            }
            PolicyVerb::List => {
                let policies = admin.list_policies().await?;
                match global.output {
                    Format::Json => output::json(&policies),
                    Format::Raw | Format::Table => show(global, &policies),
                }
            }
            PolicyVerb::Delete { pattern, yes, dry_run } => {
                let effect = "makes topics fall back to other policies or the defaults; a shorter \
                              retention there deletes events permanently";
                if dry_run {
                    warn_of_effect(effect);
                    show(global, &[admin.preview_delete_policy(&pattern).await?])?;
                    output::note(DRY_RUN);
                    return Ok(());
                }

                confirm(&pattern, yes, effect)?;
                let deleted = admin.delete_policy(&pattern).await?;
                output::note(&format!(
                    "policy {} is deleted; {} topics had a setting from it",
                    deleted.pattern, deleted.topics
                ));
                Ok(())
            }
        }
    })
}

/// Prints one JSON object per policy, or a table with one row per setting.
fn show(global: &Global, policies: &[Policy]) -> anyhow::Result<()> {
    match global.output {
        Format::Json => policies.iter().try_for_each(output::json),
        Format::Raw => policies.iter().try_for_each(|policy| output::line(&policy.pattern)),
        Format::Table => {
            let rows = policies.iter().flat_map(|policy| {
                policy.config.iter().map(|(key, value)| {
                    let topics = policy.topics.to_string();
                    vec![policy.pattern.clone(), key.clone(), value.clone(), topics]
                })
            });
            output::table(&["pattern", "setting", "value", "topics"], rows)
        }
    }
}
