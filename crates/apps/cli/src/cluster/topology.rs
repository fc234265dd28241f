//! The topology file, which declares a cluster's topics, policies, roles and users. This is the
//! only module that uses YAML.

mod issuers;

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::queue::Queue;
use quipu_client::{Alias, Issuer, Names, Policy, Role, TopicDescription, User, UserGroup};
use quipu_types::queue::QueueSettings;
use serde::{Deserialize, Serialize};

use super::quota_spec::QuotaSpec;

use issuers::{IssuerSpec, UserGroupSpec};

/// The only format version so far. A change that old readers would misread requires a new version.
pub(super) const API_VERSION: &str = "quipu/v1";
/// Size limit, far above that of any handwritten file.
const BYTES_MAX: usize = 16 << 20;

/// Topics, policies, roles and users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Topology {
    /// [`API_VERSION`].
    pub(super) api_version: String,
    /// The rule for the names of new topics; empty for no rule. `None` if the file does not manage
    /// the rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) topic_name_rule: Option<String>,
    /// The topics, identified by name, in any order.
    #[serde(default)]
    pub(super) topics: Vec<TopicSpec>,
    /// The policies, identified by pattern, in any order.
    #[serde(default)]
    pub(super) policies: Vec<PolicySpec>,
    /// The aliases. `None` if the file does not manage aliases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) aliases: Option<Vec<AliasSpec>>,
    /// The roles other than the built-in ones. `None` if the file does not manage roles.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) roles: Option<Vec<RoleSpec>>,
    /// The users. `None` if the file does not manage users. Tokens are never part of a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) users: Option<Vec<UserSpec>>,
    /// The quotas. `None` if the file does not manage quotas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) quotas: Option<Vec<QuotaSpec>>,
    /// The issuers of JWTs. `None` if the file does not manage issuers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) issuers: Option<Vec<IssuerSpec>>,
    /// The user groups. `None` if the file does not manage user groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) groups: Option<Vec<UserGroupSpec>>,
}

/// An alias with all its topics. Publishers write to the last one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AliasSpec {
    pub(super) name: String,
    pub(super) topics: Vec<String>,
}

/// A role with all its rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RoleSpec {
    name: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    allow: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    deny: Vec<String>,
}

/// A user with all its roles. Applying a file never enables a user that was disabled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct UserSpec {
    name: String,
    #[serde(default)]
    pub(super) roles: Vec<String>,
    #[serde(default, rename = "disabled", skip_serializing_if = "std::ops::Not::not")]
    is_disabled: bool,
}

impl From<RoleSpec> for Role {
    fn from(RoleSpec { name, allow, deny }: RoleSpec) -> Self {
        Self { name, allow, deny, is_built_in: false }
    }
}

impl From<UserSpec> for User {
    fn from(UserSpec { name, roles, is_disabled }: UserSpec) -> Self {
        Self { name, roles, is_disabled }
    }
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TopicSpec {
    pub(super) name: String,
    /// The number of partitions. If omitted, an existing topic keeps its count and a new topic gets
    /// that of a policy, or else 1, or 12 for a store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) partitions: Option<u32>,
    /// The replication factor. If omitted, an existing topic keeps its value and a new topic gets
    /// that of a policy, or else the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) replication: Option<u32>,
    /// The topic's own settings.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) config: BTreeMap<String, String>,
    /// The topic's queues. `None` if the file does not manage them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) queues: Option<Vec<QueueSpec>>,
}

/// A queue. A new one starts at the earliest record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QueueSpec {
    pub(super) name: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) config: BTreeMap<String, String>,
}

/// A policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PolicySpec {
    pub(super) pattern: String,
    pub(super) config: BTreeMap<String, String>,
}

/// The fields that every version of the format has.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AnyVersion {
    api_version: Option<String>,
}

/// The reason why a topology file is invalid, and where.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidTopology {
    /// Invalid YAML, an unknown field, or a value of the wrong type.
    #[error("{at}{reason}")]
    Syntax { at: String, reason: String },
    /// Written for another release.
    #[error(
        "apiVersion is {found:?}, this release reads {API_VERSION:?}: use the quipu command of \
         the release that the file was written for, or regenerate the file with `quipu cluster \
         export`"
    )]
    Version { found: String },
    /// No version.
    #[error("apiVersion is missing: begin the file with `apiVersion: {API_VERSION}`")]
    NoVersion,
    /// A name is declared twice.
    #[error("{kind} {name:?} is declared twice: keep one of the two")]
    Twice { kind: &'static str, name: String },
    /// Too large.
    #[error("the file has {bytes} bytes; the limit is {BYTES_MAX}")]
    TooLarge { bytes: usize },
}

impl From<serde_saphyr::Error> for InvalidTopology {
    fn from(error: serde_saphyr::Error) -> Self {
        let location = error
            .location()
            .map(|at| format!("line {}, column {}", at.line(), at.column()))
            .unwrap_or_default();
        // Drop the source excerpt, so that the message is one line like every other error. Show the
        // location first, and only once.
        let message =
            error.without_snippet().render_with_formatter(&serde_saphyr::UserMessageFormatter);
        let line = message.lines().next().unwrap_or_default();
        let reason = line.strip_suffix(&format!(" at {location}")).unwrap_or(line).to_owned();
        let at = if location.is_empty() { location } else { format!("{location}: ") };
        Self::Syntax { at, reason }
    }
}

impl Topology {
    /// Reads a file's text.
    pub(super) fn parse(text: &str) -> Result<Self, InvalidTopology> {
        if text.len() > BYTES_MAX {
            return Err(InvalidTopology::TooLarge { bytes: text.len() });
        }

        let text = quipu_client::framework::trim_yaml(text);
        let header: AnyVersion = serde_saphyr::from_str(text)?;
        match header.api_version {
            Some(found) if found == API_VERSION => {}
            Some(found) => return Err(InvalidTopology::Version { found }),
            None => return Err(InvalidTopology::NoVersion),
        }

        // Templates, such as those of Helm, often quote numbers.
        let options = serde_saphyr::options! { coerce_quoted_scalars: true };
        let topology: Self = serde_saphyr::from_str_with_options(text, options)?;
        ensure_unique("topic", topology.topics.iter().map(|topic| &topic.name))?;
        for topic in &topology.topics {
            ensure_unique("queue", topic.queues.iter().flatten().map(|queue| &queue.name))?;
        }
        ensure_unique("policy", topology.policies.iter().map(|policy| &policy.pattern))?;
        ensure_unique("alias", topology.aliases.iter().flatten().map(|alias| &alias.name))?;
        ensure_unique("role", topology.roles.iter().flatten().map(|role| &role.name))?;
        ensure_unique("user", topology.users.iter().flatten().map(|user| &user.name))?;
        ensure_unique("issuer", topology.issuers.iter().flatten().map(|issuer| &issuer.name))?;
        ensure_unique("user group", topology.groups.iter().flatten().map(|group| &group.name))?;
        Ok(topology)
    }

    /// Declares a role without rules, and adds it to each user and user group, if there is any.
    pub(super) fn mark(&mut self, role: &str) {
        let of_users = self.users.iter_mut().flatten().map(|user| &mut user.roles);
        let of_groups = self.groups.iter_mut().flatten().map(|group| &mut group.roles);
        let role_lists: Vec<_> = of_users.chain(of_groups).collect();
        if role_lists.is_empty() {
            return;
        }

        for roles in role_lists {
            roles.push(role.to_owned());
        }
        let marker = RoleSpec { name: role.to_owned(), allow: Vec::new(), deny: Vec::new() };
        self.roles.get_or_insert_default().push(marker);
    }

    /// The file's text.
    pub(super) fn text(&self) -> anyhow::Result<String> {
        Ok(serde_saphyr::to_string(self)?)
    }

    /// The topology of a cluster. Topics have only their own settings, not inherited ones.
    pub(super) fn of(topics: &[TopicDescription], policies: &[Policy]) -> anyhow::Result<Self> {
        let mut topics = topics
            .iter()
            .map(|topic| {
                Ok(TopicSpec {
                    name: topic.name.clone(),
                    partitions: Some(u32::try_from(topic.partitions.len())?),
                    replication: Some(topic.replication),
                    config: own_settings(topic),
                    queues: None,
                })
            })
            .collect::<anyhow::Result<Vec<_>>>()?;
        topics.sort_by(|a, b| a.name.cmp(&b.name));

        let mut policies: Vec<PolicySpec> = policies
            .iter()
            .map(|it| PolicySpec { pattern: it.pattern.clone(), config: it.config.clone() })
            .collect();
        policies.sort_by(|a, b| a.pattern.cmp(&b.pattern));
        Ok(Self { api_version: API_VERSION.to_owned(), topics, policies, ..Self::default() })
    }

    /// Adds the queues of a cluster, with the settings that differ from the defaults.
    pub(super) fn with_queues(mut self, queues: Vec<Queue>) -> Self {
        let defaults = QueueSettings::default().to_map();
        for Queue { topic, name, settings: mut config, .. } in queues {
            config.retain(|key, value| defaults.get(key) != Some(&*value));
            if let Ok(index) = self.topics.binary_search_by(|it| it.name.cmp(&topic)) {
                self.topics[index].queues.get_or_insert_default().push(QueueSpec { name, config });
            }
        }
        self
    }

    /// Adds the naming rule and the aliases of a cluster, if it has any.
    pub(super) fn with_names(self, Names { topic_name_rule, aliases }: Names) -> Self {
        let aliases: Vec<_> =
            aliases.into_iter().map(|Alias { name, topics }| AliasSpec { name, topics }).collect();
        Self { topic_name_rule, aliases: non_empty(aliases), ..self }
    }

    /// Adds the issuers and user groups of a cluster, if it has any.
    pub(super) fn with_issuers(self, issuers: Vec<Issuer>, groups: Vec<UserGroup>) -> Self {
        Self {
            issuers: non_empty(issuers.into_iter().map(IssuerSpec::from).collect()),
            groups: non_empty(groups.into_iter().map(UserGroupSpec::from).collect()),
            ..self
        }
    }

    /// Adds the roles and users of a cluster, if it has any.
    pub(super) fn with_access(self, roles: Vec<Role>, users: Vec<User>) -> Self {
        let roles: Vec<_> = roles
            .into_iter()
            .filter(|role| !role.is_built_in)
            .map(|Role { name, allow, deny, .. }| RoleSpec { name, allow, deny })
            .collect();
        let users: Vec<_> = users
            .into_iter()
            .map(|User { name, roles, is_disabled }| UserSpec { name, roles, is_disabled })
            .collect();
        Self { roles: non_empty(roles), users: non_empty(users), ..self }
    }
}

fn non_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    if items.is_empty() { None } else { Some(items) }
}

/// The settings of a topic that come from neither a policy nor the defaults.
pub(super) fn own_settings(topic: &TopicDescription) -> BTreeMap<String, String> {
    topic
        .config
        .iter()
        .filter(|entry| !entry.is_default && entry.policy.is_none())
        .map(|entry| (entry.key.clone(), entry.value.clone()))
        .collect()
}

fn ensure_unique<'a>(
    kind: &'static str,
    names: impl Iterator<Item = &'a String>,
) -> Result<(), InvalidTopology> {
    let mut seen = BTreeSet::new();
    for name in names {
        if !seen.insert(name) {
            return Err(InvalidTopology::Twice { kind, name: name.clone() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: &str = "\
apiVersion: quipu/v1
topics:
- name: fees
  partitions: 12
  replication: 3
  config:
    retention-time: 90d
    min-insync: 2
- name: permits
policies:
- pattern: '*'
  config:
    retention-bytes: 10GiB
";

    fn refused(text: &str) -> String {
        Topology::parse(text).expect_err(text).to_string()
    }

    #[test]
    fn a_number_may_be_quoted() {
        let quoted = FULL.replace("partitions: 12", "partitions: \"12\"");
        assert_eq!(Topology::parse(&quoted).expect("valid").topics[0].partitions, Some(12));
    }

    #[test]
    fn a_topology_file_survives_a_round_trip() {
        let topology = Topology::parse(FULL).expect("valid");
        assert_eq!(topology.topics[0].config["min-insync"], "2", "numbers are read as strings");
        assert_eq!(topology.topics[1].partitions, None);
        let text = topology.text().expect("the topology can be serialized");
        assert_eq!(Topology::parse(&text).expect(&text), topology, "{text}");
    }

    #[test]
    fn unusual_strings_survive_a_round_trip() {
        let values =
            ["*", "yes", "1", "0x1", "1e3", "null", "~", "a: b", "# c", "", " d ", "'\"\n"];
        let config = values.iter().map(|value| (format!("k-{value}"), (*value).to_owned()));
        let policy = PolicySpec { pattern: "*".to_owned(), config: config.collect() };
        let api_version = API_VERSION.to_owned();
        let topology = Topology { api_version, policies: vec![policy], ..Topology::default() };
        let text = topology.text().expect("the topology can be serialized");
        assert_eq!(Topology::parse(&text).expect(&text), topology, "{text}");
    }

    #[test]
    fn a_parse_error_names_its_line() {
        let unknown = refused(&FULL.replace("  partitions: 12", "  partitons: 12"));
        assert!(unknown.starts_with("line 4, ") && unknown.contains("partitons"), "{unknown}");
        let unknown = refused(&FULL.replace("policies:", "polices:"));
        assert!(unknown.starts_with("line 10, ") && unknown.contains("polices"), "{unknown}");
        let kind = refused(&FULL.replace("12", "twelve"));
        assert!(kind.starts_with("line 4, "), "{kind}");
        let syntax = refused("apiVersion: quipu/v1\ntopics: [");
        assert!(syntax.starts_with("line "), "{syntax}");
        let twice = refused(&FULL.replace("- name: permits", "- name: fees"));
        assert_eq!(twice, "topic \"fees\" is declared twice: keep one of the two");
        let key = refused(&FULL.replace("    min-insync: 2", "    retention-time: 2d"));
        assert!(key.contains("retention-time"), "{key}");
    }

    #[test]
    fn another_version_is_refused_before_the_rest_is_read() {
        let other = refused("apiVersion: quipu/v2\nclusters: [fees]\n");
        assert!(other.starts_with("apiVersion is \"quipu/v2\", this release reads"), "{other}");
        let none = refused("topics: []\n");
        assert!(none.starts_with("apiVersion is missing: begin"), "{none}");
        assert!(!refused("").is_empty());
    }
}
