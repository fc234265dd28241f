//! `quipu group`: shows the assignments and lag of consumer groups, and resets their positions.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use quipu_client::{Admin, Client, Group, GroupDescription};
use quipu_insight::groups::{Stuck, describe_with_all_partitions, explain_lag, name, positions};
use quipu_insight::text::duration;
use quipu_types::{TimestampMs, dead_letters, named};
use serde::Serialize;

use crate::args::{Format, Global, GroupVerb, ResetArgs};
use crate::confirm::confirm;
use crate::escape::escaped;
use crate::exit::{CONFLICT, Failure, NOT_FOUND, UNAVAILABLE};
use crate::output::optional;
use crate::{connect, output, start_point, top, transaction};

/// Runs the subcommand.
pub fn run(global: &Global, verb: GroupVerb) -> anyhow::Result<()> {
    connect::block_on(async {
        let client = connect::on_cluster_time(global).await?;
        let admin = client.admin();
        match verb {
            GroupVerb::List => list(global, &admin.list_groups().await?),
            GroupVerb::Describe { group } if global.output == Format::Table => {
                describe(global, &describe_with_all_partitions(&admin, &group).await?)
            }
            GroupVerb::Describe { group } => describe(global, &admin.describe_group(&group).await?),
            GroupVerb::Forget { group, topic, yes } => forget(&admin, &group, &topic, yes).await,
            GroupVerb::Members { group } => {
                print_members(global, &admin.describe_group(&group).await?)
            }
            GroupVerb::Lag { group, watch: None } => {
                let group = describe_with_all_partitions(&admin, &group).await?;
                print_lag(global, &group)?;
                let groups = [group];
                transaction::note_delays_of(&admin, &groups).await;
                check_lags(&groups)
            }
            GroupVerb::Lag { group, watch: Some(interval) } => {
                let refresh = async || {
                    print_lag(global, &describe_with_all_partitions(&admin, &group).await?)
                };
                top::repeat_every(&interval, refresh).await
            }
            GroupVerb::Stuck { group } => list_stuck(global, &admin, group).await,
            GroupVerb::Reset(args) => reset(global, &client, args).await,
            GroupVerb::Delete { group, yes } => {
                confirm(&group, yes, "deletes the group and its positions")?;
                admin.delete_group(&group).await?;
                output::note(&format!("group {group} is deleted"));
                Ok(())
            }
        }
    })
}

async fn forget(admin: &Admin, group: &str, topic: &str, yes: bool) -> anyhow::Result<()> {
    let stored = admin.describe_group(group).await?.partitions;
    if !stored.iter().any(|partition| partition.topic == topic) {
        let message = format!("group {group} has no position in a topic named {topic}");
        return Err(Failure::with_code(NOT_FOUND, message));
    }

    confirm(group, yes, &format!("deletes the group's positions in {topic}"))?;
    admin.delete_offsets(group, topic).await?;
    output::note(&format!("group {group} no longer has positions in {topic}"));
    Ok(())
}

fn list(global: &Global, groups: &[Group]) -> anyhow::Result<()> {
    match global.output {
        Format::Json => output::json(&groups),
        Format::Raw => groups.iter().try_for_each(|group| output::line(&group.group)),
        Format::Table => {
            let rows = groups.iter().map(|group| {
                vec![
                    group.group.clone(),
                    group.state().to_string(),
                    group.members.to_string(),
                    group.positions.to_string(),
                    group.epoch.to_string(),
                ]
            });
            output::table(&["group", "state", "members", "positions", "epoch"], rows)
        }
    }
}

fn describe(global: &Global, group: &GroupDescription) -> anyhow::Result<()> {
    if let Err(unknown) = check_lags(std::slice::from_ref(group)) {
        output::note(&format!("warning: {unknown}"));
    }
    if global.output == Format::Json {
        return output::json(group);
    }
    if global.output == Format::Raw {
        return output::line(&group.summary.state().to_string());
    }

    output::note(&format!(
        "{}: {}, epoch {}, assignor {}, protocol {}, coordinated by node {}",
        group.summary.group,
        group.summary.state(),
        group.summary.epoch,
        escaped(&group.assignor),
        escaped(&or_dash(&group.protocol)),
        group.coordinator
    ));
    let changed_at = start_point::time(TimestampMs::new(group.changed_at_ms));
    if !group.last_change.is_empty() {
        output::note(&format!("last change: {} ({changed_at})", escaped(&group.last_change)));
    }

    print_members(global, group)?;
    print_lag(global, group)
}

fn print_members(global: &Global, group: &GroupDescription) -> anyhow::Result<()> {
    if global.output == Format::Json {
        return output::json(&group.members);
    }
    if let Some(waiting) = &group.waiting {
        output::note(&format!("warning: {}", escaped(waiting)));
    }

    let rows = group.members.iter().map(|member| {
        vec![
            member.member_id.clone(),
            or_dash(&member.instance_id),
            or_dash(&member.client),
            or_dash(&member.host),
            if member.is_connected { "yes" } else { "no" }.to_owned(),
            optional(member.silent_ms.map(duration)),
            optional(member.expires_in_ms.map(duration)),
            format_partitions(&member.assigned),
            format_partitions(&member.revoking),
        ]
    });
    let header = [
        "member",
        "instance",
        "service",
        "host",
        "connected",
        "silent",
        "expires in",
        "reads",
        "revoking",
    ];
    output::rows(global, &header, rows)
}

fn print_lag(global: &Global, group: &GroupDescription) -> anyhow::Result<()> {
    if global.output == Format::Json {
        return output::json(&group.partitions);
    }
    if global.output == Format::Raw {
        check_lags(std::slice::from_ref(group))?;
        let total: u64 = group.partitions.iter().filter_map(|partition| partition.lag).sum();
        return output::line(&total.to_string());
    }

    // A position in a deleted topic has an empty topic name.
    let (deleted, existing): (Vec<_>, Vec<_>) =
        group.partitions.iter().partition(|partition| partition.topic.is_empty());
    if !deleted.is_empty() {
        let positions = output::counted(deleted.len(), "position");
        output::note(&format!("not shown: {positions} in deleted topics, to be removed soon"));
    }

    let rows = existing.into_iter().map(|partition| {
        vec![
            name(partition),
            partition.owner.clone().unwrap_or_else(|| "-".to_owned()),
            optional(partition.committed),
            optional(partition.end),
            partition.lag.map_or_else(|| "unknown".to_owned(), |lag| lag.to_string()),
            optional(partition.lag_ms.map(duration)),
        ]
    });
    output::table(&["partition", "owner", "committed", "end", "lag", "lag time"], rows)
}

/// Fails if the lag in a partition is unknown, because a total or a list without it looks complete.
fn check_lags(groups: &[GroupDescription]) -> anyhow::Result<()> {
    let unknown: BTreeSet<String> = groups
        .iter()
        .flat_map(|group| &group.partitions)
        .filter(|it| it.lag.is_none() && !it.topic.is_empty())
        .map(name)
        .collect();
    if unknown.is_empty() {
        return Ok(());
    }

    let message = format!(
        "the lag is unknown in {}, because no leader responds: run `quipu doctor`",
        named("partition", unknown)
    );
    Err(Failure::with_code(UNAVAILABLE, message))
}

/// Lists partitions with unread records, oldest first, and the reason why each is not being read.
async fn list_stuck(global: &Global, admin: &Admin, group: Option<String>) -> anyhow::Result<()> {
    let names = match group {
        Some(group) => vec![group],
        None => {
            let names = admin.list_groups().await?.into_iter().map(|group| group.group);
            // Skip the dead-letter group, whose positions do not belong to a consumer.
            names.filter(|name| name != dead_letters::GROUP).collect()
        }
    };

    let mut stuck_partitions = Vec::new();
    let mut groups = Vec::new();
    for name in names {
        let group = admin.describe_group(&name).await?;
        stuck_partitions
            .extend(group.partitions.iter().filter_map(|partition| explain_lag(&group, partition)));
        groups.push(group);
    }

    transaction::note_delays_of(admin, &groups).await;
    stuck_partitions.sort_by_key(|stuck| std::cmp::Reverse(stuck.lag_ms));
    print_stuck(global, stuck_partitions)?;
    check_lags(&groups)
}

fn print_stuck(global: &Global, stuck_partitions: Vec<Stuck>) -> anyhow::Result<()> {
    if global.output == Format::Json {
        return output::json(&stuck_partitions);
    }
    if global.output == Format::Raw {
        for stuck in &stuck_partitions {
            output::line(&format!("{} {}", stuck.group, stuck.partition))?;
        }
        return Ok(());
    }

    let rows = stuck_partitions.into_iter().map(|stuck| {
        vec![
            stuck.group,
            stuck.partition,
            optional(stuck.position),
            stuck.lag.to_string(),
            duration(stuck.lag_ms),
            stuck.owner.unwrap_or_else(|| "-".to_owned()),
            optional(stuck.service),
            optional(stuck.host),
            stuck.why,
        ]
    });
    let header = [
        "group",
        "partition",
        "oldest unacked",
        "lag",
        "lag time",
        "owner",
        "service",
        "host",
        "why",
    ];
    output::table(&header, rows)
}

/// The position change of one partition in a reset.
#[derive(Serialize)]
struct Move {
    topic: String,
    partition: u32,
    before: Option<u64>,
    after: u64,
}

async fn reset(global: &Global, client: &Client, args: ResetArgs) -> anyhow::Result<()> {
    let to = start_point::position("--to", &args.to)?;
    let admin = client.admin();
    let stored = match admin.fetch_offsets(&args.group).await {
        Ok(stored) => stored,
        Err(error) if error.is_not_found() => BTreeMap::new(),
        Err(error) => return Err(error.into()),
    };

    let mut topics = args.topics.clone();
    if topics.is_empty() {
        topics = stored.keys().map(|partition| partition.topic.to_string()).collect();
        topics.dedup();
    }
    if topics.is_empty() {
        let message = format!(
            "group {} has no positions in existing topics: name the topics with --topic",
            args.group
        );
        return Err(Failure::with_code(NOT_FOUND, message));
    }

    if !args.fence {
        ensure_no_members(client, &args).await?;
    }

    let mut moves = Vec::new();
    for topic in topics {
        let new_positions = positions(client, &topic, to, output::note).await?;
        for (partition, after) in new_positions {
            if !args.selects_partition(partition) {
                continue;
            }
            let key = quipu_client::TopicPartition::new(topic.as_str(), partition);
            let before = stored.get(&key).map(|stored| stored.offset);
            moves.push(Move { topic: topic.clone(), partition, before, after });
        }
    }
    for wanted in &args.partitions {
        let message = format!("--partition {wanted}: none of the topics has this partition");
        let exists = moves.iter().any(|change| change.partition == *wanted);
        ensure!(exists, Failure::with_code(NOT_FOUND, message));
    }

    print_moves(global, &moves)?;
    if args.dry_run {
        output::note("nothing was changed (--dry-run)");
        return Ok(());
    }

    confirm(&args.group, args.yes, "moves the group's positions")?;
    let offsets = moves.into_iter().map(|change| (change.topic, change.partition, change.after));
    if args.fence {
        admin.fence_and_reset_offsets(&args.group, offsets).await?;
    } else {
        admin.reset_offsets(&args.group, offsets).await?;
    }
    output::note(&format!("group {} continues from the new positions", args.group));
    Ok(())
}

/// Fails if the group has members, before the new positions are shown. A dry run only warns.
async fn ensure_no_members(client: &Client, args: &ResetArgs) -> anyhow::Result<()> {
    let members = match client.admin().describe_group(&args.group).await {
        Ok(group) => group.summary.members,
        Err(error) if error.is_not_found() => 0,
        Err(error) => return Err(error.into()),
    };
    if members == 0 {
        return Ok(());
    }

    let message = format!(
        "{} consumer group {:?} has {}: stop them first, or pass --fence to make them rejoin \
         at the new positions",
        quipu_types::ErrorCode::GroupNotEmpty,
        args.group,
        output::counted(members, "member")
    );
    if !args.dry_run {
        return Err(Failure::with_code(CONFLICT, message));
    }
    output::note(&format!("warning: {message}"));
    Ok(())
}

fn print_moves(global: &Global, moves: &[Move]) -> anyhow::Result<()> {
    if global.output == Format::Json {
        return output::json(&moves);
    }
    let rows = moves.iter().map(|change| {
        vec![
            format!("{}/{}", change.topic, change.partition),
            optional(change.before),
            change.after.to_string(),
        ]
    });
    output::rows(global, &["partition", "before", "after"], rows)
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

/// Formats the first few items of a list for a table cell.
fn format_partitions(partitions: &[String]) -> String {
    const SHOWN: usize = 4;
    let more = partitions.len().saturating_sub(SHOWN);
    let first = partitions.iter().take(SHOWN).cloned().collect::<Vec<_>>().join(" ");
    match more {
        0 => or_dash(&first),
        more => format!("{first} +{more}"),
    }
}
