//! Typed events and their services, as an operator sees them.

mod timed;

use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::{Client, NewTopic};
use quipu_events::{Bus, Event, Nack, Service};
use quipu_testkit::{Cluster, ClusterOptions, read_all, until};
use serde::{Deserialize, Serialize};

use crate::cli::operator::Operator;
use crate::groups::harness::coordinator;

const WAIT: Duration = Duration::from_secs(60);

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "cases")]
struct CaseFiled {
    case_id: String,
}

#[tokio::test]
async fn an_operator_publishes_and_reads_a_typed_event_and_finds_the_service_that_is_stuck_at_it()
-> Result<()> {
    let cluster =
        Cluster::start_with(ClusterOptions { nodes: 1, ..ClusterOptions::default() }).await?;
    let client = Box::pin(Client::builder(&cluster.url()).service("clerk").connect()).await?;
    client.admin().create_topic(NewTopic::new("cases")).await?;
    let (operator, value) = (Operator::of(&cluster)?, r#"{"case_id":"A-1"}"#);

    let published = operator.run(&["pub", "cases", "--type", "CaseFiled", value]).await?.good()?;
    ensure!(published.stdout == "published cases/0@0\n", "{published:?}");
    let sub = ["sub", "cases", "--from", "start", "-n", "1"];
    let printed = operator.run(&sub).await?.good()?;
    ensure!(printed.stdout.contains(value), "{printed:?}");
    let shown = operator.run(&[&sub[..], &["-o", "json"]].concat()).await?.good()?.json()?;
    let envelope = &shown["envelope"];
    ensure!(envelope["type"] == "CaseFiled", "{shown}");
    for attribute in ["id", "time", "source", "correlation_id"] {
        ensure!(envelope[attribute].is_string(), "no {attribute} in {shown}");
    }

    let (bus, before) = (Bus::new(client.clone()), read_all(&client, "cases").await?);
    bus.publish(CaseFiled { case_id: "A-1".into() }).tenant("north").await?;
    let after = read_all(&client, "cases").await?;
    ensure!(after.len() == 2 && after[..1] == before, "an event has changed: {after:?}");
    ensure!(after[1].key.as_deref() == Some(&b"north"[..]), "{after:?}");

    let hang = |_: CaseFiled| std::future::pending::<Result<(), Nack>>();
    let running = Service::new(&bus).on(hang).start();
    running.ready().await?;
    until("the stuck partition", WAIT, async || {
        let stuck = operator.run(&["group", "stuck", "-o", "json"]).await?.good()?.json()?;
        let first = &stuck[0];
        ensure!(first["group"] == "clerk-consumer" && first["service"] == "clerk", "{stuck}");
        ensure!(first["lag"] == 2 && first["owner"].is_string(), "{stuck}");
        Ok(())
    })
    .await?;

    let _other = Service::new(&bus).group("archive").on(async |_: CaseFiled| Ok(())).start();
    until("another group to pass the event at which the first is stuck", WAIT, async || {
        let positions = client.admin().fetch_offsets("archive").await?;
        ensure!(positions.values().any(|it| it.offset == 2), "{positions:?}");
        Ok(())
    })
    .await?;
    let positions = client.admin().fetch_offsets("clerk-consumer").await?;
    ensure!(positions.values().all(|it| it.offset == 0), "{positions:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: starts three nodes, and waits for an election"]
async fn a_position_is_unchanged_after_its_coordinator_was_killed() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let client = cluster.client().await?;
    let (bus, admin) = (Bus::new(client.clone()), client.admin());
    for case in 0..3 {
        bus.publish(CaseFiled { case_id: format!("A-{case}") }).await?;
    }
    // The group has no member, which could store a lost position again.
    admin.commit_offsets("clerk", [("cases", 0, 2)]).await?;
    cluster.node(coordinator(&client, "clerk").await?).kill()?;
    let positions =
        until("a new coordinator", WAIT, async || Ok(admin.fetch_offsets("clerk").await?)).await?;
    ensure!(positions.values().map(|it| it.offset).eq([2]), "{positions:?}");
    cluster.end();
    Ok(())
}
