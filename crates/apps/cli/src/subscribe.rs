//! `quipu sub` and `quipu replay`: print events.

use std::io::Write;
use std::pin::pin;
use std::sync::Once;
use std::time::Duration;

use futures::StreamExt as _;
use quipu_client::framework::leaders;
use quipu_client::{
    Client, Consumer, ConsumerEvent, End, Error, Record, Start, TopicPartition, stop_signal,
};
use quipu_insight::decode::{Decoded, Decoder, Form, Resolved};
use quipu_insight::document::Document;
use quipu_insight::filter::{Content, Filter};

use crate::args::{Format, Global, RangeArgs, SubArgs};
use crate::escape::{escaped, escaped_bytes};
use crate::exit::{FAILED, Failure};
use crate::transaction::note_hidden;
use crate::{connect, output, start_point};

mod group_end;
mod queue;
mod taken;

use group_end::GroupEnd;
use taken::Printed;

/// Follows a topic. By default it starts at the current end and runs indefinitely.
pub fn run(global: &Global, args: SubArgs) -> anyhow::Result<()> {
    match (args.group, args.queue) {
        (_, Some(queue)) => queue::run(global, &args.range, &queue),
        (Some(group), None) => consume_as_group(global, args.range, &group),
        (None, None) => print(global, args.range, &Filter::default(), Start::Latest, End::Never),
    }
}

/// Prints a range of past events, by default everything up to the current end.
pub fn replay(global: &Global, args: RangeArgs, filter: &Filter) -> anyhow::Result<()> {
    print(global, args, filter, Start::Earliest, End::Latest)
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
        if end != End::Never {
            note_hidden(&client, &args.topic).await;
        }
        let end = GroupEnd::find(&client, &args.topic, end).await?;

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
        let printer = Printer::new(global.output, (!args.no_decode).then(|| Decoder::new(&client)));
        let printed = take(&printer, &mut consumer, args.count, end).await;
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
    printer: &Printer,
    consumer: &mut Consumer,
    count: Option<u64>,
    mut end: Option<GroupEnd>,
) -> anyhow::Result<()> {
    let mut left = count.unwrap_or(u64::MAX);
    let mut enough = pin!(stop_requested());
    let mut printed = Printed::<quipu_client::Message>::new();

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

        if let Some(end) = &end {
            end.check_topics().await?;
        }
        if end.as_ref().is_some_and(|end| end.excludes(&message)) {
            // The message is not acknowledged, so the group's position stays at it. Pausing fails
            // only if the partition was revoked, which ends its messages too.
            let _ = consumer.pause([TopicPartition::new(message.topic.clone(), message.partition)]);
            continue;
        }

        match printer.show(&message).await {
            Err(error) if error.is::<output::ReaderGone>() => break,
            shown => printed.add(message, shown?),
        }
        printed.settle();
        left -= 1;
    }
    printed.settle();
    Ok(())
}

fn print(
    global: &Global,
    args: RangeArgs,
    filter: &Filter,
    start: Start,
    end: End,
) -> anyhow::Result<()> {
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

        if end != End::Never {
            note_hidden(&client, &args.topic).await;
        }

        let printer = Printer::new(global.output, (!args.no_decode).then(|| Decoder::new(&client)));
        let mut left = args.count.unwrap_or(u64::MAX);
        let mut damages = 0;
        let mut is_empty = true;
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
                    let record = record?;
                    if filter.is_empty()
                        || filter
                            .selects(&Content::new(&record, &printer.schemas(&record).await))?
                    {
                        printer.show(&record).await?;
                        left -= 1;
                    }
                }
            }
        }

        if damages > 0 {
            let text = format!("not everything was printed: {damages} batches cannot be decoded");
            return Err(Failure::with_code(FAILED, text));
        }
        if is_empty && let (Start::Offset(offset), End::Latest) = (start, end) {
            let topic = quipu_client::framework::topic(&client, &args.topic).await?;
            let ends = leaders::high_watermarks(&client.admin(), topic.name()).await?;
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

/// Prints records, decoded with their schemas.
pub(crate) struct Printer {
    format: Format,
    decoder: Option<Decoder>,
    /// Only the first value that cannot be decoded is reported.
    warning: Once,
}

impl Printer {
    pub(crate) fn new(format: Format, decoder: Option<Decoder>) -> Self {
        Self { format, decoder, warning: Once::new() }
    }

    pub(crate) async fn schemas(&self, record: &Record) -> Resolved {
        match &self.decoder {
            Some(decoder) => decoder.resolve(std::slice::from_ref(record)).await,
            None => Resolved::default(),
        }
    }

    /// Prints a record and flushes it immediately for live readers. Returns the number of bytes
    /// written.
    pub(crate) async fn show(&self, record: &Record) -> anyhow::Result<usize> {
        flush(&self.text(record).await?)
    }

    async fn text(&self, record: &Record) -> anyhow::Result<Vec<u8>> {
        let mut text = Vec::new();
        self.write(&mut text, record, &self.schemas(record).await)?;
        Ok(text)
    }

    fn write(
        &self,
        out: &mut impl Write,
        record: &Record,
        schemas: &Resolved,
    ) -> std::io::Result<()> {
        let schemas = Some(schemas).filter(|it| !it.is_empty());
        if self.format == Format::Json {
            let document =
                schemas.map_or_else(|| Document::of(record), |it| Document::decoded(record, it));
            return writeln!(out, "{}", escaped(&serde_json::to_string(&document)?));
        }

        let Record { topic, partition, offset, .. } = record;
        let value = schemas.and_then(|it| it.value(record));
        if let Some(why) = value.as_ref().and_then(|it| it.schema_error.as_deref()) {
            self.warning.call_once(|| {
                output::note(&format!(
                    "note: {topic}/{partition}@{offset} is not decoded ({}); -o json gives the reason \
                     for each event",
                    escaped(why)
                ));
            });
        }

        let value = by_schema(value.as_ref()).or(record.value.as_deref());
        if self.format == Format::Raw {
            out.write_all(value.unwrap_or_default())?;
            return out.write_all(b"\n");
        }

        let key = schemas.and_then(|it| it.key(record));
        let key = by_schema(key.as_ref()).or(record.key.as_deref());
        writeln!(
            out,
            "{topic}/{partition}@{offset} {} key={} {}",
            start_point::time(record.timestamp),
            key.map_or_else(|| "-".into(), escaped_bytes),
            value.map_or_else(|| "(deleted)".into(), escaped_bytes),
        )
    }
}

fn flush(text: &[u8]) -> anyhow::Result<usize> {
    let mut out = std::io::stdout().lock();
    output::written(out.write_all(text).and_then(|()| out.flush()))?;
    Ok(text.len())
}

/// The JSON of a key or a value that its schema has decoded.
fn by_schema(decoded: Option<&Decoded>) -> Option<&[u8]> {
    decoded.filter(|it| matches!(it.form, Form::Schema { .. })).map(|it| it.text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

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
            headers: vec![quipu_client::RecordHeader::new("a\u{9b}", None)],
        };
        let printed = |format| {
            let mut out = Vec::new();
            Printer::new(format, None).write(&mut out, &record, &Resolved::default()).unwrap();
            String::from_utf8(out).unwrap()
        };
        let table = printed(Format::Table);
        assert!(table.ends_with("key=(hex fffe) x\\nfees/0@99 \\u001b[2J\\u009b\n"), "{table:?}");
        let json = printed(Format::Json);
        assert!(!json.trim_end().contains(char::is_control), "{json:?}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["value"], value);
        assert_eq!(printed(Format::Raw), format!("{value}\n"));
    }
}
