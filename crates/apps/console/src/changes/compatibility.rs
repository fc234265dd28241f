//! Changes the compatibility level of a subject.

use maud::html;
use quipu_client::schemas::{Compatibility, SchemaSettingKey, SettingsChange, VersionAt};
use quipu_gateway::Result;

use super::{Change, Outcome, choice};
use crate::parts::Tone;
use crate::viewer::{Reply, Viewer};

pub(crate) async fn set(viewer: &Viewer) -> Result<Reply> {
    let subject = viewer.name.as_str();
    let schemas = viewer.client().schemas();
    let names = Vec::from_iter(Compatibility::ALL.iter().copied().map(name));
    let names = Vec::from_iter(names.iter().map(String::as_str));
    let fields = html! {
        p {
            "The level decides which new versions are accepted: with backward they must read old "
            "events, with forward old versions must read theirs, and full means both."
        }
        (choice(viewer, "Compatibility", "level", "the registry's default", &names))
    };

    let act = async |is_confirmed: bool| {
        let level = viewer.get::<Compatibility>("level")?;
        // The registry would also accept the settings of a subject that does not exist.
        schemas.version(subject, VersionAt::Latest).await?;
        if is_confirmed {
            let mut change = SettingsChange::default();
            match level {
                Some(_) => change.set.compatibility = level,
                None => change.reset.push(SchemaSettingKey::Compatibility),
            }
            let settings = schemas.change_settings(Some(subject), change).await?.effective;
            let text = format!("The compatibility is now {}.", name(settings.compatibility));
            return Ok(Outcome::done(text, None));
        }

        let before = schemas.settings(Some(subject)).await?.effective.compatibility;
        let after = match level {
            Some(level) => level,
            None => schemas.settings(None).await?.effective.compatibility,
        };
        Ok(preview(before, after))
    };
    let title = format!("Change the compatibility of {subject}");
    Change::new(viewer, title, Some(fields)).run(act).await
}

fn preview(before: Compatibility, after: Compatibility) -> Outcome {
    let preview = html! {
        dl {
            dt { "Now" }
            dd { (name(before)) ": " (meaning(before)) }
            dt { "Afterwards" }
            dd { (name(after)) ": " (meaning(after)) }
        }
        @if before.is_backward() && !after.is_backward() {
            (Tone::Warning.notice("Consumers with a new version may fail on stored events."))
        }
        @if before.is_forward() && !after.is_forward() {
            (Tone::Warning.notice("Consumers with an old version may fail on new events."))
        }
        @if before.is_transitive() && !after.is_transitive() {
            (Tone::Warning.notice("Versions before the latest are no longer compared."))
        }
        p.muted { "This applies to new versions. The existing ones are not checked again." }
    };
    Outcome::Preview(preview, Some(format!("Change to {}", name(after))))
}

fn name(level: Compatibility) -> String {
    level.name().to_lowercase()
}

fn meaning(level: Compatibility) -> String {
    let old = if level.is_transitive() { "every earlier version" } else { "the latest version" };
    match (level.is_backward(), level.is_forward()) {
        (true, true) => format!("a new version and {old} must read each other's events"),
        (true, false) => format!("a new version must read the events of {old}"),
        (false, true) => format!("{old} must read the events of a new version"),
        (false, false) => "every valid schema is accepted".to_owned(),
    }
}
