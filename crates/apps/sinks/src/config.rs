//! The file that defines sinks.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use quipu_types::limits::DECOMPRESSED_BYTES_MAX;
use quipu_types::{ByteCount, parse_duration};
use serde::Deserialize;
use serde_saphyr::Spanned;

use crate::error::Cause;

/// Maximum size of the file.
pub const CONFIG_BYTES_MAX: usize = 64 << 10;
const NAME_BYTES_MAX: usize = 64;
const CONCURRENCY_MAX: usize = 256;
const FILE_BYTES_MIN: usize = 1 << 10;
const ROLL_TIME: Duration = Duration::from_secs(300);

/// The sinks of a file. Variables are expanded only when the sinks start.
pub struct Config(pub(crate) Vec<(Subscription, Kind)>);

/// What a sink reads.
pub(crate) struct Subscription {
    pub(crate) name: String,
    pub(crate) topics: Vec<String>,
    pub(crate) from: FirstEvent,
    pub(crate) dead_letters: String,
}

impl Subscription {
    pub(crate) fn group(&self) -> String {
        format!("sink.{}", self.name)
    }
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum FirstEvent {
    #[default]
    Start,
    End,
}

pub(crate) enum Kind {
    Webhook(WebhookConfig),
    File(FileConfig),
    Elasticsearch(ElasticsearchConfig),
    Topic(TopicConfig),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct WebhookConfig {
    pub(crate) url: Template,
    pub(crate) secret: Template,
    #[serde(default)]
    pub(crate) headers: BTreeMap<String, Template>,
    pub(crate) tls_ca: Option<PathBuf>,
    pub(crate) timeout: Option<Period>,
    pub(crate) concurrency: Option<usize>,
    pub(crate) max_attempts: Option<NonZeroU32>,
    pub(crate) reject: Option<Vec<u16>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct FileConfig {
    pub(crate) to: Template,
    pub(crate) roll_size: Option<FileSize>,
    pub(crate) roll_time: Option<Period>,
}

impl FileConfig {
    pub(crate) fn roll_time(&self) -> Duration {
        self.roll_time.map_or(ROLL_TIME, |Period(time)| time)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct ElasticsearchConfig {
    pub(crate) url: Template,
    pub(crate) index: Option<String>,
    #[serde(default)]
    pub(crate) id: DocumentId,
    pub(crate) max_attempts: Option<NonZeroU32>,
    #[serde(default)]
    pub(crate) headers: BTreeMap<String, Template>,
    pub(crate) tls_ca: Option<PathBuf>,
    pub(crate) timeout: Option<Period>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct TopicConfig {
    pub(crate) to: String,
    pub(crate) sample: Option<Sample>,
    pub(crate) delayed: Option<Delayed>,
    pub(crate) cluster: Option<ClusterConfig>,
}

/// What a document of Elasticsearch stands for.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DocumentId {
    #[default]
    Event,
    Key,
}

/// What a topic sink does with delayed events, whose cancellations it cannot copy.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Delayed {
    Copy,
    Skip,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct ClusterConfig {
    pub(crate) servers: Template,
    pub(crate) token_file: Option<PathBuf>,
    pub(crate) tls_ca: Option<PathBuf>,
    pub(crate) tls_cert: Option<PathBuf>,
    pub(crate) tls_key: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entries {
    sinks: Vec<Spanned<Entry>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Entry {
    name: String,
    topics: Vec<String>,
    #[serde(default)]
    from: FirstEvent,
    dead_letters: Option<String>,
    webhook: Option<WebhookConfig>,
    file: Option<FileConfig>,
    elasticsearch: Option<ElasticsearchConfig>,
    topic: Option<TopicConfig>,
}

impl Config {
    /// Parses YAML. The error has the line's number, but not its text, which may contain a secret.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > CONFIG_BYTES_MAX {
            return Err(format!("the file has more than {CONFIG_BYTES_MAX} bytes: split it"));
        }

        let text = quipu_client::framework::trim_yaml(text);
        // Templates, such as those of Helm, often quote numbers.
        let options = serde_saphyr::options! { coerce_quoted_scalars: true };
        let entries = serde_saphyr::from_str_with_options(text, options);
        let Entries { sinks } = entries.map_err(|error| {
            format!(
                "{:.500}",
                error.without_snippet().render_with_formatter(&serde_saphyr::UserMessageFormatter)
            )
        })?;
        if sinks.is_empty() {
            return Err("`sinks` is empty: add a sink".to_owned());
        }

        let mut names = BTreeSet::new();
        let mut definitions = Vec::new();
        for Spanned { value: entry, referenced, .. } in sinks {
            let location = format!("line {}: sink \"{:.80}\"", referenced.line(), entry.name);
            let is_new = names.insert(entry.name.clone());
            if !is_new {
                return Err(format!("{location}: the name is used twice; give each sink its own"));
            }
            definitions.push(entry.check().map_err(|reason| format!("{location}: {reason}"))?);
        }
        Ok(Self(definitions))
    }
}

impl Entry {
    fn check(self) -> Result<(Subscription, Kind), String> {
        let Self { name, topics, from, dead_letters, webhook, file, elasticsearch, topic } = self;
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || matches!(it, '-' | '_');
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
            return Err(format!("a name has 1 to {NAME_BYTES_MAX} letters, digits, - and _"));
        }
        if topics.is_empty() {
            return Err("`topics` is empty: name a topic, or a pattern such as court.*".to_owned());
        }

        let dead_letters = dead_letters.unwrap_or_else(|| "{topic}.dlq".to_owned());
        for topic in topics.iter().filter(|it| !it.contains('*')) {
            quipu_worker::dead_letter_topic(&dead_letters, topic).map_err(|it| it.to_string())?;
        }

        let kind = match (webhook, file, elasticsearch, topic) {
            (Some(config), None, None, None) => Kind::Webhook(config),
            (None, Some(config), None, None) => Kind::File(config),
            (None, None, Some(config), None) => Kind::Elasticsearch(config),
            (None, None, None, Some(config)) => Kind::Topic(config),
            _ => return Err("give exactly one of webhook, file, elasticsearch and topic".into()),
        };
        if let Kind::Webhook(WebhookConfig { concurrency: Some(count), .. }) = &kind
            && !(1..=CONCURRENCY_MAX).contains(count)
        {
            return Err(format!("concurrency is {count}; it must be 1 to {CONCURRENCY_MAX}"));
        }
        if let Kind::Webhook(WebhookConfig { reject: Some(statuses), .. }) = &kind
            && let Some(status) = statuses.iter().find(|it| !(400..600).contains(*it))
        {
            return Err(format!("reject has the status {status}; each must be 400 to 599"));
        }

        Ok((Subscription { name, topics, from, dead_letters }, kind))
    }
}

/// Text in which `${NAME}` stands for an environment variable.
#[derive(Deserialize)]
#[serde(transparent)]
pub(crate) struct Template(String);

impl Template {
    pub(crate) fn expand(&self, key: &str) -> Result<String, Cause> {
        let mut parts = self.0.split("${");
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let Some((name, rest)) = part.split_once('}') else {
                return Err(Cause::setting(key, "a ${ has no }; write a variable as ${NAME}"));
            };
            let value = std::env::var(name).unwrap_or_default();
            if value.is_empty() {
                return Err(Cause::setting(key, format!("set the environment variable {name}")));
            }
            // A value from a file or a Kubernetes Secret often ends in a line break.
            text.extend([value.trim_end(), rest]);
        }
        Ok(text)
    }
}

#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Period(pub(crate) Duration);

impl TryFrom<String> for Period {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let allowed = Duration::from_secs(1)..=Duration::from_secs(12 * 3600);
        let time = parse_duration(&text).filter(|it| allowed.contains(it));
        time.map(Self).ok_or_else(|| format!("{text:?} is not a time from 1s to 12h"))
    }
}

/// The size of a file before compression. The sink must be able to read its files again.
#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct FileSize(pub(crate) usize);

impl TryFrom<String> for FileSize {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if let Ok(count) = text.parse::<ByteCount>()
            && let Ok(bytes) = usize::try_from(count.get())
            && (FILE_BYTES_MIN..=DECOMPRESSED_BYTES_MAX).contains(&bytes)
        {
            return Ok(Self(bytes));
        }
        let max_mib = DECOMPRESSED_BYTES_MAX >> 20;
        Err(format!("{text:?} is not a size from 1KiB to {max_mib}MiB"))
    }
}

/// A percentage of the keys.
#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Sample(pub(crate) f64);

impl TryFrom<String> for Sample {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if let Some(number) = text.strip_suffix('%')
            && let Ok(percent) = number.trim_end().parse::<f64>()
            && percent > 0.0
            && percent <= 100.0
        {
            return Ok(Self(percent));
        }
        Err(format!("{text:?} is not a sample such as 0.5% or 100%"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_is_reported_with_its_line_and_without_secrets() {
        for (name, kind, expected) in [
            ("a", "file: {to: y}", "used twice"),
            ("b.c", "file: {to: y}", "1 to 64 letters"),
            ("b", "from: end", "exactly one"),
            ("b", "file: {to: y}, topic: {to: y}", "exactly one"),
            ("b", "file: {to: y, roll-size: 1GiB}", "1KiB to 64MiB"),
            ("b", "file: {to: y, roll-time: 0s}", "1s to 12h"),
            ("b", "file: {to: y}, dead-letters: '{topic}'", "itself"),
            ("b", "topic: {to: y, sample: 0.1}", "such as 0.5%"),
            ("b", "topic: {to: y, sample: NaN%}", "such as 0.5%"),
            ("b", "webhook: {url: u, secret: hidden, concurrency: 0}", "1 to 256"),
            ("b", "webhook: {url: u, secret: hidden, concurrency: '0'}", "1 to 256"),
            ("b", "webhook: {url: u, secret: hidden, reject: [200]}", "400 to 599"),
            ("b", "webhook: {uri: u, secret: hidden}", "unknown field `uri`"),
        ] {
            let first = "{name: a, topics: [t], file: {to: x}}";
            let text = format!("sinks:\n- {first}\n- {{name: {name}, topics: [t], {kind}}}");
            let error = Config::parse(&text).err().unwrap();
            assert!(error.contains(expected) && error.contains("line 3"), "{kind}: {error}");
            assert!(!error.contains("hidden"), "{error}");
        }
    }
}
