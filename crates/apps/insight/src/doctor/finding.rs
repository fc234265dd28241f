//! A problem that the doctor found.

use std::fmt;
use std::path::PathBuf;

use quipu_types::named;
use serde::{Serialize, Serializer};

/// The severity of a finding. Findings are sorted in the order of the variants, so the most severe
/// must come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Something does not work.
    Error,
    /// Something works, but in a degraded state.
    Warning,
    /// Worth knowing; the cluster counts as healthy.
    Note,
}

impl Severity {
    pub const fn label(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Note => "note",
        }
    }
}

/// Where a problem is. It is serialized as it is displayed, such as `node 3` or `shards 1, 2`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    Cluster,
    Node(u64),
    Nodes(Vec<u64>),
    Shards(Vec<u32>),
    Group(String),
    Queue {
        topic: String,
        queue: String,
    },
    Flow(String),
    Transaction(String),
    Path(PathBuf),
    /// A place that only people need to recognize, such as a position in the journal.
    Other(String),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("cluster"),
            Self::Node(node) => write!(f, "node {node}"),
            Self::Nodes(nodes) => f.write_str(&named("node", nodes)),
            Self::Shards(shards) => f.write_str(&named("shard", shards)),
            Self::Group(group) => write!(f, "group {group}"),
            Self::Queue { topic, queue } => write!(f, "queue {queue} of {topic}"),
            Self::Flow(flow) => write!(f, "flow {flow}"),
            Self::Transaction(id) => write!(f, "transaction {id}"),
            Self::Path(path) => write!(f, "{}", path.display()),
            Self::Other(place) => f.write_str(place),
        }
    }
}

impl Serialize for Place {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// How the text of a finding follows its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phrasing {
    /// The place is a label: "shard 2: replicas are moving".
    Labeled,
    /// The place is the subject: "group sms has no members".
    Predicate,
}

/// What is wrong, where, and what to do. Field names are those of the JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// A stable identifier for scripts. Its meaning never changes.
    pub kind: &'static str,
    pub place: Place,
    #[serde(skip)]
    pub phrasing: Phrasing,
    pub what: String,
    pub advice: String,
    /// The keys of the instances that it names, if its place is a flow.
    #[serde(skip)]
    pub instances: Vec<String>,
}

impl Finding {
    pub fn new(
        severity: Severity,
        kind: &'static str,
        place: Place,
        what: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        let what = what.into();
        let advice = advice.into();
        Self {
            severity,
            kind,
            place,
            phrasing: Phrasing::Labeled,
            what,
            advice,
            instances: Vec::new(),
        }
    }

    /// A finding whose `what` completes a sentence that begins with the place.
    pub fn predicate(
        severity: Severity,
        kind: &'static str,
        place: Place,
        what: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self { phrasing: Phrasing::Predicate, ..Self::new(severity, kind, place, what, advice) }
    }
}
