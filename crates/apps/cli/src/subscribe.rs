//! `quipu sub` and `quipu replay`: print events.

use std::collections::BTreeMap;
use std::io::Write;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt as _;
use quipu_client::{
    Client, Consumer, ConsumerEvent, End, Error, Record, RecordHeader, Start, TopicPartition,
    stop_signal,
};
use serde::Serialize;
use serde_json::value::RawValue;

use crate::args::{Format, Global, RangeArgs, SubArgs};
use crate::escape::{escaped, escaped_bytes, hex};
use crate::exit::{FAILED, Failure};
use crate::{connect, output, start_point};

mod envelope;
mod group_end;
mod taken;

use envelope::Envelope;
use group_end::GroupEnd;
use taken::Printed;

/// Follows a topic. By default it starts at the current end and runs indefinitely.
pub fn run(global: &Global, args: SubArgs) -> anyhow::Result<()> {
    match args.group {
        Some(group) => consume_as_group(global, args.range, &group),
        None => print(global, args.range, Start::Latest, End::Never),
    }
}

/// Prints a range of past events, by default everything up to the current end.
pub fn replay(global: &Global, args: RangeArgs) -> anyhow::Result<()> {
    print(global, args, Start::Earliest, End::Latest)
}

/// Interval for checking how much of the printed output has been read.
const TAKEN_INTERVAL: Duration = Duration::from_millis(50);
/// How long a printed event may remain unread. A worker at the other end of a pipe may be slow.
const TAKEN_WAIT_MAX: Duration = Duration::from_secs(24 * 3600);
/// Timeout for the final acknowledgements.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(10);

/// Reads as a member of a group, until the count or the end is reached, or Ctrl-C.
fn consume_as_group(global: &Global, args: RangeArgs, group: &str) -> anyhow::Result<()> {
    let start = args.from.as_deref().map_or(Ok(Start::Earliest), start_point::start)?;
    let end = args.until.as_deref().map_or(Ok(End::Never), start_point::end)?;
    connect::block_on(async {
        let client = connect::client(global).await?;
        if args.from.is_some() {
            warn_about_positions(global, &client, group, &args.topic).await;
        }
        let end = Box::pin(GroupEnd::find(&client, &args.topic, end)).await?;
        let consumer = if args.topic.contains('*') {
            client.subscribe_glob(&args.topic)
        } else {
            client.subscribe([args.topic])
        };
        let consumer = consumer.group(group).start_at(start);
        let consumer = consumer.processing_timeout(TAKEN_WAIT_MAX);
        let consumer = consumer.on_event(|event| match event {
            ConsumerEvent::Undecodable { partition, offset, next, reason } => {
                let last = next.saturating_sub(1);
                report_skipped(&format!(
                    "{partition}@{offset} to {last} cannot be decoded: {reason}"
                ));
            }
            ConsumerEvent::BelowStart { partition, position, log_start } => {
                let last = log_start.saturating_sub(1);
                report_skipped(&format!(
                    "{partition}@{position} to {last} were removed before the group read them"
                ));
            }
            ConsumerEvent::AboveEnd { .. } | _ => {}
        });
        let mut consumer = consumer.join().await?;
        let printed = Box::pin(take(global, &mut consumer, args.count, end)).await;
        // Always leave cleanly, so that printed events are not delivered again and other members
        // need not wait for this member's session to time out.
        let left = consumer.shutdown(SHUTDOWN_WAIT).await;
        printed?;
        Ok(left?)
    })
}

/// Points out that `--from` does not move a group that has positions in the topic.
async fn warn_about_positions(global: &Global, client: &Client, group: &str, topic: &str) {
    let stored = client.admin().fetch_offsets(group).await.unwrap_or_default();
    if stored.keys().any(|partition| *partition.topic == *topic) {
        output::note(&global.hint(&format!(
            "note: --from has no effect where the group has a position in {topic}; to move it, use \
             `quipu group reset`"
        )));
    }
}

/// Prints messages, and acknowledges each once the reader of standard output has consumed it.
async fn take(
    global: &Global,
    consumer: &mut Consumer,
    count: Option<u64>,
    mut end: Option<GroupEnd>,
) -> anyhow::Result<()> {
    let mut left = count.unwrap_or(u64::MAX);
    let mut enough = pin!(stop_requested());
    let mut printed = Printed::new();
    while left > 0 || !printed.is_settled() {
        let message = tokio::select! {
            biased;
            () = &mut enough => break,
            message = consumer.next(), if left > 0 => message,
            () = tokio::time::sleep(TAKEN_INTERVAL), if !printed.is_settled() || end.is_some() => {
                printed.settle();
                if let Some(end) = &mut end
                    && end.is_reached(consumer).await?
                {
                    left = 0;
                }
                continue;
            }
        };
        let Some(message) = message.transpose()? else { break };
        if end.as_ref().is_some_and(|end| end.excludes(&message)) {
            // The message is not acknowledged, so the group's position stays at it. Pausing fails
            // only if the partition was revoked, which ends its messages too.
            let _ = consumer.pause([TopicPartition::new(message.topic.clone(), message.partition)]);
            continue;
        }
        match show(global.output, &message) {
            Err(error) if error.is::<output::ReaderGone>() => break,
            shown => printed.add(message, shown?),
        }
        left -= 1;
    }
    printed.settle();
    Ok(())
}

fn print(global: &Global, args: RangeArgs, start: Start, end: End) -> anyhow::Result<()> {
    if args.topic.contains('*') {
        let text = format!("only a group reads a pattern: quipu sub '{}' --group NAME", args.topic);
        return Err(Failure::usage(text));
    }
    let start = args.from.as_deref().map_or(Ok(start), start_point::start)?;
    let end = args.until.as_deref().map_or(Ok(end), start_point::end)?;
    connect::block_on(async {
        let client = connect::client(global).await?;
        let mut replay = client.replay(&args.topic).from(start).until(end);
        if !args.partitions.is_empty() {
            replay = replay.partitions(args.partitions.clone());
        }
        let mut records = replay.open_all().await?;
        let mut left = args.count.unwrap_or(u64::MAX);
        let (mut damages, mut is_empty) = (0, true);
        let mut enough = pin!(stop_requested());
        while left > 0 {
            let record = tokio::select! {
                record = records.next() => record,
                () = &mut enough => None,
            };
            let Some(record) = record else { break };
            is_empty = false;
            match record {
                // The records after this batch can still be read.
                Err(error @ Error::Undecodable(_)) => {
                    report_skipped(&error.to_string());
                    damages += 1;
                }
                record => {
                    show(global.output, &record?)?;
                    left -= 1;
                }
            }
        }
        if damages > 0 {
            let text = format!("not everything was printed: {damages} batches cannot be decoded");
            return Err(Failure::with_code(FAILED, text));
        }
        if let (true, Start::Offset(offset), End::Latest) = (is_empty, start, end) {
            let topic = quipu_client::framework::topic(&client, &args.topic).await?;
            let ends = client.reader(topic.name()).from(Start::Latest).find_starts().await?;
            let is_read =
                |index: &u32| args.partitions.is_empty() || args.partitions.contains(index);
            let ends = ends.into_iter().filter(|(index, _)| is_read(index));
            if let Some(end) = ends.map(|(_, end)| end).max().filter(|end| offset > *end) {
                let text = format!("--from {offset} is above the end {end} of {}", args.topic);
                return Err(Failure::with_code(FAILED, text));
            }
        }
        Ok(())
    })
}

/// Reports skipped records on stderr.
pub(crate) fn report_skipped(what: &str) {
    output::note(&format!("skipped: {}", escaped(what)));
}

/// Returns when the user interrupts the command or the reader closes standard output.
async fn stop_requested() {
    tokio::select! {
        () = stop_signal() => {}
        () = output::reader_gone() => {}
    }
}

/// Prints a record and flushes it immediately for live readers. Returns the number of bytes
/// written.
pub(crate) fn show(format: Format, record: &Record) -> anyhow::Result<usize> {
    let mut text = Vec::new();
    write(&mut text, format, record)?;
    let mut out = std::io::stdout().lock();
    output::written(out.write_all(&text).and_then(|()| out.flush()))?;
    Ok(text.len())
}

fn write(out: &mut impl Write, format: Format, record: &Record) -> std::io::Result<()> {
    match format {
        Format::Raw => {
            out.write_all(record.value.as_deref().unwrap_or_default())?;
            out.write_all(b"\n")
        }
        Format::Json => {
            writeln!(out, "{}", escaped(&serde_json::to_string(&Document::of(record))?))
        }
        Format::Table => writeln!(
            out,
            "{}/{}@{} {} key={} {}",
            record.topic,
            record.partition,
            record.offset,
            start_point::time(record.timestamp),
            record.key.as_deref().map_or_else(|| "-".into(), escaped_bytes),
            record.value.as_deref().map_or_else(|| "(deleted)".into(), escaped_bytes),
        ),
    }
}

/// The JSON form of a record, from which the record can be reconstructed.
#[derive(Serialize)]
pub struct Document<'r> {
    topic: &'r str,
    partition: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    timestamp: String,
    key: Option<Content<'r>>,
    value: Option<Content<'r>>,
    headers: Vec<(&'r str, Option<Content<'r>>)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    envelope: Option<Envelope>,
}

impl<'r> Document<'r> {
    pub(crate) fn of(record: &'r Record) -> Self {
        let header =
            |it: &'r RecordHeader| (it.key(), it.value().map(|value| Content::plain(value)));
        Self {
            topic: &record.topic,
            partition: record.partition,
            offset: Some(record.offset),
            timestamp: start_point::time(record.timestamp),
            key: record.key.as_deref().map(Content::plain),
            value: record.value.as_deref().map(Content::of),
            headers: record.headers.iter().map(header).collect(),
            envelope: Envelope::of(record),
        }
    }

    /// The JSON form of a record that has no offset in its partition.
    pub fn unplaced(record: &'r Record) -> Self {
        Self { offset: None, ..Self::of(record) }
    }
}

/// Bytes of a record.
#[derive(Serialize)]
#[serde(untagged)]
enum Content<'r> {
    /// A JSON object or array, kept verbatim because its numbers may have more digits than a float
    /// can hold.
    Json(Box<RawValue>),
    Text(&'r str),
    Bytes {
        hex: String,
    },
}

impl<'r> Content<'r> {
    fn of(bytes: &'r [u8]) -> Self {
        structured(bytes).map_or_else(|| Self::plain(bytes), Self::Json)
    }

    /// Renders text as a JSON string, and other bytes as hex. Text that looks like a number stays a
    /// string, because `1` and `1.0` are different keys.
    fn plain(bytes: &'r [u8]) -> Self {
        std::str::from_utf8(bytes).map_or_else(|_| Self::Bytes { hex: hex(bytes) }, Self::Text)
    }
}

/// A JSON object or array, on one line. An object that looks like [`Content::Bytes`] is not one.
fn structured(bytes: &[u8]) -> Option<Box<RawValue>> {
    let text = std::str::from_utf8(bytes).ok()?;
    if !text.trim_start().starts_with(['{', '[']) {
        return None;
    }
    let fields = serde_json::from_str::<BTreeMap<String, &RawValue>>(text);
    if fields.is_ok_and(|fields| fields.keys().eq(["hex"])) {
        return None;
    }
    // Literal line breaks and tabs occur only between tokens, because inside strings they are
    // escaped. The first check keeps invalid JSON from becoming valid by the replacement.
    serde_json::from_str::<&RawValue>(text).ok()?;
    RawValue::from_string(text.replace(['\n', '\r', '\t'], " ")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(bytes: &[u8]) -> String {
        serde_json::to_string(&Content::of(bytes)).expect("the content can be serialized")
    }

    #[test]
    fn an_event_cannot_forge_a_line_or_control_the_terminal() {
        let value = "x\nfees/0@99 \u{1b}[2J\u{9b}";
        let record = Record {
            topic: "fees".into(),
            partition: 0,
            offset: 7,
            timestamp: quipu_client::TimestampMs::new(0),
            key: Some(vec![0xff, 0xfe].into()),
            value: Some(value.into()),
            headers: vec![RecordHeader::new("a\u{9b}", None)],
        };
        let printed = |format| {
            let mut out = Vec::new();
            write(&mut out, format, &record).unwrap();
            String::from_utf8(out).unwrap()
        };
        let table = printed(Format::Table);
        assert!(table.ends_with("key=(hex fffe) x\\nfees/0@99 \\u001b[2J\\u009b\n"), "{table:?}");
        let json = printed(Format::Json);
        assert!(!json.trim_end().contains(char::is_control), "{json:?}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["value"], value);
        assert_eq!(printed(Format::Raw), format!("{value}\n"));
    }

    #[test]
    fn what_is_shown_as_json_tells_different_bytes_apart() {
        assert_eq!(shown(br#"{"id":89014103211118510720}"#), r#"{"id":89014103211118510720}"#);
        assert_eq!(shown(b"[1,\r\n 2]"), "[1,   2]", "each event is printed on one line");
        assert_eq!(shown(b"null"), r#""null""#, "the text null differs from a tombstone");
        assert_eq!((shown(b"abc"), shown(br#""abc""#)), (r#""abc""#.into(), r#""\"abc\"""#.into()));
        assert_eq!(shown(b"{broken"), r#""{broken""#);
        assert_eq!(shown(&[0xff, 0]), r#"{"hex":"ff00"}"#);
        assert_eq!(shown(br#"{"hex":"ff00"}"#), r#""{\"hex\":\"ff00\"}""#);
        assert_eq!(shown(b"[\"a\nb\"]"), r#""[\"a\nb\"]""#, "invalid JSON stays text");
        let key = Content::plain(b"12e3");
        assert_eq!(
            serde_json::to_string(&key).expect("the content can be serialized"),
            r#""12e3""#
        );
    }
}
