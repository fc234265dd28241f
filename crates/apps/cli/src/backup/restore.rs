//! `quipu backup restore`.

use std::collections::BTreeSet;

use anyhow::Result;
use quipu_backup::restore::{Plan, PlannedTopic, Request, RestoreError, Scope};
use quipu_backup::{Error, Loss};
use quipu_client::{Client, TimestampMs};
use quipu_insight::text::{bytes, duration};
use quipu_types::ErrorCode;
use quipu_types::dead_letters::GROUP;
use quipu_worker::DeadLetters;
use serde_json::{Value, json};

use super::{Bar, open, parse_at};
use crate::args::{Format, Global, RestoreArgs};
use crate::confirm::confirm;
use crate::connect;
use crate::exit::{
    CONFLICT, DENIED, Failure, INCOMPLETE, NOT_FOUND, USAGE, code_of, unless_interrupted,
};
use crate::output::{self, counted};
use crate::start_point::time;

/// How many end offsets share a row of the final table.
const PARTITIONS_PER_ROW: usize = 12;
/// How long before the backup point an outbox is republished, because PostgreSQL has its own clock.
const OUTBOX_MARGIN_MS: i64 = 5 * 60_000;
const DENIAL_ADVICE: &str = "restore as a user such as admin; the job of the Helm chart does so \
                             with restoring=true, or with backup.admin=true for one topic";

pub(super) async fn run(global: &Global, args: RestoreArgs) -> Result<()> {
    let request = request(&args)?;
    let repository = open(&args.source.location, args.source.cluster, &args.source.key).await?;
    let client = connect::client(global).await?;

    let bar =
        if args.skip_damaged { Bar::bytes("verifying") } else { Bar::count("checking the backup") };
    let planning = Box::pin(Plan::new(&client, repository, request, &bar));
    let mut plan = bar.during(planning).await.map_err(with_exit_code)?;
    drop(bar);

    print_plan(global, &plan)?;
    let topics = counted(plan.topics.len(), "topic");
    let at_most = if plan.losses.is_empty() { "" } else { "at most " };
    let summary = format!("{topics} ({at_most}{})", bytes(plan.bytes()));
    if args.dry_run {
        output::note("dry run: nothing was changed");
    } else {
        confirm("restore", args.yes, &format!("restores {summary} into cluster {}", plan.target))?;
        restore(&mut plan).await?;
        settle_gaps(&client, &plan).await;
    }

    match global.output {
        Format::Json => output::json(&document(&plan, args.dry_run)),
        Format::Raw => plan.topics.iter().try_for_each(|topic| output::line(&topic.name)),
        Format::Table if args.dry_run => Ok(()),
        Format::Table => print_result(&plan, &summary),
    }?;
    check_complete(&plan, args.dry_run)
}

fn check_complete(plan: &Plan, is_dry_run: bool) -> Result<()> {
    let mut places =
        Vec::from_iter(plan.lost_erasures.iter().map(|url| format!("the erasure {url}")));
    places.extend(plan.losses.iter().map(place_of));
    for shard in &plan.manifest.missing_coordinators {
        places.push(format!("the groups and transactions of shard {shard}"));
    }
    if places.is_empty() {
        return Ok(());
    }

    let outcome = if is_dry_run { "would finish" } else { "has finished" };
    let places = quipu_types::abridged(places);
    Err(Failure::with_code(INCOMPLETE, format!("the restore {outcome} without {places}")))
}

pub(crate) fn note_losses(losses: &[Loss]) {
    for loss in losses {
        output::note(&format!("missing: {}, because {}", place_of(loss), loss.cause));
    }
}

fn place_of(Loss { topic, partition, offsets, .. }: &Loss) -> String {
    match offsets {
        Some(range) => {
            format!("offsets {} to {} of {topic}/{partition}", range.start, range.end.get() - 1)
        }
        None => format!("all of {topic}/{partition}"),
    }
}

fn request(args: &RestoreArgs) -> Result<Request> {
    let scope = match &args.topic {
        None => Scope::Cluster,
        Some(topic) => Scope::Topic {
            source: topic.clone(),
            target: args.name.as_ref().unwrap_or(topic).clone(),
            ignore_schemas: args.ignore_schemas,
        },
    };
    let retention = args.retention.as_ref().map(|text| {
        text.parse().map_err(|why| Failure::usage(format!("--retention {text}: {why}")))
    });
    Ok(Request {
        scope,
        at: parse_at(args.at.as_deref())?,
        retention: retention.transpose()?,
        offset_gap: args.offset_gap,
        skips_damaged: args.skip_damaged,
    })
}

async fn restore(plan: &mut Plan) -> Result<()> {
    let bar = Bar::bytes("restoring");
    let restoring = async { bar.during(Box::pin(plan.run(&bar))).await.map_err(with_exit_code) };
    let result = unless_interrupted(Error::Interrupted.to_string(), restoring).await;
    drop(bar);

    // Omit the advice after a conflict. It says how to abandon the restore by deleting the topic,
    // but the conflicting topic may be another one that is in use.
    if result.as_ref().is_err_and(|error| code_of(error) != CONFLICT) {
        let abandon = plan.request.scope.how_to_abandon();
        output::note(&format!(
            "the restore has stopped, and no incomplete topic is served\n\
             to continue, run the same command again; to use another backup, {abandon}"
        ));
    }
    result
}

/// Settles the offsets without a record in the restored dead-letter topics. Offsets that the
/// restore skipped or erased would otherwise count as open dead letters.
async fn settle_gaps(client: &Client, plan: &Plan) {
    let topics: Vec<_> = plan
        .topics
        .iter()
        .filter(|topic| group_names(topic).contains(GROUP))
        .map(|topic| topic.name.clone())
        .collect();
    let has_gaps = plan.offset_gap > 0 || !plan.erasures.is_empty() || !plan.losses.is_empty();
    if topics.is_empty() || !has_gaps {
        return;
    }

    let letters = DeadLetters::new(client);
    if let Err(error) = letters.settle_erased(&topics).await {
        output::note(&format!("warning: unused offsets may count as open dead letters: {error}"));
    }
}

fn with_exit_code(error: RestoreError) -> anyhow::Error {
    let code = match error {
        RestoreError::Failed(Error::Cluster(error)) if error.code() == Some(ErrorCode::Denied) => {
            return Failure::with_code(DENIED, format!("{error}; {DENIAL_ADVICE}"));
        }
        RestoreError::Failed(error) => return error.into(),
        RestoreError::UnknownTopic { .. } => NOT_FOUND,
        RestoreError::TopicExists(_)
        | RestoreError::Level { .. }
        | RestoreError::GapIsFinal(_)
        | RestoreError::DamageChanged { .. }
        | RestoreError::ErasedMeanwhile { .. } => CONFLICT,
        RestoreError::OwnTopic(_) | RestoreError::Expired(_) | RestoreError::Schemas(_) => USAGE,
    };
    Failure::with_code(code, error.to_string())
}

fn print_plan(global: &Global, plan: &Plan) -> Result<()> {
    let taken_at = plan.manifest.taken_at;
    let cluster = plan.manifest.cluster_id;
    let (reference_time, relation) = match plan.request.at {
        Some(at) => (at, "before --at"),
        None => (plan.now, "ago"),
    };
    let age = match u64::try_from(reference_time.get().saturating_sub(taken_at.get())) {
        Ok(ms @ 1_000..) => format!(" ({} {relation})", duration(ms)),
        Ok(_) | Err(_) => String::new(),
    };
    output::note(&format!("backup {}{age} of cluster {cluster}", time(taken_at)));
    if plan.is_resumed {
        output::note("continuing an unfinished restore of this backup");
    }

    if global.output == Format::Table {
        let header = [
            "topic",
            "partitions",
            "replication",
            "offsets",
            "size",
            "groups",
            "queues",
            "retention",
        ];
        output::table(&header, plan.topics.iter().map(row))?;
    }

    if plan.request.scope == Scope::Cluster {
        let schemas = counted(plan.manifest.schemas.len(), "schema");
        output::note(&format!(
            "with {schemas}, and all users, roles, quotas, policies and aliases"
        ));
    }
    if !plan.omitted.is_empty() {
        let omitted = plan.omitted.join(" and ");
        output::note(&format!("without {omitted}, which every cluster creates for itself"));
    }

    let ids = BTreeSet::from_iter(plan.topics.iter().map(|topic| topic.saved.id));
    let erasure_count = plan
        .erasures
        .iter()
        .filter(|erasure| erasure.topics.keys().any(|id| ids.contains(id)))
        .count();
    if erasure_count > 0 {
        let erasures = counted(erasure_count, "later erasure");
        output::note(&format!("without the records of {erasures}"));
    }
    let gap = plan.offset_gap;
    if gap > 0 {
        output::note(&format!("with an offset gap of {gap} after each partition"));
    }
    // A backup does not record whether a relay published to a topic. A copy under another name
    // replaces no topic.
    if plan.topics.iter().any(|topic| topic.name == topic.saved.name) {
        output::note(&format!(
            "without later events; for those from an outbox, stop its relays before the restore, \
             and run `{}` after it",
            republish_command(plan)
        ));
    }

    note_losses(&plan.losses);
    for warning in &plan.warnings {
        output::note(&format!("warning: {warning}"));
    }
    Ok(())
}

fn republish_command(plan: &Plan) -> String {
    let point = plan.manifest.clock.unwrap_or(plan.manifest.taken_at);
    let since = time(TimestampMs::new(point.get().saturating_sub(OUTBOX_MARGIN_MS)));
    let command = format!("quipu outbox republish --since {since}");
    match &plan.request.scope {
        Scope::Cluster => command,
        Scope::Topic { target, .. } => format!("{command} --topic {target}"),
    }
}

fn row(topic: &PlannedTopic) -> Vec<String> {
    let saved = &topic.saved;
    let mut retention = topic.retention();
    if topic.is_raised {
        retention.push_str(" (raised)");
    }
    if topic.expired_percent > 0 {
        retention.push_str(&format!(", deletes about {}%", topic.expired_percent));
    }

    let offsets = saved
        .partitions
        .iter()
        .map(|it| u128::from(it.gaps().count(it.log_start.get()..it.end.get())));
    vec![
        topic.name.clone(),
        saved.partitions.len().to_string(),
        topic.replication.to_string(),
        offsets.sum::<u128>().to_string(),
        bytes(saved.bytes()),
        group_names(topic).len().to_string(),
        saved.queues.len().to_string(),
        retention,
    ]
}

fn group_names(topic: &PlannedTopic) -> BTreeSet<&str> {
    topic
        .saved
        .partitions
        .iter()
        .flat_map(|partition| &partition.positions)
        .map(|position| position.group.as_str())
        .collect()
}

fn print_result(plan: &Plan, summary: &str) -> Result<()> {
    output::line(&format!("restored {summary}"))?;

    let mut rows = Vec::new();
    for topic in &plan.topics {
        for (row_index, partitions) in topic.saved.partitions.chunks(PARTITIONS_PER_ROW).enumerate()
        {
            let first = row_index * PARTITIONS_PER_ROW;
            let last = first + partitions.len() - 1;
            let indexes = if first == last { first.to_string() } else { format!("{first}-{last}") };
            let ends = Vec::from_iter(partitions.iter().map(|it| it.end.to_string()));
            rows.push(vec![topic.name.clone(), indexes, ends.join(" ")]);
        }
    }
    output::table(&["topic", "partition", "end offset"], rows)?;

    let gap = plan.offset_gap;
    if gap > 0 {
        let or_more = if plan.is_resumed { " or more" } else { "" };
        output::note(&format!("new events start at these offsets plus {gap}{or_more}"));
    } else if plan.topics.iter().any(|topic| topic.name == topic.saved.name) {
        output::note("if you store higher offsets outside Quipu, reset them to these");
    }
    output::note(&what_to_repeat(plan));
    Ok(())
}

fn what_to_repeat(plan: &Plan) -> String {
    let mut text = "repeat the erasures since the newest backup".to_owned();
    if !plan.erasures.is_empty() {
        // A number alone is ambiguous, because a later cluster can save its erasures here too.
        let ids = BTreeSet::from_iter(plan.erasures.iter().map(|it| (it.started, it.id)));
        let names = ids.into_iter().rev().map(|(started, id)| format!("{id} of {}", time(started)));
        let applied = quipu_types::named("erasure", names);
        text.push_str(&format!(" (except {applied}, which this restore has applied)"));
    }
    if plan.request.scope == Scope::Cluster {
        text.push_str(", and the changes of access since this one");
    }
    text
}

fn document(plan: &Plan, dry_run: bool) -> Value {
    let topics = plan.topics.iter().map(|topic| {
        let partitions = (0_u32..).zip(&topic.saved.partitions).map(
            |(index, it)| json!({"index": index, "log_start": it.log_start, "high_watermark": it.end}),
        );
        json!({
            "name": topic.name,
            "source": topic.saved.name,
            "replication": topic.replication,
            "bytes": topic.saved.bytes(),
            "retention_ms": topic.retention_ms,
            "expired_percent": topic.expired_percent,
            "groups": group_names(topic),
            "queues": topic.saved.queues,
            "partitions": Vec::from_iter(partitions),
        })
    });
    json!({
        "cluster_id": plan.manifest.cluster_id,
        "taken_at": time(plan.manifest.taken_at),
        "target_cluster_id": plan.target,
        "bytes": plan.bytes(),
        "topics": Vec::from_iter(topics),
        "missing": plan.losses,
        "missing_coordinators": plan.manifest.missing_coordinators,
        "warnings": plan.warnings,
        "offset_gap": plan.offset_gap,
        "resumed": plan.is_resumed,
        "dry_run": dry_run,
    })
}
