//! Consumer groups without members: a request reads from the group's positions, and an ack moves them.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quipu_client::{Copies, ErrorCode, Start, framework};
use quipu_insight::extent::{Cursor, Extent};
use quipu_insight::groups::positions;
use quipu_types::dead_letters;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::{Call, check_topic, json, page, wait_time};
use crate::limits::RECORDS_MAX;
use crate::problem::{Problem, Result};

pub(super) async fn receive(call: Call) -> Result<Response> {
    check_group(&call.name)?;
    let query = &call.exchange.query;
    let limit = call.limit()?;
    let topic: String = query
        .one("topic")?
        .ok_or_else(|| Problem::invalid("topic", "name the topic: ?topic=NAME"))?;
    check_topic(&topic)?;
    let wait = wait_time(query.one::<String>("wait")?.as_deref())?;

    let deadline = Instant::now() + wait;
    let (lines, Unread { extent, skipped_count }) = loop {
        let mut unread = find_unread(&call, &topic).await?;
        let had_lag = unread.skipped_count > 0 || !unread.extent.is_empty();
        let lines = page::read(&call, &mut unread.extent, limit, Vec::new()).await?;
        if lines.is_empty() && had_lag {
            // The records at the unread offsets were deleted or skipped, so there is nothing to ack.
            // Advance the group's positions here, or its lag would stay.
            advance_positions(&call, &unread.extent.starts()).await?;
        }
        if !lines.is_empty() || unread.skipped_count > 0 || !unread.extent.skipped().is_empty() {
            break (lines, unread);
        }

        // Wait for a new record. The next round reads it from the group's positions.
        if !page::wait_for_more(&call, &unread.extent, deadline).await? {
            break (lines, unread);
        }
    };

    let token_prefix = token_prefix(&call.name);
    let records = lines.into_iter().map(|line| {
        let ack = Cursor { topic: extent.id, offsets: [(line.partition, line.offset + 1)].into() };
        format!(
            "{},\"ack\":\"{token_prefix}{ack}\"}}",
            line.json.strip_suffix('}').expect("a document is an object")
        )
    });

    let skipped =
        if skipped_count > 0 { format!(",\"skipped\":{skipped_count}") } else { String::new() };
    let undecodable = match extent.skipped().as_slice() {
        [] => String::new(),
        reasons => format!(",\"undecodable\":{}", serde_json::json!(reasons)),
    };
    let body =
        format!("{{\"records\":[{}]{skipped}{undecodable}}}\n", Vec::from_iter(records).join(","));
    Ok(json(call.exchange.memory().hold(body.into()).await?))
}

/// What a group has not read of a topic.
struct Unread {
    extent: Extent,
    /// The number of unread offsets that were deleted.
    skipped_count: u64,
}

/// Stores the group's first positions if it has none.
async fn find_unread(call: &Call, topic: &str) -> Result<Unread> {
    let client = &call.session.client;
    let group = &call.name;
    let query = &call.exchange.query;
    let admin = client.admin();
    let from = query.one("from")?.unwrap_or(Start::Earliest);

    match admin.describe_group(group).await.map(|it| it.summary.members) {
        Ok(members @ 1..) => {
            let detail =
                format!("group {group:?} has {members} member(s): stop them, or use another group");
            return Err(Problem::new(ErrorCode::GroupNotEmpty, detail));
        }
        Ok(0) => {}
        Err(error) if error.is_not_found() => {}
        Err(error) => return Err(error.into()),
    }

    call.require(&format!("join:{group}")).await?;
    call.require(&format!("subscribe:{topic}")).await?;

    // The positions are read before the ends, so that a concurrent ack cannot put a position above
    // its end.
    let mut offsets = BTreeMap::new();
    for (partition, position) in admin.fetch_offsets(group).await? {
        if *partition.topic == *topic {
            offsets.insert(partition.partition, position.offset);
        }
    }
    let partitions = query.all("partition")?;
    let mut extent = Extent::of(client, topic, &partitions).await?;

    if offsets.is_empty() {
        // This only checks that the topic has the offsets of `from`.
        page::resume(&mut extent.clone(), &extent.find(from).await?).await?;

        // Storing positions fixes `from`, also for the callers that read other partitions, and
        // makes the group and its lag visible before the first ack.
        offsets = positions(client, topic, from, |_| {}).await?;
        advance_positions(call, &Cursor { topic: extent.id, offsets: offsets.clone() }).await?;
        extent = Extent::of(client, topic, &partitions).await?;
    }

    let mut start = extent.starts();
    let mut skipped_count = 0;
    for (partition, start_offset) in &mut start.offsets {
        let position = offsets.get(partition).copied().unwrap_or(*start_offset);
        skipped_count += extent.gaps(*partition).count(position..*start_offset);
        *start_offset = position.max(*start_offset);
    }

    page::resume(&mut extent, &start).await?;
    let extent = extent.with_copies(Copies::ForGroup(call.name.as_str().into()));
    Ok(Unread { extent, skipped_count })
}

async fn advance_positions(call: &Call, to: &Cursor) -> Result<()> {
    let positions =
        to.offsets.iter().map(|(partition, offset)| (to.topic, *partition, *offset)).collect();
    Ok(framework::advance_offsets(&call.session.client, &call.name, positions).await?)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Acks<'a> {
    #[serde(borrow)]
    ack: Vec<&'a str>,
}

pub(super) async fn acknowledge(call: Call) -> Result<Response> {
    check_group(&call.name)?;
    let Acks { ack } = serde_json::from_slice(&call.body).map_err(|error| {
        let why = error.to_string();
        Problem::invalid("body", format_args!(r#"{why:.200}: send {{"ack":["TOKEN"]}}"#))
    })?;
    if ack.len() > RECORDS_MAX {
        let why =
            format!("send at most {RECORDS_MAX} tokens; the last one of each partition is enough");
        return Err(Problem::invalid("ack", why).with("limit", RECORDS_MAX));
    }

    let mut positions = BTreeMap::new();
    let token_prefix = token_prefix(&call.name);
    for (index, token) in ack.iter().enumerate() {
        let cursor: Cursor = token
            .strip_prefix(&token_prefix)
            .ok_or("it is not a token of this group: pass one from its `receive`, unchanged")
            .and_then(str::parse)
            .map_err(|why| Problem::invalid(&format!("ack[{index}]"), why))?;
        for (partition, offset) in cursor.offsets {
            let furthest = positions.entry((cursor.topic, partition)).or_insert(offset);
            *furthest = offset.max(*furthest);
        }
    }

    if !positions.is_empty() {
        let positions =
            positions.into_iter().map(|((topic, partition), offset)| (topic, partition, offset));
        framework::advance_offsets(&call.session.client, &call.name, positions.collect()).await?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The start of a group's tokens, so that a token cannot move another group by mistake.
fn token_prefix(group: &str) -> String {
    format!("{}.", quipu_types::hex(&Sha256::digest(group)[..4]))
}

fn check_group(name: &str) -> Result<()> {
    if name == dead_letters::GROUP {
        return Err(Problem::invalid(
            "group",
            format_args!("{name} tracks dead letters: use another name"),
        ));
    }
    Ok(())
}
