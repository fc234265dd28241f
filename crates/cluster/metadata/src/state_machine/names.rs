//! Changes of aliases and of the naming rule, and their effect on the commands for topics.

use std::sync::Arc;

use quipu_types::TopicName;

use super::find_topic;
use crate::image::Image;
use crate::names::{ALIASES_MAX, NameChange, NameRefusal, Names};
use crate::refusal::Refusal;

pub(super) fn change(image: &mut Image, change: NameChange) -> Result<(), Refusal> {
    change.check_size()?;

    match change {
        NameChange::SetRule(rule) => Arc::make_mut(&mut image.names).rule = rule,
        NameChange::SetAlias { name, topics } => {
            check_alias(image, &name, &topics)?;
            Arc::make_mut(&mut image.names).aliases.insert(name, topics);
        }
        NameChange::DeleteAlias(name) => {
            let removed = Arc::make_mut(&mut image.names).aliases.remove(&name);
            if removed.is_none() {
                return Err(NameRefusal::UnknownAlias { name }.into());
            }
        }
    }
    Ok(())
}

fn check_alias(image: &Image, name: &TopicName, topics: &[TopicName]) -> Result<(), Refusal> {
    debug_assert!(!topics.is_empty(), "the size of an alias is checked first");

    if topics.contains(name) {
        return Err(NameRefusal::ListsItself { name: name.clone() }.into());
    }
    if image.topic(name).is_some() {
        return Err(NameRefusal::TakenByTopic { name: name.clone() }.into());
    }

    for (index, topic) in topics.iter().enumerate() {
        if find_topic(image, topic)?.config.is_store {
            return Err(NameRefusal::ListsStore { name: topic.clone() }.into());
        }
        if topics[..index].contains(topic) {
            return Err(NameRefusal::ListedTwice { name: topic.clone() }.into());
        }
    }

    let aliases = &image.names.aliases;
    if aliases.len() >= ALIASES_MAX && !aliases.contains_key(name) {
        return Err(NameRefusal::TooManyAliases.into());
    }
    Ok(())
}

/// Checks the name of a new topic. `checked_rule` is the rule against which the proposer checked
/// it.
pub(super) fn check_new(
    names: &Names,
    name: &TopicName,
    checked_rule: Option<&str>,
) -> Result<(), NameRefusal> {
    if names.aliases.contains_key(name) {
        return Err(NameRefusal::TakenByAlias { name: name.clone() });
    }
    if names.rule.is_some() && names.rule.as_deref() != checked_rule {
        return Err(NameRefusal::RuleChanged);
    }
    Ok(())
}

/// Checks that no alias lists a topic that is to be deleted.
pub(super) fn check_unused(names: &Names, name: &TopicName) -> Result<(), NameRefusal> {
    match names.aliases.iter().find(|(_, topics)| topics.contains(name)) {
        Some((alias, _)) => Err(NameRefusal::Aliased { name: name.clone(), alias: alias.clone() }),
        None => Ok(()),
    }
}
