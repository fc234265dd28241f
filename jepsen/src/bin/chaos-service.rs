//! A service for the chaos suite that uses the client the way typical applications do:
//! `chaos-service BEHAVIOR SERVERS NUMBER`. It logs its actions to standard output and errors to
//! standard error. Events are numbered starting at NUMBER.

use std::io::Write;
use std::process::{ExitCode, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::{Client, ConsumerBuilder, NewRecord, Record, stop_signal};
use quipu_jepsen::history::Note;
use quipu_jepsen::patience::{Patience, Seconds};
use quipu_jepsen::services::{ATTEMPTS, EVENTS_MAX, SESSION_TIMEOUT, TOPIC};
use quipu_jepsen::{queues, sagas, streams};
use quipu_runtime::Rng;
use quipu_types::limits::BATCH_BYTES_MAX_DEFAULT;
use quipu_worker::{Attempt, Nack, Retries, Worker};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::runtime::Runtime;
use tracing_subscriber::filter::LevelFilter;

/// The pause between two published events (`PACE`) and between two attempts after a failure
/// (`PAUSE`).
const PACE: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_secs(1);
/// Publish timeout, after which the service sends the event again.
const PUBLISH_WAIT: Seconds = Seconds { usual: 1, patient: 30 };
/// Number of events that the publisher sends on one tokio runtime before it creates a new runtime.
const PART: u64 = 50;
/// The number of an event that every handler fails on. That event has the size `LARGEST`: the
/// maximum batch size minus the batch overhead.
const BAD_EVENT: u64 = 13;
const LARGEST: usize = BATCH_BYTES_MAX_DEFAULT - 400;
/// How long a handler blocks its thread.
const WORK: Duration = Duration::from_millis(20);
/// On average, one in this many events fails and is skipped.
const FORGOTTEN: u64 = 1_000;

fn main() -> ExitCode {
    let Err(error) = serve() else { return ExitCode::SUCCESS };
    complain(&format!("{error:#}"));
    ExitCode::FAILURE
}

fn serve() -> Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let [_, behavior, servers, number] = &args[..] else {
        bail!("usage: chaos-service BEHAVIOR SERVERS NUMBER");
    };
    let log = tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).with_ansi(false);
    log.with_writer(std::io::stderr).init();
    let first = number.parse()?;
    let patience = Patience::inherited();
    if behavior == "publishes" {
        return publish(servers, first, patience);
    }
    runtime()?.block_on(async {
        match behavior.as_str() {
            "pipes" => return pipe(servers, first).await,
            "neglects" => return neglect(servers, first).await,
            _ => {}
        }
        let client = connect(servers, behavior).await;
        let orders = client.subscribe([TOPIC]).group(behavior.as_str());
        let orders = orders.session_timeout(SESSION_TIMEOUT.with(patience));
        let retries = Retries::new(ATTEMPTS).first_pause(PACE);
        match behavior.as_str() {
            "blocks" => {
                Worker::new(orders).retries(retries).run_until(block, stop_signal()).await?;
            }
            "hangs" => {
                let orders = orders.processing_timeout(Duration::from_secs(2));
                Worker::new(orders).retries(retries).run_until(hang, stop_signal()).await?;
            }
            "forgets" => forget(orders, patience).await?,
            "appends" => streams::write(&client, note).await?,
            sagas::STARTER => Box::pin(sagas::start(&client, first, note)).await?,
            sagas::WORKER => Box::pin(sagas::work(&client, note)).await?,
            "enqueues" => queues::publish(&client, patience, note).await?,
            "receives" => queues::receive(&client, patience, note).await?,
            _ => bail!("unknown behavior {behavior:?}"),
        }
        Ok(())
    })
}

/// Creates a runtime with one thread, as in a container with one processor.
fn runtime() -> Result<Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

/// Retries until it connects, because the cluster may not be up yet.
async fn connect(servers: &str, behavior: &str) -> Client {
    loop {
        match Client::builder(servers).service(behavior).connect().await {
            Ok(client) => return client,
            Err(error) => complain(&error.to_string()),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// A handler that blocks the only thread.
async fn block(order: Attempt) -> Result<(), Nack> {
    let (event, is_sound) = called(&order)?;
    #[expect(
        clippy::disallowed_methods,
        reason = "the handler deliberately blocks, as some users' handlers do"
    )]
    std::thread::sleep(WORK);
    if !is_sound {
        return Err("no such customer".into());
    }
    Ok(note(&Note::Handled { event })?)
}

/// A handler that hangs forever on an invalid event.
async fn hang(order: Attempt) -> Result<(), Nack> {
    let (event, is_sound) = called(&order)?;
    if !is_sound {
        std::future::pending::<()>().await;
    }
    Ok(note(&Note::Handled { event })?)
}

/// A consumer that skips events that it could not process, without acknowledging them.
async fn forget(orders: ConsumerBuilder, patience: Patience) -> Result<()> {
    let mut orders = orders.join().await?;
    let mut rng = Rng::from_entropy();
    let mut stop = std::pin::pin!(stop_signal());
    loop {
        let order = tokio::select! {
            order = orders.next() => order,
            () = &mut stop => break,
        };
        let Some(order) = order else { break };
        let order = order?;
        // A skipped event is redelivered after a restart, and those are rare on a slow cluster.
        if patience == Patience::Usual && rng.below(FORGOTTEN) == 0 {
            complain("the database is unavailable");
            continue;
        }
        let (event, _) = called(&order)?;
        note(&Note::Handled { event })?;
        order.ack().await?;
    }
    Ok(orders.shutdown(Duration::from_secs(10)).await?)
}

/// A publisher that shares one client across runtimes and wraps each publish in its own timeout.
fn publish(servers: &str, first: u64, patience: Patience) -> Result<()> {
    static CLIENT: OnceLock<Client> = OnceLock::new();
    // Only every fourth run of the process publishes the bad event, because the handlers that hang
    // on it block the processing of other events.
    let has_bad_event = (first / EVENTS_MAX).is_multiple_of(4);
    for part in 0.. {
        runtime()?.block_on(async {
            if CLIENT.get().is_none() {
                let _first = CLIENT.set(connect(servers, "publishes").await);
            }
            let client = CLIENT.get().context("the client was just set")?;
            for number in part * PART..(part + 1) * PART {
                let event = first + number;
                let mut order = event.to_string();
                if has_bad_event && number == BAD_EVENT {
                    order.push(' ');
                    order.extend(std::iter::repeat_n('x', LARGEST - order.len()));
                }
                let send = || client.publish(NewRecord::new(TOPIC, order.clone()));
                while let Err(error) = within(PUBLISH_WAIT.with(patience), send()).await {
                    complain(&format!("publish: {error:#}"));
                    tokio::time::sleep(PACE).await;
                }
                note(&Note::Stored { event })?;
                tokio::time::sleep(PACE).await;
            }
            anyhow::Ok(())
        })?;
    }
    Ok(())
}

async fn within<T, E: Into<anyhow::Error>>(
    wait: Duration,
    call: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    tokio::time::timeout(wait, call).await?.map_err(Into::into)
}

/// Emulates `tail -f log | quipu pub orders`. After a restart, it continues after the last stored
/// line.
async fn pipe(servers: &str, first: u64) -> Result<()> {
    let mut quipu = Command::new(quipu_testkit::quipu_binary()?);
    quipu.args(["--servers", servers, "pub", TOPIC, "--no-encode"]);
    quipu.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut quipu = quipu.spawn()?;
    let mut lines = quipu.stdin.take().context("standard input is not a pipe")?;
    let mut stop = std::pin::pin!(stop_signal());
    for event in first.. {
        let line = format!("{event}\n");
        if lines.write_all(line.as_bytes()).await.is_err() {
            break;
        }
        tokio::select! {
            () = &mut stop => break,
            _ = quipu.wait() => break,
            () = tokio::time::sleep(PACE) => {}
        }
    }
    drop(lines);
    let output = quipu.wait_with_output().await?;
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    for event in first..first + stored(&said) {
        note(&Note::Stored { event })?;
    }
    ensure!(output.status.success(), "{said}");
    Ok(())
}

/// Runs `count` clients that never read their responses. `servers` holds the source address and the
/// node address, separated by a comma.
async fn neglect(servers: &str, count: u64) -> Result<()> {
    let (from, to) = servers.split_once(',').context("FROM,NODE")?;
    quipu_jepsen::neglect::neglect(from.parse()?, to.parse()?, usize::try_from(count)?).await
}

/// Parses from the output of `quipu pub` how many lines are definitely stored.
fn stored(said: &str) -> u64 {
    let count = match said.split_once(" lines before it are stored") {
        Some((before, _)) => before.rsplit(' ').next(),
        None => said.split_once("published ").and_then(|(_, behind)| behind.split(' ').next()),
    };
    count.and_then(|count| count.parse().ok()).unwrap_or_default()
}

/// Logs a handler call. Returns the event's number and whether the event can be processed.
fn called(order: &Record) -> Result<(u64, bool)> {
    let text = std::str::from_utf8(order.value.as_deref().unwrap_or_default())?;
    let (number, rest) = text.split_once(' ').unwrap_or((text, ""));
    let event = number.parse()?;
    let partition = format!("{}/{}", order.topic, order.partition).parse()?;
    note(&Note::Called { event, partition, offset: order.offset })?;
    Ok((event, rest.is_empty()))
}

/// Writes the line in a single call, because other processes write to the same file.
fn note(note: &Note) -> Result<()> {
    let line = serde_json::to_string(note)? + "\n";
    Ok(std::io::stdout().lock().write_all(line.as_bytes())?)
}

#[expect(clippy::print_stderr, reason = "standard error is the service's log")]
fn complain(text: &str) {
    eprintln!("{text}");
}
