//! Labelled streams.

use std::time::Duration;

use anyhow::Result;
use quipu_client::stream::{Expected, Filter, LABEL_HEADER, Order, Phase};
use quipu_client::{ErrorCode, NewTopic};

use super::{Fixture, assert_fails};

/// Appends an event with this label, and with the stream's name as its tenant.
async fn label(it: &Fixture, stream: &str, label: &str) -> quipu_client::Result<u64> {
    let event = it.record("a").header(LABEL_HEADER, label.to_owned());
    let events = vec![event.header("ce_tenant", stream.to_owned())];
    Ok(it.client.streams().append(&it.topic, stream, Expected::Any, events).await?.last_revision)
}

async fn names(it: &Fixture, filter: &Filter) -> Result<Vec<String>> {
    let page = it.client.streams().list(&it.topic, filter, Order::OldestFirst, None, 100).await?;
    let mut names = Vec::from_iter(page.streams.into_iter().map(|stream| stream.name));
    names.sort();
    Ok(names)
}

pub(super) async fn each_condition_of_a_filter_selects_its_streams(it: &Fixture) -> Result<()> {
    it.client.admin().create_topic(NewTopic::store(&it.topic).partitions(2)).await?;
    label(it, "a", "open 1 RUNNING step=ship").await?;
    label(it, "ab", "stuck - PAUSED step=ship").await?;
    label(it, "b", "closed 1 DONE step=shipped").await?;
    for stream in ["a", "unlabelled"] {
        it.client.publish(it.record("a").key(stream).header("ce_tenant", "b")).await?;
    }

    let all = Filter::default;
    for (filter, expected) in [
        (all(), "a ab b"),
        (Filter::open(), "a ab"),
        (Filter { phases: vec![Phase::Stuck], ..all() }, "ab"),
        (Filter { words: vec!["step=ship".into()], ..all() }, "a ab"),
        (Filter { words: vec!["step=ship".into(), "PAUSED".into()], ..all() }, "ab"),
        (Filter { is_overdue: true, ..all() }, "a"),
        (Filter { older: Some(Duration::from_secs(86_400)), ..all() }, ""),
        (Filter { prefix: "a".into(), ..all() }, "a ab"),
        (Filter { tenant: Some("b".into()), ..all() }, "b"),
    ] {
        let listed = names(it, &filter).await?;
        assert_eq!(listed.join(" "), expected, "{filter:?}");
        let counts = it.client.streams().count(&it.topic, &filter).await?;
        assert_eq!(counts.total(), listed.len() as u64, "{filter:?}");
    }
    Ok(())
}

pub(super) async fn a_stream_that_changes_during_a_listing_appears_once(
    it: &Fixture,
) -> Result<()> {
    it.client.admin().create_topic(NewTopic::store(&it.topic).partitions(3)).await?;
    let streams = it.client.streams();
    let all = ["a", "b", "c", "d", "e", "f", "g"];
    for order in [Order::OldestFirst, Order::NewestFirst] {
        let mut listed = Vec::new();
        let mut cursor = None::<String>;
        for phase in ["open", "closed", "stuck"] {
            for stream in all {
                label(it, stream, phase).await?;
            }
            let page =
                streams.list(&it.topic, &Filter::default(), order, cursor.as_deref(), 3).await?;
            listed.extend(page.streams.into_iter().map(|stream| stream.name));
            cursor = page.cursor;
        }
        listed.sort();
        assert_eq!(listed, all);
        assert_eq!(cursor, None);
    }
    Ok(())
}

pub(super) async fn invalid_listings_are_rejected(it: &Fixture) -> Result<()> {
    it.client.admin().create_topic(NewTopic::store(&it.topic).partitions(1)).await?;
    label(it, "a", "open").await?;
    label(it, "b", "open").await?;
    let streams = it.client.streams();
    let all = Filter::default;
    let own = streams.list(&it.topic, &all(), Order::OldestFirst, None, 1).await?.cursor.unwrap();
    let reversed = streams.list(&it.topic, &all(), Order::NewestFirst, None, 1).await?.cursor;

    for (filter, cursor, limit) in [
        (all(), None, 0),
        (all(), reversed, 1),
        (all(), Some(String::new()), 1),
        (all(), Some(format!("{own}.0-0")), 1),
        (all(), Some(format!("{own}.1-0")), 1),
        (Filter { prefix: "x".repeat(201), ..all() }, None, 1),
        (Filter { words: vec!["x".repeat(201)], ..all() }, None, 1),
        (Filter { words: vec!["two words".into()], ..all() }, None, 1),
    ] {
        let listing =
            streams.list(&it.topic, &filter, Order::OldestFirst, cursor.as_deref(), limit);
        assert_fails(listing.await, ErrorCode::InvalidListing);
    }
    Ok(())
}

pub(super) async fn a_held_stream_is_not_trimmed_and_an_open_one_is_not_deleted(
    it: &Fixture,
) -> Result<()> {
    let admin = it.client.admin();
    let streams = it.client.streams();
    admin.create_topic(NewTopic::store(&it.topic).partitions(1)).await?;
    it.client.publish(it.record("a").key("unlabelled")).await?;

    for phase in Phase::ALL {
        label(it, "a", phase.as_str()).await?;
        assert_fails(
            admin.force_delete_records(&it.topic, 0, Some(2)).await,
            ErrorCode::StreamHeld,
        );
        admin.delete_records(&it.topic, 0, Some(1)).await?;
        if phase.is_open() {
            assert_fails(
                streams.delete(&it.topic, "a", Expected::Any).await,
                ErrorCode::StreamHeld,
            );
        }
    }
    streams.delete(&it.topic, "a", Expected::Revision(3)).await?;
    admin.delete_records(&it.topic, 0, None).await?;
    Ok(())
}

pub(super) async fn a_partly_trimmed_stream_has_expired_and_its_key_is_free_once_it_is_gone(
    it: &Fixture,
) -> Result<()> {
    let admin = it.client.admin();
    admin
        .create_topic(NewTopic::store(&it.topic).partitions(1).set("retention-time", "1m"))
        .await?;
    label(it, "a", "open").await?;
    label(it, "b", "open").await?;
    label(it, "a", "closed").await?;
    trim_after_hold(it, 1).await?;
    assert_eq!(names(it, &Filter::default()).await?, ["b"]);
    for phase in Phase::ALL {
        assert_fails(label(it, "a", phase.as_str()).await, ErrorCode::StreamExpired);
    }

    label(it, "b", "closed").await?;
    it.client.streams().delete(&it.topic, "b", Expected::Any).await?;
    admin.delete_records(&it.topic, 0, None).await?;
    assert_eq!(label(it, "a", "open").await?, 1);
    assert_eq!(names(it, &Filter::default()).await?, ["a"]);
    Ok(())
}

async fn trim_after_hold(it: &Fixture, before: u64) -> Result<()> {
    while let Err(error) = it.client.admin().delete_records(&it.topic, 0, Some(before)).await {
        anyhow::ensure!(error.code() == Some(ErrorCode::StreamHeld), "{error}");
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    Ok(())
}
