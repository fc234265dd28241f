//! `quipu queue`: creates, shows, changes and deletes queues, and acts on their records.

mod cancel;
pub(crate) mod progress;
mod records;
mod reset;
mod revise;

use anyhow::ensure;
use quipu_client::Admin;
use quipu_client::queue::{NewQueue, Queue, Queues};
use quipu_insight::doctor::queues::findings;
use quipu_insight::flows::queue_warning;
use quipu_insight::problems;
use quipu_insight::queues::revise::Reviser;
use quipu_insight::queues::{self, Figures, Status};
use quipu_insight::text::duration;
use quipu_types::named;

use crate::args::{Format, Global, QueueConsent, QueueName, QueueVerb};
use crate::confirm::{confirm, warn_of, warn_of_effect};
use crate::exit::{CONFLICT, Failure, NOT_FOUND, UNAVAILABLE};
use crate::output::optional;
use crate::{connect, output, start_point, transaction};

const DRY_RUN: &str = "nothing was changed (--dry-run)";

/// Runs the subcommand.
pub fn run(global: &Global, verb: QueueVerb) -> anyhow::Result<()> {
    connect::block_on(Box::pin(async {
        let client = connect::on_cluster_time(global).await?;
        let queues = client.queues();
        match verb {
            QueueVerb::Create { name, topic, from, order, types, settings, dry_run } => {
                let mut settings = settings.into_map();
                if let Some(order) = order {
                    settings.insert("order".to_owned(), order);
                }
                if !types.is_empty() {
                    settings.insert("types".to_owned(), types.join(","));
                }
                let start = start_point::start(from.as_deref().unwrap_or("start"))?;
                let new = NewQueue { topic, name, settings, start, may_recreate: from.is_some() };
                create(global, queues, new, dry_run).await
            }
            QueueVerb::Set { queue, settings, dry_run } => {
                let settings = settings.into_map();
                ensure!(!settings.is_empty(), Failure::usage("give a setting, such as --lock 1m"));
                let topic = topic_of(&queues, &queue).await?;
                let queues = queues.validate_only(dry_run);
                show_settings(global, queues.alter(&topic, &queue.name, settings).await?, dry_run)
            }
            QueueVerb::List { topic } => {
                let mut statuses = queues::list(&queues, topic.as_deref()).await?;
                check_reads(&client.admin(), &mut statuses).await;
                output::list(global, &statuses, &header(), row)?;
                let with_backlog = statuses.iter().filter(|it| it.total.backlog > 0);
                let topics = Vec::from_iter(with_backlog.map(|it| it.topic.as_str()));
                transaction::note_delays(&client.admin(), &topics, &[]).await;
                check_figures(&statuses)
            }
            QueueVerb::Describe(queue) => {
                let mut status = find(&queues, &queue).await?;
                check_reads(&client.admin(), std::slice::from_mut(&mut status)).await;
                describe(global, &status)?;
                transaction::note_delays(&client.admin(), &[&status.topic], &[]).await;
                Ok(())
            }
            QueueVerb::Records { records, count } => {
                records::list(global, &queues, records, count).await
            }
            QueueVerb::Drop(removal) => {
                let change = Reviser::dropping(removal.locked);
                revise::run(global, &queues, removal.records, change, removal.consent).await
            }
            QueueVerb::DeadLetter { removal, reason } => {
                let change = Reviser::dead_lettering(&client, removal.locked, reason)?;
                revise::run(global, &queues, removal.records, change, removal.consent).await
            }
            QueueVerb::Run { records, consent } => {
                revise::run(global, &queues, records, Reviser::running(), consent).await
            }
            QueueVerb::Purge { queue, delayed, consent } => {
                reset::purge(global, &queues, &queue, delayed, consent).await
            }
            QueueVerb::Reset { queue, to, consent } => {
                let to = start_point::position("--to", &to)?;
                reset::reset(global, &client, &queue, to, consent).await
            }
            QueueVerb::Delete { queue, yes } => {
                let topic = topic_of(&queues, &queue).await?;
                let name = &queue.name;
                warn_of(queue_warning(&topic, name));
                if !yes {
                    let unsettled = queues::get(&queues, &topic, name).await?.unsettled();
                    confirm(name, yes, &format!("deletes a queue of {topic} with {unsettled}"))?;
                }

                queues.delete(&topic, name).await?;
                output::note(&format!("queue {name} of {topic} is deleted"));
                Ok(())
            }
            QueueVerb::Cancel { ticket, yes } => cancel::run(&queues, &ticket, yes).await,
        }
    }))
}

async fn topic_of(queues: &Queues, queue: &QueueName) -> anyhow::Result<String> {
    let name = &queue.name;
    // In a request, an empty name or topic selects all queues.
    let is_empty = name.is_empty() || queue.topic.as_deref() == Some("");
    ensure!(!is_empty, Failure::usage("the name of the queue or of its topic is empty"));
    if let Some(topic) = &queue.topic {
        return Ok(topic.clone());
    }

    let found = queues.list(None, Some(name)).await?;
    let topics = Vec::from_iter(found.into_iter().map(|it| it.topic));
    match topics.as_slice() {
        [topic] => Ok(topic.clone()),
        [] => Err(Failure::with_code(
            NOT_FOUND,
            format!(
                "no topic has a queue {name:?}, or you lack the permission to see it (join or \
                 inspect on the queue, and describe on its topic); `quipu queue list` shows the queues"
            ),
        )),
        topics => Err(Failure::usage(format!(
            "{} each have a queue {name:?}: choose one with --topic",
            named("topic", topics)
        ))),
    }
}

async fn definition(queues: &Queues, queue: &QueueName) -> anyhow::Result<Queue> {
    Ok(queues.get(&topic_of(queues, queue).await?, &queue.name).await?)
}

async fn find(queues: &Queues, queue: &QueueName) -> anyhow::Result<Status> {
    Ok(queues::get(queues, &topic_of(queues, queue).await?, &queue.name).await?)
}

async fn create(
    global: &Global,
    queues: Queues,
    new: NewQueue,
    is_dry_run: bool,
) -> anyhow::Result<()> {
    let declared = queues.validate_only(is_dry_run).declare(new).await?;
    let Queue { name, topic, .. } = &declared.queue;
    if !declared.is_new {
        let exists = format!("queue {name} of {topic} already exists");
        let differs = format!("{exists} with other settings: {}", declared.warnings.join("; "));
        ensure!(declared.warnings.is_empty(), Failure::with_code(CONFLICT, differs));
        output::note(&format!("{exists}, and keeps its position"));
    }

    show_settings(global, declared.queue, is_dry_run)
}

fn show_settings(global: &Global, queue: Queue, is_dry_run: bool) -> anyhow::Result<()> {
    let Queue { name, topic, settings, .. } = queue;
    match global.output {
        Format::Json => output::json(
            &serde_json::json!({ "queue": name, "topic": topic, "settings": settings }),
        ),
        Format::Raw => output::line(&name),
        Format::Table => {
            output::line(&format!("queue {name}   topic {topic}"))?;
            output::table(&["setting", "value"], queues::shown_settings(&settings).map(Vec::from))
        }
    }?;

    if is_dry_run {
        output::note(DRY_RUN);
    }
    Ok(())
}

/// Fails if the totals of a queue lack a partition.
pub(crate) fn check_figures(statuses: &[Status]) -> anyhow::Result<()> {
    let partial = statuses.iter().filter(|it| !it.unavailable.is_empty());
    let names = Vec::from_iter(partial.map(|it| it.queue.clone()));
    if names.is_empty() {
        return Ok(());
    }

    let message = format!(
        "the figures of {} are incomplete, because a leader does not respond: run `quipu doctor`",
        named("queue", &names)
    );
    Err(Failure::with_code(UNAVAILABLE, message))
}

/// The columns of a list of queues.
pub(crate) fn header() -> Vec<&'static str> {
    [&["queue", "topic", "state"][..], &Figures::COLUMNS, &["wait", "age"]].concat()
}

pub(crate) fn row(queue: &Status) -> Vec<String> {
    let mut row = [&*queue.queue, &queue.topic, queue.state.label()].map(str::to_owned).to_vec();
    for cell in cells(&queue.total) {
        // The totals are unknown while a partition is unavailable.
        row.push(if queue.unavailable.is_empty() { cell } else { "-".to_owned() });
    }
    row
}

fn cells(figures: &Figures) -> impl Iterator<Item = String> {
    let wait = if figures.ready > 0 { duration(figures.oldest_ready_ms) } else { "-".to_owned() };
    let age = match figures.unsettled_age_ms {
        0 => "-".to_owned(),
        age_ms => duration(age_ms),
    };
    figures.counts().map(|count| count.to_string()).into_iter().chain([wait, age])
}

async fn check_reads(admin: &Admin, statuses: &mut [Status]) {
    for failure in problems::check_reads(admin, statuses).await {
        output::note(&format!("warning: {failure}"));
    }
}

fn describe(global: &Global, queue: &Status) -> anyhow::Result<()> {
    match global.output {
        Format::Json => output::json(queue)?,
        Format::Raw if queue.gap().is_some() => {}
        Format::Raw if queue.total.is_counting => {
            return Err(Failure::with_code(UNAVAILABLE, queues::STILL_COUNTING));
        }
        Format::Raw => output::line(&queue.total.unsettled.to_string())?,
        Format::Table => print_tables(queue)?,
    }
    match queue.gap() {
        Some(gap) => Err(Failure::with_code(UNAVAILABLE, gap)),
        None => Ok(()),
    }
}

/// Prints a table after an empty line, unless it has no rows.
fn print_section(header: &[&str], rows: Vec<Vec<String>>) -> anyhow::Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    output::line("")?;
    output::table(header, rows)
}

fn print_tables(queue: &Status) -> anyhow::Result<()> {
    let state = queue.state.label();
    let unsettled = queue.unsettled();
    output::line(&format!(
        "queue {}   topic {}   {state}   {unsettled}",
        queue.queue, queue.topic
    ))?;
    if queue.total.is_counting {
        output::note(queues::STILL_COUNTING);
    }
    for finding in findings(queue) {
        output::note(&format!(
            "{}: the queue {}; {}",
            finding.severity.label(),
            finding.what,
            finding.advice
        ));
    }

    let reasons = queue
        .reasons()
        .map(|reason| vec![reason.state.into(), reason.records.to_string(), reason.why]);
    print_section(&["state", "records", "why"], reasons.collect())?;

    let partitions = queue.partitions.iter().map(|partition| {
        [partition.partition.to_string(), partition.cursor.to_string()]
            .into_iter()
            .chain(cells(&partition.figures))
            .chain([partition.figures.lost.to_string()])
            .collect()
    });
    print_section(
        &[&["partition", "cursor"][..], &Figures::COLUMNS, &["wait", "age", "lost"]].concat(),
        partitions.collect(),
    )?;

    let oldest = queue.oldest().into_iter().map(|(partition, record)| {
        vec![
            format!("{}/{partition}@{}", queue.topic, record.offset),
            record.condition(),
            record.deliveries.to_string(),
            optional(record.until.as_ref()),
            optional(record.holder.as_ref()),
        ]
    });
    print_section(&["oldest", "state", "deliveries", "until", "holder"], oldest.collect())?;
    print_section(
        &["setting", "value"],
        queues::shown_settings(&queue.settings).map(Vec::from).collect(),
    )
}

/// Asks for confirmation, and returns whether to make the change. A dry run only shows its effect.
fn is_confirmed(queue: &Queue, consent: QueueConsent, effect: &str) -> anyhow::Result<bool> {
    if consent.dry_run {
        warn_of_effect(effect);
        output::note(DRY_RUN);
        return Ok(false);
    }
    confirm(&queue.name, consent.yes, effect)?;
    Ok(true)
}
