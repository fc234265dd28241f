//! What a caller can be allowed to do.

use std::fmt;
use std::str::FromStr;

use crate::InvalidAccess;

/// An action on a topic, on a consumer group or on the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Action {
    /// See a topic, its settings and its offsets. Every other action on the topic includes it.
    Describe,
    /// Append events to a topic.
    Publish,
    /// Send a request to a stream of a store. Its name is `STORE/SUBJECT`.
    Request,
    /// Read the events of a topic.
    Subscribe,
    /// Create a topic.
    Create,
    /// Change a topic's settings, or add partitions.
    Alter,
    /// Delete a topic or its events, also by shortening its retention.
    Delete,
    /// Approve a topic that waits for a change ticket, or create it without one.
    Approve,
    /// Be a member of a group, commit its positions and see it.
    Join,
    /// Set the positions of a group.
    Reset,
    /// Delete a group.
    Forget,
    /// See nodes, shards, policies and all groups.
    Inspect,
    /// Drain and remove nodes, move data, finalize upgrades. Includes `Inspect`.
    Operate,
    /// Back up the cluster, which reads all events and settings whatever their rules are.
    Backup,
    /// Manage users, roles and tokens. Includes every other action.
    Govern,
}

impl Action {
    /// The actions on topics.
    pub const ON_TOPICS: [Self; 7] = [
        Self::Describe,
        Self::Publish,
        Self::Subscribe,
        Self::Create,
        Self::Alter,
        Self::Delete,
        Self::Approve,
    ];
    const ON_GROUPS: [Self; 3] = [Self::Join, Self::Reset, Self::Forget];
    const ON_CLUSTER: [Self; 4] = [Self::Inspect, Self::Operate, Self::Backup, Self::Govern];

    /// Every action.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::ON_TOPICS
            .into_iter()
            .chain([Self::Request])
            .chain(Self::ON_GROUPS)
            .chain(Self::ON_CLUSTER)
    }

    /// The word in rules.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Describe => "describe",
            Self::Publish => "publish",
            Self::Request => "request",
            Self::Subscribe => "subscribe",
            Self::Create => "create",
            Self::Alter => "alter",
            Self::Delete => "delete",
            Self::Approve => "approve",
            Self::Join => "join",
            Self::Reset => "reset",
            Self::Forget => "forget",
            Self::Inspect => "inspect",
            Self::Operate => "operate",
            Self::Backup => "backup",
            Self::Govern => "govern",
        }
    }

    /// The name of a permission for this action, without the subject of a request.
    #[must_use]
    pub fn without_subject(self, name: &str) -> &str {
        match name.split_once('/') {
            Some((store, _)) if self == Self::Request => store,
            Some(_) | None => name,
        }
    }

    pub(crate) fn is_on_topics(self) -> bool {
        Self::ON_TOPICS.contains(&self)
    }

    /// Splits `action:name`. The name is empty for an action on the cluster.
    pub(crate) fn split(text: &str) -> Result<(Self, &str), String> {
        let (word, name) = match text.split_once(':') {
            Some((word, name)) => (word, Some(name)),
            None => (text, None),
        };
        let Some(action) = Self::all().find(|action| action.name() == word) else {
            let known_words: Vec<&str> = Self::all().map(Self::name).collect();
            return Err(format!("the action is unknown; use one of {}", known_words.join(", ")));
        };

        if Self::ON_CLUSTER.contains(&action) {
            if name.is_some() {
                return Err(format!("{word} applies to the cluster; write it without a name"));
            }
            return Ok((action, ""));
        }
        match name {
            None | Some("") => Err(format!("the name is missing; write {word}:NAME")),
            Some(name) => Ok((action, name)),
        }
    }
}

/// An action on one name, written `publish:fees`, or on the cluster, written `inspect`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Permission {
    pub action: Action,
    /// The topic or group. It is empty for an action on the cluster.
    pub name: String,
}

impl Permission {
    /// Whether this is `create` without a topic name. It asks whether the caller may create any
    /// topic at all, before a name has been chosen.
    #[must_use]
    pub fn is_any_create(&self) -> bool {
        self.action == Action::Create && self.name.is_empty()
    }
}

impl FromStr for Permission {
    type Err = InvalidAccess;

    fn from_str(text: &str) -> Result<Self, InvalidAccess> {
        if text == Action::Create.name() {
            return Ok(Self { action: Action::Create, name: String::new() });
        }

        let (action, name) = Action::split(text).map_err(|why| {
            InvalidAccess::Invalid(format!("{:?}: {why}", format!("{text:.300}")))
        })?;
        Ok(Self { action, name: name.to_owned() })
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.action.name())?;
        if self.name.is_empty() {
            return Ok(());
        }

        f.write_str(":")?;
        // Escape the name. It comes from a client, which could otherwise forge a line in a log.
        for character in self.name.chars() {
            if character.is_control() {
                write!(f, "{}", character.escape_default())?;
            } else {
                write!(f, "{character}")?;
            }
        }
        Ok(())
    }
}
