//! Writes dead letters. Each is on a quorum of disks before its event counts as processed.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use quipu_client::{Client, Error, NewTopic, Producer, Record, Result, TopicPartition, framework};
use quipu_types::dead_letters::{GROUP, topic_settings};
use quipu_types::limits::RECORD_HEADERS_MAX;
use quipu_types::{ErrorCode, TimestampMs};

use super::{letter, producer, stored};
use crate::worker::Failure;

/// The details of the failure that are stored in a dead letter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailureDetails<'a> {
    pub(crate) group: &'a str,
    pub(crate) service: &'a str,
    pub(crate) attempts: u32,
    pub(crate) failure: &'a Failure,
    pub(crate) first_failed_at: TimestampMs,
    pub(crate) failed_at: TimestampMs,
}

#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) client: Client,
    producer: Producer,
    /// Topics that exist and are registered as dead-letter topics.
    ready: Mutex<BTreeSet<String>>,
}

impl Writer {
    pub(crate) fn new(client: Client) -> Result<Self> {
        Ok(Self { producer: producer(&client)?, client, ready: Mutex::default() })
    }

    /// Stores the dead letter of an event in `topic`, which is created if it does not exist.
    ///
    /// # Errors
    /// The same errors as publishing. [`Error::retry`] reports whether a retry may succeed.
    pub(crate) async fn write(
        &self,
        event: &Record,
        given: &FailureDetails<'_>,
        topic: &str,
    ) -> Result<()> {
        if !self.ready().contains(topic) {
            self.prepare(topic).await?;
            self.ready().insert(topic.to_owned());
        }
        let whole = letter::write(event, given, topic);
        let has_too_many_headers = whole.headers.len() > RECORD_HEADERS_MAX;
        let mut written = self.producer.publish(whole).await;
        if has_too_many_headers || matches!(written, Err(Error::TooLarge(_))) {
            // An event may already be at a limit, and a dead letter adds headers.
            written = self.producer.publish(letter::write_place(event, given, topic)).await;
        }
        // After an error, prepare the topic again next time, because it may have been deleted.
        written.map(drop).inspect_err(|_| {
            self.ready().remove(topic);
        })
    }

    async fn prepare(&self, name: &str) -> Result<()> {
        let admin = self.client.admin();
        let settings = topic_settings().into_iter();
        let topic = settings.fold(NewTopic::new(name), |topic, (key, value)| topic.set(key, value));
        match admin.create_topic(topic).await {
            Err(error) if error.code() != Some(ErrorCode::TopicExists) => return Err(error),
            _ => {}
        }
        let known = stored(&admin).await?;
        let partitions = framework::topic(&self.client, name).await?.partitions();
        let places = (0..partitions).map(|index| TopicPartition::new(name, index));
        let new = places.filter(|place| !known.contains_key(place));
        let positions = new.map(|place| (place, 0, String::new())).collect();
        framework::store_offsets(&self.client, GROUP, positions).await
    }

    fn ready(&self) -> parking_lot::MutexGuard<'_, BTreeSet<String>> {
        self.ready.lock()
    }
}

/// Expands a template into the name of the dead-letter topic for `source`. `{topic}` is the name of
/// the source topic, `{1}` is the first dot-separated part of that name, and `{2}` is the second
/// part.
pub fn topic_of(template: &str, source: &str) -> Result<String> {
    let mut name = String::new();
    let mut rest = template;
    let invalid = |why: String| Error::invalid(format!("dead letter topic {template:?}: {why}"));
    while let Some((before, after)) = rest.split_once('{') {
        let (inner, behind) =
            after.split_once('}').ok_or_else(|| invalid("a { without its }".to_owned()))?;
        name.push_str(before);
        match inner.parse::<usize>() {
            _ if inner == "topic" => name.push_str(source),
            Ok(part) if part > 0 => match source.split('.').nth(part - 1) {
                Some(found) => name.push_str(found),
                None => return Err(invalid(format!("{source:?} has no part {part}"))),
            },
            _ => {
                return Err(invalid(format!(
                    "{{{inner}}} is neither {{topic}} nor {{1}}, {{2}}, …"
                )));
            }
        }
        rest = behind;
    }
    name.push_str(rest);
    if name == source {
        return Err(invalid(format!(
            "it is {source:?} itself, so the dead letters would be read again"
        )));
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_names_the_topic_by_the_parts_of_the_source() {
        let of = |template| topic_of(template, "healthtech.patient.events");
        assert_eq!(of("{topic}.dlq").unwrap(), "healthtech.patient.events.dlq");
        assert_eq!(of("{1}.dlq.{2}").unwrap(), "healthtech.dlq.patient");
        assert_eq!(of("letters").unwrap(), "letters");
        for (template, why) in [
            ("{4}", r#"dead letter topic "{4}": "healthtech.patient.events" has no part 4"#),
            ("{0}", r#"dead letter topic "{0}": {0} is neither {topic} nor {1}, {2}, …"#),
            (
                "{topic}",
                r#"dead letter topic "{topic}": it is "healthtech.patient.events" itself, so the dead letters would be read again"#,
            ),
            ("a{topic", r#"dead letter topic "a{topic": a { without its }"#),
        ] {
            assert_eq!(of(template).unwrap_err().to_string(), why);
        }
    }
}
