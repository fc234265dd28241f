//! Rules: an action and a pattern of names.

use std::fmt;
use std::str::FromStr;

use quipu_types::TopicName;
use quipu_types::dead_letters::TOPIC_SUFFIX;
use serde::{Deserialize, Serialize};

use crate::{Action, InvalidAccess};

const BYTES_MAX: usize = 300;

/// The prefixes of Quipu's own names and of schema subjects. A placeholder never stands for them.
const RESERVED_PREFIXES: [&str; 3] = ["__", "quipu.", "schema."];

/// A rule such as `publish:court.*`. The name is exact or ends in `*`. `{user}` stands for the
/// caller and `{tenant}` for the caller's tenant. In the name of a group, `\` escapes the next
/// character.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rule {
    text: String,
    pub(crate) action: Action,
    parts: Vec<Part>,
    is_prefix: bool,
    /// For `request:STORE/SUBJECT`, the rule `describe:STORE`.
    store: Option<Box<Self>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    User,
    Tenant,
}

/// The names that a request affects.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target<'a> {
    /// One name.
    Name(&'a str),
    /// Every name with this prefix.
    Prefix(&'a str),
}

impl Target<'_> {
    /// The target of an action on the cluster, whose rules have an empty name.
    pub(crate) const CLUSTER: Self = Self::Name("");
}

/// The values of `{user}` and `{tenant}` for a caller.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placeholders<'a> {
    pub(crate) user: &'a str,
    pub(crate) tenant: Option<&'a str>,
}

impl Part {
    const fn is_placeholder(&self) -> bool {
        matches!(self, Self::User | Self::Tenant)
    }

    /// Returns `None` for `{tenant}` if the caller has no tenant.
    fn text<'a>(&'a self, values: Placeholders<'a>) -> Option<&'a str> {
        match self {
            Self::Text(text) => Some(text),
            Self::User => Some(values.user),
            Self::Tenant => values.tenant,
        }
    }
}

impl Rule {
    /// Whether an issuer may grant this rule as a scope. It never may for an internal topic.
    pub(crate) fn is_grantable(&self) -> bool {
        if let Some(store) = &self.store {
            return store.is_grantable();
        }
        if !matches!(self.action, Action::Publish | Action::Subscribe | Action::Describe) {
            return false;
        }
        match self.parts.as_slice() {
            [Part::Text(text)] => !TopicName::is_reserved(text),
            // All reserved names start with `__`, and the value of the placeholder that follows
            // could complete one, as in `__{user}`.
            [Part::Text(text), ..] => !text.starts_with("__"),
            [] | [Part::User | Part::Tenant, ..] => true,
        }
    }

    /// Whether `{user}` is part of a topic name. A topic name has no `/`, so such a rule matches no
    /// topic for a user with a prefix, such as `corp/ana`.
    #[must_use]
    pub fn has_user_in_topic(&self) -> bool {
        let rule = self.store.as_deref().unwrap_or(self);
        rule.action.is_on_topics() && rule.parts.contains(&Part::User)
    }

    pub(crate) fn has_tenant(&self) -> bool {
        self.parts.contains(&Part::Tenant)
    }

    /// Whether the rule, as an allow rule, matches all names of the target. For a caller without a
    /// tenant, a rule with `{tenant}` matches nothing.
    pub(crate) fn covers(&self, values: Placeholders<'_>, target: Target<'_>) -> bool {
        let (Target::Name(name) | Target::Prefix(name)) = target;
        let Some(rest) = self.strip_from(values, name) else { return false };
        if self.ambiguity(values, name).is_some() {
            return false;
        }

        if self.is_prefix {
            // `*` never matches an internal topic.
            !(self.action.is_on_topics() && TopicName::is_reserved(name))
        } else {
            rest.is_empty() && matches!(target, Target::Name(_))
        }
    }

    /// Whether this is a rule for requests, and matches the store.
    pub(crate) fn covers_store(&self, values: Placeholders<'_>, store: &str) -> bool {
        self.store.as_ref().is_some_and(|rule| rule.covers(values, Target::Name(store)))
    }

    /// Whether the rule, as a deny rule, matches any name of the target. For a caller without a
    /// tenant, a rule with `{tenant}` matches everything.
    pub(crate) fn touches(&self, values: Placeholders<'_>, target: Target<'_>) -> bool {
        if values.tenant.is_none() && self.has_tenant() {
            return true;
        }

        let (Target::Name(name) | Target::Prefix(name)) = target;
        if self.strip_from(values, name).is_some_and(|rest| self.is_prefix || rest.is_empty()) {
            return true;
        }

        // The rule may be narrower than the target, as `court.fees` is for the prefix `court.`.
        let Target::Prefix(prefix) = target else { return false };
        let rule_name: String = self.parts.iter().filter_map(|part| part.text(values)).collect();
        rule_name.starts_with(prefix)
    }

    /// What is left of a name after the text and the placeholders of the rule. `None` if the name
    /// does not start with them.
    fn strip_from<'a>(&self, values: Placeholders<'_>, name: &'a str) -> Option<&'a str> {
        self.parts.iter().try_fold(name, |rest, part| rest.strip_prefix(part.text(values)?))
    }

    /// Why a name that the placeholders match may nevertheless not be the caller's. Under
    /// `{user}.*`, the users `ana` and `ana.smith` would otherwise share `ana.smith.results`.
    pub(crate) fn ambiguity(&self, values: Placeholders<'_>, name: &str) -> Option<&'static str> {
        let contains_separator = |pair: &[Part]| match pair {
            [placeholder @ (Part::User | Part::Tenant), Part::Text(next)] => {
                let value = placeholder.text(values).unwrap_or_default();
                next.starts_with(|separator: char| value.contains(separator))
            }
            _ => false,
        };
        let is_dead_letter_suffix = |part: &Part| {
            let Some(value) = part.text(values) else { return false };
            part.is_placeholder() && value.rsplit('.').next() == TOPIC_SUFFIX.strip_prefix('.')
        };

        let why = if self.lacks_separator() {
            "a placeholder is not followed by a separator"
        } else if self.parts.windows(2).any(contains_separator) {
            "the value of a placeholder contains the character that follows it"
        } else if self.parts.first().is_some_and(Part::is_placeholder)
            && RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        {
            "names that start with __, quipu. or schema. are reserved"
        } else if TopicName::is_reserved(name) && self.parts.iter().any(Part::is_placeholder) {
            "a placeholder cannot complete the name of an internal topic"
        } else if name.ends_with(TOPIC_SUFFIX) && self.parts.iter().any(is_dead_letter_suffix) {
            "a placeholder cannot stand for the ending .dlq"
        } else {
            return None;
        };

        let matches_name = self.strip_from(values, name).is_some();
        if matches_name { Some(why) } else { None }
    }

    /// Whether a placeholder is directly followed by `*` or another placeholder. A name then does
    /// not show where the placeholder's value ends: for the user `ana`, `{user}*` would also cover
    /// the names of `anabel`.
    fn lacks_separator(&self) -> bool {
        (self.is_prefix && self.parts.last().is_some_and(Part::is_placeholder))
            || self.parts.windows(2).any(|pair| pair.iter().all(Part::is_placeholder))
    }

    fn parse(text: &str) -> Result<Self, String> {
        if text.len() > BYTES_MAX {
            return Err(format!("it has {} bytes; at most {BYTES_MAX} are allowed", text.len()));
        }

        let (action, mut rest) = Action::split(text)?;
        let store = if action == Action::Request { Some(Self::parse_store(rest)?) } else { None };
        let mut rule =
            Self { text: text.to_owned(), action, parts: Vec::new(), is_prefix: false, store };
        loop {
            if let Some(after) = rest.strip_prefix("{user}") {
                rule.parts.push(Part::User);
                rest = after;
                continue;
            }
            if let Some(after) = rest.strip_prefix("{tenant}") {
                rule.parts.push(Part::Tenant);
                rest = after;
                continue;
            }

            let mut chars = rest.chars();
            let literal = match chars.next() {
                None => return Ok(rule),
                Some('*') if rest == "*" => return Ok(Self { is_prefix: true, ..rule }),
                Some('*') => return Err("* is allowed only at the end of the name".to_owned()),
                Some('{') => return Err("the placeholders are {user} and {tenant}".to_owned()),
                Some('\\') => chars.next().ok_or("a character must follow \\")?,
                Some(other) => other,
            };

            let is_valid_in_topic_name =
                literal.is_ascii_alphanumeric() || matches!(literal, '.' | '_' | '-');
            if literal.is_control() || (action.is_on_topics() && !is_valid_in_topic_name) {
                return Err(format!(
                    "the name cannot contain {literal:?}; write one name per rule"
                ));
            }

            match rule.parts.last_mut() {
                Some(Part::Text(text)) => text.push(literal),
                _ => rule.parts.push(Part::Text(literal.into())),
            }
            rest = chars.as_str();
        }
    }

    /// Checks the name in a rule for requests, and returns the rule that describes its stores.
    fn parse_store(name: &str) -> Result<Box<Self>, String> {
        let parse_part = |part: &str| Self::parse(&format!("describe:{part}")).map(Box::new);
        match name.split_once('/') {
            Some((store, subject)) if !store.is_empty() && !subject.is_empty() => {
                // A subject has the same characters as the name of a topic.
                parse_part(subject)?;
                parse_part(store)
            }
            None if name.ends_with('*') => parse_part(name),
            Some(_) | None => Err("write request:STORE/SUBJECT, or request:STORE/*".to_owned()),
        }
    }

    /// Parses a list of rules.
    ///
    /// # Errors
    /// Describes the first rule that is invalid.
    pub fn parse_all(texts: &[impl AsRef<str>]) -> Result<Vec<Self>, InvalidAccess> {
        texts.iter().map(|text| text.as_ref().parse()).collect()
    }

    /// Parses the allow rules of a new role, or the scopes of a new token. Unlike stored rules, they
    /// must have a separator after each placeholder.
    ///
    /// # Errors
    /// Describes the first rule that is invalid.
    pub fn parse_allowing(texts: &[impl AsRef<str>]) -> Result<Vec<Self>, InvalidAccess> {
        let rules = Self::parse_all(texts)?;
        match rules.iter().find(|rule| rule.lacks_separator()) {
            None => Ok(rules),
            Some(rule) => Err(InvalidAccess::Invalid(format!(
                "rule {:?}: the placeholder would also match the start of a longer name; put a \
                 separator after it, as in {{tenant}}.*",
                rule.text
            ))),
        }
    }
}

impl FromStr for Rule {
    type Err = InvalidAccess;

    fn from_str(text: &str) -> Result<Self, InvalidAccess> {
        Self::parse(text).map_err(|why| {
            InvalidAccess::Invalid(format!("rule {:?}: {why}", format!("{text:.300}")))
        })
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl TryFrom<String> for Rule {
    type Error = InvalidAccess;

    fn try_from(text: String) -> Result<Self, InvalidAccess> {
        text.parse()
    }
}

impl From<Rule> for String {
    fn from(rule: Rule) -> Self {
        rule.text
    }
}
