//! `quipu topic alias` and `quipu topic aliases`.

use quipu_client::{Admin, Alias};

use crate::args::{Format, Global};
use crate::confirm::confirm;
use crate::output;

/// Sets an alias. Removing a topic from it needs a confirmation.
pub(super) async fn set(
    global: &Global,
    admin: &Admin,
    alias: Alias,
    yes: bool,
) -> anyhow::Result<()> {
    let before = admin.describe_names().await?.aliases.into_iter().find(|it| it.name == alias.name);
    let mut removed_topics = before.map(|before| before.topics).unwrap_or_default();
    removed_topics.retain(|topic| !alias.topics.contains(topic));
    if !removed_topics.is_empty() {
        let effect = format!(
            "removes {} from the alias, so its consumers will not get events that are still unread",
            removed_topics.join(", ")
        );
        confirm(&alias.name, yes, &effect)?;
    }

    admin.set_alias(&alias.name, &alias.topics).await?;
    output::note("running clients follow within 30 s");
    if global.output == Format::Json { output::json(&alias) } else { list(global, &[alias]) }
}

pub(super) fn list(global: &Global, aliases: &[Alias]) -> anyhow::Result<()> {
    output::list(global, aliases, &["alias", "writes", "reads"], |Alias { name, topics }| {
        vec![name.clone(), topics.last().cloned().unwrap_or_default(), topics.join(" ")]
    })
}
