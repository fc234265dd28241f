//! `quipu pub`: publishes events.

use std::collections::{BTreeMap, VecDeque};
use std::io::IsTerminal;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use quipu_client::queue::Ticket;
use quipu_client::{
    Client, Delivery, Effect, NewRecord, NewTopic, Producer, Receipt, RecordHeader, framework,
    stop_signal,
};
use quipu_events::{HANDLED_BY, add_envelope};
use quipu_insight::decode::Decoder;
use quipu_insight::document::Draft;
use quipu_insight::encode::{EncodeError, Encoder};
use quipu_types::queue::TYPE_HEADER;
use quipu_types::{Acks, ErrorCode};
use serde_json::value::RawValue;

use crate::args::{Format, Global, PubArgs};
use crate::exit::{DENIED, FAILED, Failure, NOT_FOUND, UNAVAILABLE, code_of, unless_interrupted};
use crate::{connect, output};

mod account;
pub(crate) mod appended;
mod lines;
mod queued;

use account::LineOutcomes;
use lines::{Chunk, Lines};
use queued::Delay;

/// How long to wait for the schema of a topic. It outlasts a change of the leader.
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of deliveries in flight when many events are published.
const DELIVERIES_IN_FLIGHT: usize = 20_000;

/// Runs the subcommand.
pub fn run(global: &Global, args: PubArgs) -> anyhow::Result<()> {
    // By convention, `-` means standard input.
    let value = args.value.as_deref().filter(|value| *value != "-");
    let needs_offset = args.after.is_some() || args.at.is_some() || args.handled_by.is_some();
    let why = "--after, --at and --handled-by need the event's offset: omit --acks";
    ensure!(!needs_offset || args.acks == "quorum", Failure::usage(why));
    let why = "--handled-by waits for one event: give it as an argument";
    ensure!(args.handled_by.is_none() || value.is_some(), Failure::usage(why));

    connect::block_on(async {
        let mut client = connect::client(global).await?;
        if args.after.is_some() {
            connect::use_cluster_time(&client);
        }
        if args.create {
            create_topic(&client, &args.topic).await?;
        }

        let mut template = Template::new(&args)?;
        // If the lookup fails for another reason, the producer repeats it and reports the error.
        let topic = framework::topic(&client, &args.topic).await;
        if topic.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::Denied)) {
            check_permission(&client, &args.topic).await?;
        }
        template.is_store = topic.as_ref().is_ok_and(|it| it.is_store);
        if template.is_store {
            client = store_client(global, &args).await?;
        }

        if !args.no_encode {
            template.choose_schemas(&client).await?;
        }
        if let Some(delay) = Delay::of(&client, &args).await? {
            template.topic.clone_from(&delay.topic);
            template.delay = Some(delay);
        }

        let single_record = match value {
            Some(value) => Some(template.record(value.as_bytes().to_vec())?),
            None if args.tombstone => Some(template.record_with(template.key.clone(), None)?),
            None => None,
        };
        let producer = build_producer(&client, &args, single_record.is_some())?;
        let outcome = match (single_record, &args.handled_by) {
            (Some(record), Some(queue)) => {
                let wait = crate::start_point::duration(&args.wait)?;
                publish_until_handled(global, &client, &producer, record, queue, wait).await
            }
            (Some(record), None) => publish_one(global, &producer, &template, record).await,
            (None, _) => publish_lines(global, &producer, &template, args.file.as_deref()).await,
        };

        let is_missing = outcome.as_ref().is_err_and(|error| code_of(error) == NOT_FOUND);
        if is_missing && topic.is_err() {
            output::note("to create a missing topic, use `quipu topic create` or pass --create");
        }
        outcome?;

        if args.acks == "none" {
            output::note("no node has confirmed anything (--acks none)");
        }
        producer.close(connect::CLOSE_TIMEOUT).await?;
        Ok(())
    })
}

/// Connects a client for publishing to a store, and rejects the flags that a store cannot obey.
/// Appends bypass the producer's settings, so `--timeout` becomes the client's request timeout.
async fn store_client(global: &Global, args: &PubArgs) -> anyhow::Result<Client> {
    let why =
        "a store always waits for a quorum, and does not compress: omit --acks and --compression";
    let is_plain = ["auto", "none"].contains(&args.compression.as_str());
    ensure!(args.acks == "quorum" && is_plain, Failure::usage(why));
    let why = "a tombstone does not delete a stream of a store: use `quipu stream delete`";
    ensure!(!args.tombstone, Failure::usage(why));

    let builder = crate::context::target(global)?.builder(connect::SERVICE);
    Ok(builder.request_timeout(crate::start_point::duration(&args.timeout)?).connect().await?)
}

/// Fails if the caller may not publish to `topic`. The error of a denied topic lookup would name
/// the permission `describe`, but the user needs `publish`, which includes it.
async fn check_permission(client: &Client, topic: &str) -> anyhow::Result<()> {
    match client.admin().test_access(None, &format!("publish:{topic}")).await {
        Ok(verdict) if !verdict.is_allowed => {
            Err(Failure::with_code(DENIED, format!("denied: {}", verdict.reason)))
        }
        // If the check fails, the producer still reports the denial.
        _ => Ok(()),
    }
}

/// Builds the producer. For a single event, it does not linger.
fn build_producer(
    client: &Client,
    args: &PubArgs,
    is_single_event: bool,
) -> anyhow::Result<Producer> {
    let acks = match args.acks.as_str() {
        "none" => Acks::None,
        "leader" => Acks::Leader,
        "quorum" => Acks::Quorum,
        other => {
            return Err(Failure::usage(format!("--acks {other}: expected none, leader or quorum")));
        }
    };

    let linger = if is_single_event { Duration::ZERO } else { Duration::from_millis(5) };
    let mut builder = client.producer();
    if let Some(codec) = crate::start_point::codec(&args.compression)? {
        builder = builder.compression(codec);
    }
    Ok(builder
        .acks(acks)
        .linger(linger)
        .delivery_timeout(crate::start_point::duration(&args.timeout)?)
        .idempotent(acks == Acks::Quorum)
        // Stop at the first failure, so that no later line is stored in place of a lost one.
        .stop_at_failure(true)
        .build()?)
}

async fn create_topic(client: &Client, name: &str) -> anyhow::Result<()> {
    match client.admin().create_topic(NewTopic::new(name)).await {
        Err(error) if error.code() != Some(ErrorCode::TopicExists) => Err(error.into()),
        _ => Ok(()),
    }
}

/// The topic, key and headers with which every event is published.
#[derive(Default)]
struct Template {
    topic: String,
    is_store: bool,
    key: Option<Bytes>,
    partition: Option<u32>,
    key_field: Option<String>,
    value_field: Option<String>,
    headers: Vec<RecordHeader>,
    event_type: Option<String>,
    encoder: Encoder,
    delay: Option<Delay>,
}

impl Template {
    fn new(args: &PubArgs) -> anyhow::Result<Self> {
        Ok(Self {
            topic: args.topic.clone(),
            key: args.key.clone().map(Bytes::from),
            partition: args.partition,
            key_field: args.key_field.clone(),
            value_field: args.value_field.clone(),
            headers: parse_headers(&args.headers)?,
            event_type: args.event_type.clone(),
            ..Self::default()
        })
    }

    async fn choose_schemas(&mut self, client: &Client) -> anyhow::Result<()> {
        let mut headers = Vec::new();
        if let Some(event_type) = &self.event_type {
            headers.push(RecordHeader::new("ce_type", Some(event_type.clone().into())));
        }
        headers.extend_from_slice(&self.headers);

        self.encoder =
            Encoder::choose(&Decoder::new(client), &self.topic, &headers, SCHEMA_TIMEOUT)
                .await
                .map_err(with_exit_code)?;
        if self.encoder.is_unconfirmed() {
            let message = format!(
                "nothing was published, because the cluster does not say whether {} has a schema: \
                 retry, run `quipu doctor`, or pass --no-encode to send the bytes as they are",
                self.topic
            );
            return Err(Failure::with_code(UNAVAILABLE, message));
        }
        Ok(())
    }

    fn note_duplicates(&self, count: u64) {
        if self.is_store && count > 0 {
            let events = output::counted(count, "event");
            output::note(&format!(
                "note: {events} had a known ce_id, which a stream stores only once"
            ));
            if self.delay.is_some() {
                output::note("warning: only its first ticket cancels an event that was known");
            }
        }
    }

    /// Gives a record its due time and its ticket, if events are delayed.
    fn delayed(&self, record: NewRecord) -> anyhow::Result<(NewRecord, Option<Ticket>)> {
        let Some(delay) = &self.delay else { return Ok((record, None)) };
        let (record, ticket) = delay.attach(record)?;
        Ok((record, Some(ticket)))
    }

    /// Builds the record for an input event.
    fn record(&self, event: Vec<u8>) -> anyhow::Result<NewRecord> {
        let key = match &self.key_field {
            Some(field) => Some(key_of(field, &event)?),
            None => self.key.clone(),
        };
        let value = match &self.value_field {
            Some(field) => field_of("--value-field", field, &event)?,
            None => Some(event.into()),
        };
        self.record_with(key, value)
    }

    fn record_with(&self, key: Option<Bytes>, value: Option<Bytes>) -> anyhow::Result<NewRecord> {
        if key.is_none() && value.is_none() {
            let why = "an event without a value deletes its key, and this one has no key: pass --key \
                       or --key-field";
            return Err(Failure::usage(why));
        }

        let partition = self.partition;
        let headers = self.headers.clone();
        let mut draft = Draft { partition, timestamp: None, key, value, headers };
        if let Some(event_type) = &self.event_type {
            draft = with_envelope(draft.into_record(&self.topic), event_type)?.into();
        }
        self.encoder.encode(&mut draft).map_err(with_exit_code)?;
        Ok(draft.into_record(&self.topic))
    }
}

fn parse_headers(flags: &[String]) -> anyhow::Result<Vec<RecordHeader>> {
    let mut headers = Vec::new();
    for flag in flags {
        let Some((name, value)) = flag.split_once('=') else {
            return Err(Failure::usage(format!("-H {flag}: expected name=value")));
        };
        headers.push(RecordHeader::new(name, Some(value.to_owned().into())));
    }
    Ok(headers)
}

/// Adds the exit code, and the flag that helps.
fn with_exit_code(error: EncodeError) -> anyhow::Error {
    match error {
        EncodeError::Cluster(error) if error.is_denied() => anyhow::Error::from(error).context(
            "cannot look up the topic's schema; to name one, pass -H ce_dataschema=/schemas/ids/ID",
        ),
        EncodeError::Cluster(error) => error.into(),
        EncodeError::NoSchema { .. } | EncodeError::EventType { .. } => {
            Failure::with_code(NOT_FOUND, format!("{error} (--type sets ce_type)"))
        }
        EncodeError::Mismatch { .. } => {
            Failure::with_code(FAILED, format!("{error} (--no-encode sends the bytes as they are)"))
        }
    }
}

/// Adds the envelope. It declares the value to be JSON unless the user gave a content type.
fn with_envelope(record: NewRecord, event_type: &str) -> anyhow::Result<NewRecord> {
    if event_type.is_empty() {
        return Err(Failure::usage("--type is empty: name a type such as CaseFiled, or omit it"));
    }
    let has_content_type = record.headers.iter().any(|header| header.key() == "content-type");
    if !has_content_type && let Some(value) = record.value.as_deref() {
        serde_json::from_slice::<&RawValue>(value).map_err(|error| {
            Failure::usage(format!(
                "--type needs JSON events ({error}): correct the event, or name its format with -H \
                 content-type=…"
            ))
        })?;
    }

    add_envelope(record, connect::SERVICE, event_type)
        .map_err(|error| Failure::usage(format!("--type: {error}")))
}

fn key_of(field: &str, event: &[u8]) -> anyhow::Result<Bytes> {
    field_of("--key-field", field, event)?.ok_or_else(|| {
        let event = String::from_utf8_lossy(event);
        Failure::usage(format!(
            "field {field:?} of an event is null, which is not a valid key: {event}"
        ))
    })
}

/// The value of a field: a string without its quotes, any other value exactly as written, and
/// `None` for null.
fn field_of(flag: &str, field: &str, event: &[u8]) -> anyhow::Result<Option<Bytes>> {
    let fields: BTreeMap<String, &RawValue> =
        serde_json::from_slice(event).with_context(|| format!("{flag} needs JSON events"))?;
    let value = fields.get(field).map(|value| value.get()).ok_or_else(|| {
        let event = String::from_utf8_lossy(event);
        Failure::usage(format!("an event has no field {field:?}: {event}"))
    })?;
    Ok(match value {
        "null" => None,
        text if text.starts_with('"') => Some(serde_json::from_str::<String>(text)?.into()),
        other => Some(other.to_owned().into()),
    })
}

async fn publish_one(
    global: &Global,
    producer: &Producer,
    template: &Template,
    record: NewRecord,
) -> anyhow::Result<()> {
    let (record, ticket) = template.delayed(record)?;
    let outcome = producer.publish(record).await;
    let receipt = outcome.inspect_err(|error| note_failure(error, ticket.as_ref()))?;
    if receipt.is_duplicate {
        template.note_duplicates(1);
    }
    show(global, &receipt, ticket.as_ref())
}

fn note_failure(error: &quipu_client::Error, ticket: Option<&Ticket>) {
    if let Some(ticket) = ticket
        && error.effect() != Effect::None
    {
        queued::note_unconfirmed(ticket);
    }
}

async fn publish_until_handled(
    global: &Global,
    client: &Client,
    producer: &Producer,
    mut record: NewRecord,
    name: &str,
    wait: Duration,
) -> anyhow::Result<()> {
    let header = record.headers.iter().rfind(|it| it.key() == TYPE_HEADER);
    let event_type = header.and_then(|it| str::from_utf8(it.value()?).ok());
    let queue = client.queues().handler(&record.topic, name, event_type).await?;
    record.topic = queue.topic.as_str().into();
    let receipt = producer.publish(record.header(HANDLED_BY, name.to_owned())).await?;

    // A closed output must not end the command, whose exit code would then mean "handled".
    let mut print_result =
        if global.output == Format::Json { Ok(()) } else { show(global, &receipt, None) };
    let handling = client.queues().wait_settled(&queue, &receipt, wait).await;
    if global.output == Format::Json {
        let mut document = document(&receipt);
        document["handling"] = serde_json::to_value(handling)?;
        print_result = output::json(&document);
    }

    queued::check_handled(name, handling)?;
    output::note(&format!("queue {name} has handled the event"));
    print_result
}

fn show(global: &Global, receipt: &Receipt, ticket: Option<&Ticket>) -> anyhow::Result<()> {
    let ticket = ticket.map(Ticket::to_string);
    let offset =
        receipt.offset.map_or_else(|| "not yet known".to_owned(), |offset| offset.to_string());
    let position = format!("{}/{}@{offset}", receipt.topic, receipt.partition);

    match (global.output, ticket) {
        (Format::Json, None) => output::json(&document(receipt)),
        (Format::Json, Some(ticket)) => {
            let mut document = document(receipt);
            document["ticket"] = ticket.into();
            output::line(&document.to_string())
        }
        (Format::Raw, None) => output::line(&position),
        (Format::Raw, Some(ticket)) => output::line(&ticket),
        (Format::Table, None) => output::line(&format!("published {position}")),
        (Format::Table, Some(ticket)) => {
            output::line(&format!("published {position} with the ticket {ticket}"))
        }
    }
}

fn document(receipt: &Receipt) -> serde_json::Value {
    serde_json::json!({
        "topic": &*receipt.topic,
        "partition": receipt.partition,
        "offset": receipt.offset,
        "timestamp": crate::start_point::time(receipt.timestamp),
    })
}

async fn publish_lines(
    global: &Global,
    producer: &Producer,
    template: &Template,
    file: Option<&Path>,
) -> anyhow::Result<()> {
    let mut lines = Lines::open(file)?;
    let bar = progress_bar(lines.bytes);
    let mut print_result = Ok(());
    let mut duplicates = 0;
    let on_stored = &mut |receipt: &Receipt, ticket: Option<&Ticket>| {
        if receipt.is_duplicate {
            duplicates += 1;
        }
        if ticket.is_some() && print_result.is_ok() {
            print_result = bar.suspend(|| show(global, receipt, ticket));
        }
    };

    let mut sending = Sending {
        producer,
        on_stored,
        in_flight: VecDeque::new(),
        tickets: VecDeque::new(),
        outcomes: LineOutcomes::default(),
    };
    let send_result =
        unless_interrupted("interrupted", sending.send(&mut lines, template, &bar)).await;

    // Regardless of why sending ended, wait for the lines that the producer has accepted, and count
    // them.
    tokio::select! {
        () = sending.wait_for_all() => {}
        () = stop_signal() => return Err(sending.abandon()),
    }
    bar.finish_and_clear();

    // The braces drop the rest of `sending`, which borrows `duplicates` and `print_result`.
    let Sending { mut outcomes, .. } = { sending };
    if let Err(why) = send_result {
        outcomes.end(why);
    }
    template.note_duplicates(duplicates);
    let last = outcomes.last.as_ref().map(document);
    let published = outcomes.close()?;

    if template.delay.is_some() {
        return print_result;
    }
    if global.output == Format::Json {
        return output::json(&serde_json::json!({ "published": published, "last": last }));
    }
    if global.output == Format::Raw {
        return output::line(&published.to_string());
    }
    let events = output::counted(published, "event");
    output::line(&format!("published {events} to {}", template.topic))
}

/// The lines in flight.
struct Sending<'a> {
    producer: &'a Producer,
    on_stored: &'a mut dyn FnMut(&Receipt, Option<&Ticket>),
    /// The deliveries of these lines, in line order, or the one append to a store.
    in_flight: VecDeque<Either<Delivery, BoxFuture<'a, quipu_client::Result<Receipt>>>>,
    /// The ticket of each line in flight, if events are delayed.
    tickets: VecDeque<Ticket>,
    outcomes: LineOutcomes,
}

impl Sending<'_> {
    /// Sends lines until the input ends or the first failure. Dropping the future skips the lines
    /// that the producer has not accepted yet.
    ///
    /// # Errors
    /// The reason why the next line was not accepted.
    async fn send(
        &mut self,
        lines: &mut Lines,
        template: &Template,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        while !self.outcomes.has_failure() {
            let chunk = tokio::select! {
                biased;
                () = self.wait_for_oldest(), if !self.in_flight.is_empty() => continue,
                chunk = lines.next() => chunk,
            };
            let Some(chunk) = chunk else { return Ok(()) };
            let Chunk { lines: events, input_bytes } = chunk?;

            for line in events {
                while self.in_flight.len() >= DELIVERIES_IN_FLIGHT {
                    self.wait_for_oldest().await;
                }
                let (record, ticket) = template.delayed(template.record(line)?)?;
                if !template.is_store {
                    self.in_flight.push_back(Either::Left(self.producer.enqueue(record).await?));
                    self.tickets.extend(ticket);
                } else if !self.outcomes.has_failure() {
                    // The append is kept outside this future, so that its outcome is known after Ctrl-C.
                    self.in_flight.push_back(Either::Right(self.producer.publish(record).boxed()));
                    self.tickets.extend(ticket);
                    self.wait_for_oldest().await;
                }
            }
            bar.inc(input_bytes);
        }
        Ok(())
    }

    /// Waits for all accepted lines.
    async fn wait_for_all(&mut self) {
        // Ignore an error here, because one of the deliveries returns it too.
        let _ = self.producer.flush().await;
        while !self.in_flight.is_empty() {
            self.wait_for_oldest().await;
        }
    }

    /// Waits for the oldest line in flight, then collects the results that are already available.
    async fn wait_for_oldest(&mut self) {
        let Some(oldest) = self.in_flight.front_mut() else { return };
        let mut next = Some(oldest.await);
        while let Some(outcome) = next {
            self.in_flight.pop_front();
            let ticket = self.tickets.pop_front();
            match &outcome {
                Ok(receipt) => (self.on_stored)(receipt, ticket.as_ref()),
                Err(error) => note_failure(error, ticket.as_ref()),
            }
            self.outcomes.add(outcome);
            next = self.in_flight.front_mut().and_then(FutureExt::now_or_never);
        }
    }

    /// The error for when the user stops waiting for the lines in flight.
    fn abandon(self) -> anyhow::Error {
        self.tickets.iter().for_each(queued::note_unconfirmed);
        let unknown_count = self.in_flight.len();
        let summary = match self.outcomes.close() {
            Ok(stored) => format!("{stored} lines are stored"),
            Err(error) => format!("{error:#}"),
        };
        Failure::with_code(
            FAILED,
            format!("interrupted twice: {summary}; {unknown_count} more may be stored"),
        )
    }
}

fn progress_bar(bytes: Option<u64>) -> ProgressBar {
    if bytes.is_none() || !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style =
        ProgressStyle::with_template("{bar:40} {bytes}/{total_bytes}  {bytes_per_sec}  {eta} left")
            .expect("the template is valid");
    ProgressBar::with_draw_target(bytes, ProgressDrawTarget::stderr()).with_style(style)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Command, Invocation};

    #[test]
    fn different_fields_are_different_keys() {
        let key = |event: &str| key_of("sim", event.as_bytes());
        let is = |event, expected: &'static str| {
            assert_eq!(
                key(event).expect("the event has a key"),
                Bytes::from_static(expected.as_bytes())
            );
        };
        is(r#"{"n":1,"sim":89014103211118510720}"#, "89014103211118510720");
        is(r#"{"sim":89014103211118510721}"#, "89014103211118510721");
        is(r#"{"sim":"a\"b"}"#, "a\"b");
        is(r#"{"sim":1.0}"#, "1.0");
        for refused in [r#"{"sim":null}"#, r#"{"other":1}"#, "[1]", "not json"] {
            assert!(key(refused).is_err(), "{refused}");
        }
    }

    #[test]
    fn a_type_adds_an_envelope_to_valid_json() {
        let record = |flags: &[&str], event: &str| {
            let arguments = [&["quipu", "pub", "fees", "--type"], flags].concat();
            let Command::Pub(args) =
                Invocation::of(arguments).expect("the flags are valid").command
            else {
                panic!("parsed as another subcommand")
            };
            Template::new(&args).and_then(|template| template.record(event.as_bytes().to_vec()))
        };
        let typed = record(&["FeeUpdated"], "{}").expect("a typed event");
        let header = |key| typed.headers.iter().find(|it| it.key() == key)?.value().cloned();
        assert_eq!(header("ce_type"), Some("FeeUpdated".into()));
        assert_eq!(header("ce_source"), Some("quipu-cli".into()));
        assert!(record(&["FeeUpdated", "-H", "content-type=text/plain"], "{").is_ok());
        let wrong: [(&[&str], &str, &str); 3] = [
            (&["FeeUpdated"], "{", "--type needs JSON events"),
            (&[""], "{}", "--type is empty: name a type such as CaseFiled"),
            (&["FeeUpdated", "-H", "ce_eventversion=0"], "{}", "a number from 1"),
        ];
        for (flags, event, expected) in wrong {
            let error = record(flags, event).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_field_that_is_null_makes_a_tombstone_and_that_needs_a_key() {
        let record = |flags: &[&str], event: &str| {
            let arguments = ["quipu", "pub", "people", "--value-field", "value"];
            let invocation =
                Invocation::of([&arguments, flags].concat()).expect("the flags are valid");
            let Command::Pub(args) = invocation.command else {
                panic!("parsed as another subcommand")
            };
            Template::new(&args).and_then(|template| template.record(event.as_bytes().to_vec()))
        };
        let keyed = ["--key-field", "key"];
        let gone = record(&keyed, r#"{"key":"anna","value":null}"#).expect("a tombstone");
        assert_eq!(gone, NewRecord::tombstone("people", "anna"));
        let placed = record(&["--key", "anna", "--partition", "3"], r#"{"value":null}"#);
        assert_eq!(placed.expect("a tombstone"), gone.partition(3));
        // An event in the form that `quipu sub -o json` prints.
        let there = record(&keyed, r#"{"offset":7,"key":"anna","value":{"age":41}}"#);
        assert_eq!(there.expect("a value").value.as_deref(), Some(&br#"{"age":41}"#[..]));
        let keyless = record(&[], r#"{"value":null}"#).expect_err("a tombstone needs a key");
        assert!(keyless.to_string().contains("pass --key or --key-field"), "{keyless}");
        assert!(
            record(&keyed, r#"{"key":"anna"}"#).is_err(),
            "a missing field is not the same as null"
        );
    }
}
