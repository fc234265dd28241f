//! What a record says. Names of fields and variants are persisted; never reuse one.

use std::fmt;

use quipu_types::TimestampMs;
use serde::{Deserialize, Serialize};

/// Maximum length of a text field other than `detail`. A longer text is cut, so that a caller
/// cannot fill the log with one long name.
const TEXT_BYTES_MAX: usize = 1024;
/// Maximum length of the field `detail`. It is larger than [`TEXT_BYTES_MAX`], because the field
/// may list the rules of a role.
const DETAIL_BYTES_MAX: usize = 8192;

/// What a record is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A caller presented a credential, which was accepted or rejected.
    Login,
    /// A caller was denied an action.
    Denial,
    /// An administrative call, such as creating a topic or draining a node.
    Admin,
    /// A change of roles, users, tokens, issuers or quotas.
    Access,
    /// A caller published the events in `ranges`.
    Publish,
    /// The events in `ranges` were sent to a caller.
    Read,
    /// A caller moved the positions of `group` past the events in `ranges`.
    Commit,
    /// A caller committed lower positions for `group`, which moved from the end of each of `ranges`
    /// back to its start.
    Rewind,
    /// An event of the node itself, such as its start.
    Node,
    /// `count` records could not be stored.
    Lost,
}

/// How an audited operation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// It succeeded.
    Ok,
    /// The caller lacked a permission.
    Denied,
    /// It failed, and had no effect.
    Failed,
    /// It may or may not have taken effect.
    Unknown,
}

/// Offsets of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OffsetRange {
    /// The index of the partition.
    pub partition: u32,
    /// The first offset.
    pub start: u64,
    /// The offset after the last.
    pub end: u64,
}

/// The record of one audited operation, or of several that were merged. No field may hold a secret.
/// Fields without a value are not stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// When it was recorded, by the node's clock.
    #[serde(with = "rfc3339")]
    pub time: TimestampMs,
    /// If several operations were merged into this record, when the first of them happened.
    #[serde(default, with = "rfc3339::optional", skip_serializing_if = "Option::is_none")]
    pub since: Option<TimestampMs>,
    /// What it is about.
    pub kind: Kind,
    /// How it ended.
    pub outcome: Outcome,
    /// The authenticated caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// The kind and the public id of the caller's credential.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credential: Option<String>,
    /// The caller's network address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The address of the client for which the caller, such as a gateway, claims to act. Not verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claimed_address: Option<String>,
    /// The permission, as in rules: `publish:fees`, `operate`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<String>,
    /// The operation, such as `DeleteTopic`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
    /// The rule that decided.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    /// The change ticket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ticket: Option<String>,
    /// The trace id of the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trace: Option<String>,
    /// What was changed, or why the operation failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The number of merged operations or lost records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// The name of the topic that `ranges` refer to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The id of that topic, as `TopicId` displays it. A topic that is created again has a new id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic_id: Option<String>,
    /// The consumer group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The offsets that were published, read, committed or rewound.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<OffsetRange>,
}

impl Record {
    /// The `operation` of a node's record of its start.
    pub const START: &'static str = "Start";
    /// The `operation` of a node's record of its orderly stop.
    pub const STOP: &'static str = "Stop";

    /// A record without optional fields. Use it as `Record { principal, ..Record::new(…) }`.
    #[must_use]
    pub const fn new(time: TimestampMs, kind: Kind, outcome: Outcome) -> Self {
        Self {
            time,
            since: None,
            kind,
            outcome,
            principal: None,
            credential: None,
            address: None,
            claimed_address: None,
            action: None,
            operation: None,
            rule: None,
            ticket: None,
            trace: None,
            detail: None,
            count: None,
            topic: None,
            topic_id: None,
            group: None,
            ranges: Vec::new(),
        }
    }

    pub(crate) fn cut_long_texts(&mut self) {
        let texts = [
            &mut self.principal,
            &mut self.credential,
            &mut self.address,
            &mut self.claimed_address,
            &mut self.action,
            &mut self.operation,
            &mut self.rule,
            &mut self.ticket,
            &mut self.trace,
            &mut self.topic,
            &mut self.topic_id,
            &mut self.group,
        ];
        for text in texts.into_iter().flatten() {
            cut(text, TEXT_BYTES_MAX);
        }
        if let Some(detail) = &mut self.detail {
            cut(detail, DETAIL_BYTES_MAX);
        }
    }
}

fn cut(text: &mut String, bytes_max: usize) {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
        text.push_str("...");
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// A time in milliseconds since 1970, for the `detail` of a record.
#[must_use]
pub fn time_text(ms: i64) -> String {
    let time = jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::MAX);
    format!("{time:.0}")
}

/// Times are stored in UTC with three decimals, so that they sort as text.
pub(crate) mod rfc3339 {
    use jiff::Timestamp;
    use quipu_types::TimestampMs;
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        time: &TimestampMs,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        // A time beyond the year 9999 is stored as 1970, so that a wrong clock loses no record.
        let time = Timestamp::from_millisecond(time.get()).unwrap_or_default();
        serializer.collect_str(&format_args!("{time:.3}"))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<TimestampMs, D::Error> {
        let time: Timestamp =
            String::deserialize(deserializer)?.parse().map_err(D::Error::custom)?;
        Ok(TimestampMs::new(time.as_millisecond()))
    }

    pub(crate) mod optional {
        use quipu_types::TimestampMs;
        use serde::{Deserialize, Deserializer, Serialize, Serializer};

        #[derive(Serialize, Deserialize)]
        struct Time(#[serde(with = "super")] TimestampMs);

        pub(crate) fn serialize<S: Serializer>(
            time: &Option<TimestampMs>,
            serializer: S,
        ) -> Result<S::Ok, S::Error> {
            time.map(Time).serialize(serializer)
        }

        pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
            deserializer: D,
        ) -> Result<Option<TimestampMs>, D::Error> {
            Ok(Option::<Time>::deserialize(deserializer)?.map(|time| time.0))
        }
    }
}
