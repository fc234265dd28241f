//! Restores all nodes from a cold copy, while producers keep running.
//!
//! A restore discards acknowledged records by design, so the workload must not write between the
//! copy and the restore. During that time the nodes run on copies of their directories and at other
//! client addresses, which only this fault's producers know. The return to the original directories
//! is the restore. The fault then compares its own acknowledgements with the log.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use quipu_client::{Client, NewRecord, NewTopic, Producer};

use super::kill::kill_at_once;
use super::{Fault, Hit, World};
use crate::history::Stage;

/// Number of producers that start before the restore, and of those that start after it. Several use
/// the same node, so that a node that counted its producer ids would repeat some.
const PRODUCERS: usize = 6;
const DELIVERY: Duration = Duration::from_secs(60);

/// A cluster whose recent history will be discarded. Healing restores it.
#[derive(Debug, Default)]
pub(super) struct RestoredAll {
    topic: String,
    /// The directories that the nodes run on until the restore.
    copies: Vec<PathBuf>,
    /// The producers that outlive the restore, with their clients.
    survivors: Vec<(Client, Producer)>,
}

impl Fault for RestoredAll {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            self.topic = format!("restored-{:x}", world.rng.next_u64());
            let client = world.cluster.wait_ready().await?;
            client.admin().create_topic(NewTopic::new(&self.topic).partitions(1)).await?;
            let nodes = world.all();
            world.note_majority_down(Stage::Injected, &nodes);
            let diverged = self.diverge(world).await;
            world.note_majority_down(Stage::Healed, &nodes);
            diverged?;
            Ok(Hit::out(&nodes, true, format!("{nodes:?} will be restored from a cold copy")))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move {
            if self.copies.is_empty() {
                return world.cluster.start_all();
            }
            kill_at_once(&world.all(), world).await?;
            self.copies.drain(..).try_for_each(std::fs::remove_dir_all)?;
            world.cluster.change_client_addresses();
            world.cluster.start_all()?;
            match self.lost_events(world).await {
                Ok(lost) if lost.is_empty() => {}
                Ok(lost) => {
                    let summary = format!("acknowledged after a restore, but not stored: {lost:?}");
                    world.remarks.deaths.push(summary);
                }
                Err(error) => world.remarks.deaths.push(format!("after a restore: {error:#}")),
            }
            Ok(())
        }
        .boxed()
    }
}

impl RestoredAll {
    /// Restarts the nodes on copies of their directories, where the survivors get their ids.
    async fn diverge(&mut self, world: &mut World<'_>) -> Result<()> {
        let usual = world.cluster.addresses();
        kill_at_once(&world.all(), world).await?;
        let copies = world.cluster.nodes_mut().iter().map(|it| it.disk().copy_out(&it.data()));
        self.copies = copies.collect::<Result<_>>()?;
        world.cluster.change_client_addresses();
        for (node, copy) in world.cluster.nodes_mut().iter_mut().zip(&self.copies) {
            node.start_on(copy)?;
        }
        world.cluster.wait_ready().await?;
        let mut servers = world.cluster.operator();
        servers.url.extend(usual.values().map(|address| format!(",{address}")));
        for _ in 0..PRODUCERS {
            self.survivors.push(with_producer(servers.connect().await?)?);
        }
        self.publish(&self.survivors, "discarded").await.map(drop)
    }

    /// Lets new producers use the sequence numbers that the survivors will send next, then lets the
    /// survivors publish. Returns the acknowledged events that the log lacks.
    async fn lost_events(&self, world: &mut World<'_>) -> Result<BTreeSet<String>> {
        let client = world.cluster.wait_ready().await?;
        let mut newcomers = Vec::new();
        for _ in 0..PRODUCERS {
            newcomers.push(with_producer(world.cluster.operator().connect().await?)?);
        }
        let mut acked = self.publish(&newcomers, "new-first").await?;
        acked.extend(self.publish(&newcomers, "new-second").await?);
        acked.extend(self.publish(&self.survivors, "survivor").await?);
        for record in quipu_testkit::read_all(&client, &self.topic).await? {
            acked.remove(&*String::from_utf8_lossy(&record.value.unwrap_or_default()));
        }
        client.admin().delete_topic(&self.topic).await?;
        Ok(acked)
    }

    /// Publishes one event with each producer, and returns the values.
    async fn publish(&self, from: &[(Client, Producer)], name: &str) -> Result<BTreeSet<String>> {
        let published = from.iter().enumerate().map(|(at, (_, producer))| {
            let value = format!("{name}-{at}");
            let record = NewRecord::new(self.topic.as_str(), value.as_str());
            producer.publish(record).map(move |result| result.map(|_| value))
        });
        let values = try_join_all(published).await.with_context(|| format!("publish {name}"))?;
        Ok(values.into_iter().collect())
    }
}

fn with_producer(client: Client) -> Result<(Client, Producer)> {
    let producer = client.producer().delivery_timeout(DELIVERY).build()?;
    Ok((client, producer))
}
