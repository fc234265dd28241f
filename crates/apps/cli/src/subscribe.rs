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
use crate::transaction::{Hidden, note_hidden_records};
use crate::{connect, output, start_point};

mod group_end;
mod last;
mod printed;
mod queue;

use group_end::GroupEnd;
use printed::Printed;

/// Follows a topic. By default it starts at the current end and runs indefinitely.
pub fn run(global: &Global, args: SubArgs) -> anyhow::Result<()> {
    match (args.group, args.queue) {
        (_, Some(queue)) => queue::run(global, &args.range, &queue),
        (Some(group), None) => consume_as_group(global, args.range, &group),
        (None, None) => {
            print_range(global, args.range, &Filter::default(), Start::Latest, End::Never)
        }
    }
}

/// Prints a range of past events, by default everything up to the current end.
pub fn replay(global: &Global, args: RangeArgs, filter: &Filter) -> anyhow::Result<()> {
    print_range(global, args, filter, Start::Earliest, End::Latest)
}

/// Interval for checking how much of the printed output has been read.
const OUTPUT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a printed event may remain unread. A worker at the other end of a pipe may be slow.
const UNREAD_WAIT_MAX: Duration = Duration::from_secs(24 * 3600);
/// Timeout for the final acknowledgements.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads as a member of a group, until the count or the end is reached, or Ctrl-C.
fn consume_as_group(global: &Global, args: RangeArgs, group: &str) -> anyhow::Result<()> {
    let start = args.from.as_deref().map_or(Ok(Start::Earliest), start_point::start)?;
    let end = args.until.as_deref().map_or(Ok(End::Never), start_point::end)?;

    connect::block_on(async {
        let client = connect::in_rack(global, args.rack.as_deref()).await?;
        if args.from.is_some() {
            warn_about_positions(global, &client, group, &args.topic).await;
        }
        if end != End::Never {
            note_hidden_records(&client, &args.topic, &[]).await;
        }
        let end = GroupEnd::find(&client, &args.topic, end).await?;

        let builder = if args.topic.contains('*') {
            client.subscribe_glob(&args.topic)
        } else {
            client.subscribe([args.topic])
        };
        let mut consumer = builder
            .group(group)
            .start_at(start)
            .processing_timeout(UNREAD_WAIT_MAX)
            .on_event(report_consumer_event)
            .join()
            .await?;

        let decoder = if args.no_decode { None } else { Some(Decoder::new(&client)) };
        let printer = Printer::new(global.output, decoder);
        let print_result = print_messages(&printer, &mut consumer, args.count, end).await;
        // Always leave cleanly, so that printed events are not delivered again and other members
        // need not wait for this member's session to time out.
        let shutdown_result = consumer.shutdown(SHUTDOWN_TIMEOUT).await;
        print_result?;
        Ok(shutdown_result?)
    })
}

/// Reports the records that the consumer has skipped.
fn report_consumer_event(event: ConsumerEvent) {
    if let ConsumerEvent::Undecodable { partition, offset, next, reason } = &event {
        let last = next.saturating_sub(1);
        report_skipped(&format!("{partition}@{offset} to {last} cannot be decoded: {reason}"));
    } else if let ConsumerEvent::BelowStart { partition, position, log_start } = &event {
        let last = log_start.saturating_sub(1);
        report_skipped(&format!(
            "{partition}@{position} to {last} were removed before the group read them"
        ));
    }
}

/// Points out that `--from` does not move a group that has positions in the topic.
async fn warn_about_positions(global: &Global, client: &Client, group: &str, topic: &str) {
    // A new group has no positions. Any other failure costs only this note.
    let Ok(stored) = client.admin().fetch_offsets(group).await else { return };
    if stored.keys().any(|partition| *partition.topic == *topic) {
        output::note(&global.hint(&format!(
            "note: --from has no effect where the group has a position in {topic}; to move it, use \
             `quipu group reset`"
        )));
    }
}

/// Prints messages, and acknowledges each once the reader of standard output has consumed it.
async fn print_messages(
    printer: &Printer,
    consumer: &mut Consumer,
    count: Option<u64>,
    mut end: Option<GroupEnd>,
) -> anyhow::Result<()> {
    let mut remaining_events = count.unwrap_or(u64::MAX);
    let mut is_end_reached = false;
    let mut stop = pin!(stop_requested());
    let mut printed = Printed::<quipu_client::Message>::new();

    loop {
        // After the last message, the loop continues until everything printed is acknowledged.
        let wants_more = remaining_events > 0 && !is_end_reached;
        if !wants_more && printed.is_empty() {
            break;
        }

        let needs_poll = !printed.is_empty() || end.is_some();
        let message = tokio::select! {
            biased;
            () = &mut stop => break,
            message = consumer.next(), if wants_more => message,
            () = tokio::time::sleep(OUTPUT_POLL_INTERVAL), if needs_poll => {
                printed.ack_consumed();
                if let Some(end) = &mut end {
                    is_end_reached |= end.check_reached(consumer).await?;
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
            Ok(bytes) => printed.add(message, bytes),
            Err(error) if error.is::<output::ReaderGone>() => break,
            Err(error) => return Err(error),
        }
        printed.ack_consumed();
        remaining_events -= 1;
    }
    printed.ack_consumed();
    Ok(())
}

fn print_range(
    global: &Global,
    args: RangeArgs,
    filter: &Filter,
    default_start: Start,
    default_end: End,
) -> anyhow::Result<()> {
    if args.topic.contains('*') {
        let text = format!("only a group reads a pattern: quipu sub '{}' --group NAME", args.topic);
        return Err(Failure::usage(text));
    }

    let start = args.from.as_deref().map_or(Ok(default_start), start_point::start)?;
    let end = args.until.as_deref().map_or(Ok(default_end), start_point::end)?;
    connect::block_on(async {
        let client = connect::in_rack(global, args.rack.as_deref()).await?;
        let mut replay = client.replay(&args.topic).from(start).until(end);
        if !args.partitions.is_empty() {
            replay = replay.partitions(args.partitions.clone());
        }
        // If the search fails, as it does for an alias, the reader counts offsets and reports errors.
        if let Start::Last(count) = start
            && let Ok(starts) = Box::pin(last::starts(&replay, count)).await
        {
            replay = replay.start_offsets(starts);
        }
        let mut records = replay.open_all().await?;

        let hidden = if end == End::Never {
            Hidden::default()
        } else {
            note_hidden_records(&client, &args.topic, &args.partitions).await
        };

        let decoder = if args.no_decode { None } else { Some(Decoder::new(&client)) };
        let printer = Printer::new(global.output, decoder);
        let mut remaining_events = args.count.unwrap_or(u64::MAX);
        let mut undecodable_batches = 0;
        let mut is_empty = true;
        let mut stop = pin!(stop_signal());
        let mut output_closed = pin!(output::reader_gone());

        while remaining_events > 0 {
            let next = tokio::select! {
                next = records.next() => next,
                () = &mut output_closed => return Ok(()),
                () = &mut stop => {
                    anyhow::ensure!(end == End::Never, Failure::incomplete("interrupted"));
                    None
                }
            };
            let Some(result) = next else { break };
            is_empty = false;
            let record = match result {
                Ok(record) => record,
                // The records after this batch can still be read.
                Err(error @ Error::Undecodable(_)) => {
                    report_skipped(&error.to_string());
                    undecodable_batches += 1;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };

            let is_selected = filter.is_empty()
                || filter.selects(&Content::new(&record, &printer.schemas(&record).await))?;
            if is_selected {
                printer.show(&record).await?;
                remaining_events -= 1;
            }
        }

        if undecodable_batches > 0 {
            let text = format!(
                "not everything was printed: {undecodable_batches} batches cannot be decoded"
            );
            return Err(Failure::with_code(FAILED, text));
        }
        if is_empty && let (Start::Offset(offset), End::Latest) = (start, end) {
            check_start_offset(&client, &args, offset).await?;
        }
        if remaining_events == 0 { Ok(()) } else { hidden.check(end) }
    })
}

/// Fails if `offset` is above the end of every selected partition.
async fn check_start_offset(client: &Client, args: &RangeArgs, offset: u64) -> anyhow::Result<()> {
    let topic = quipu_client::framework::topic(client, &args.topic).await?;
    let mut ends = leaders::high_watermarks(&client.admin(), topic.name()).await?;
    if !args.partitions.is_empty() {
        ends.retain(|index, _| args.partitions.contains(index));
    }

    if let Some(end) = ends.into_values().max()
        && offset > end
    {
        let text = format!("--from {offset} is above the end {end} of {}", args.topic);
        return Err(Failure::with_code(FAILED, text));
    }
    Ok(())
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
        write_stdout(&self.text(record).await?)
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
        if self.format == Format::Json {
            let document = if schemas.is_empty() {
                Document::of(record)
            } else {
                Document::decoded(record, schemas)
            };
            return writeln!(out, "{}", escaped(&serde_json::to_string(&document)?));
        }

        let Record { topic, partition, offset, .. } = record;
        let decoded_value = if schemas.is_empty() { None } else { schemas.value(record) };
        if let Some(decoded) = &decoded_value
            && let Some(why) = decoded.schema_error.as_deref()
        {
            self.warning.call_once(|| {
                output::note(&format!(
                    "note: {topic}/{partition}@{offset} is not decoded ({}); -o json gives the reason \
                     for each event",
                    escaped(why)
                ));
            });
        }

        let value = decoded_json(decoded_value.as_ref()).or(record.value.as_deref());
        if self.format == Format::Raw {
            out.write_all(value.unwrap_or_default())?;
            return out.write_all(b"\n");
        }

        let decoded_key = if schemas.is_empty() { None } else { schemas.key(record) };
        let key = decoded_json(decoded_key.as_ref()).or(record.key.as_deref());
        writeln!(
            out,
            "{topic}/{partition}@{offset} {} key={} {}",
            start_point::time(record.timestamp),
            key.map_or_else(|| "-".into(), escaped_bytes),
            value.map_or_else(|| "(deleted)".into(), escaped_bytes),
        )
    }
}

fn write_stdout(text: &[u8]) -> anyhow::Result<usize> {
    let mut out = std::io::stdout().lock();
    output::check_write(out.write_all(text).and_then(|()| out.flush()))?;
    Ok(text.len())
}

/// The JSON of a key or a value that its schema has decoded.
fn decoded_json(decoded: Option<&Decoded>) -> Option<&[u8]> {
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
            is_in_store: false,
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
