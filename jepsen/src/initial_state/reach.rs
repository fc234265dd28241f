//! Brings a cluster into its initial state: starts the nodes, creates the topics and performs the
//! earlier restarts.

use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::Client;
use quipu_runtime::Rng;
use quipu_testkit::until;

use super::{InitialState, SALT};
use crate::cluster::Cluster;
use crate::workload::{self, topic_names};
use crate::{queues, sagas, services, streams, transactions};

/// How long topics may take to get all their replicas.
const REPLICATION_WAIT: Duration = Duration::from_secs(120);
/// The replication factor of a topic, if the cluster has enough nodes.
const REPLICAS: usize = 3;
/// How long a process runs before an early restart: the minimum and the maximum random addition, in
/// milliseconds.
const SHORT_LIFE_MS: (u64, u64) = (200, 1_800);
/// How long a process may take to stop after SIGTERM.
const STOP_WAIT: Duration = Duration::from_secs(20);

impl InitialState {
    /// Starts a cluster and creates the workload's topics. Resolves once the cluster is ready to
    /// serve.
    pub(crate) async fn reach(&self, cluster: &mut Cluster, seed: u64) -> Result<()> {
        if self.is_grown() {
            self.grow(cluster).await?;
        } else {
            cluster.start_all()?;
            workload::create_topics(&cluster.wait_ready().await?).await?;
        }
        let mut rng = Rng::seeded(seed ^ SALT);
        for _ in 0..self.restarts {
            let (least, more) = SHORT_LIFE_MS;
            let is_asked = rng.below(2) == 0;
            for node in cluster.nodes_mut() {
                if is_asked { node.terminate(STOP_WAIT).await? } else { node.kill()? }
            }
            cluster.start_all()?;
            tokio::time::sleep(Duration::from_millis(least + rng.below(more))).await;
        }
        let client = cluster.wait_ready().await?;
        if self.has_streams() {
            streams::create(&client).await?;
        }
        if self.has_sagas() {
            Box::pin(sagas::create(&client, cluster.patience())).await?;
        }
        if self.has_transactions() {
            transactions::create(&client).await?;
        }
        if self.has_queues() {
            queues::create(&client, cluster.patience()).await?;
        }
        if self.has_services() {
            services::create_topic(&client).await?;
        }
        if self.has_archive() {
            workload::archive_topics(&client).await?;
        }
        Ok(())
    }

    /// Starts one node and creates the topics on it, then lets the other nodes join one by one.
    async fn grow(&self, cluster: &mut Cluster) -> Result<()> {
        let ids = cluster.ids();
        for id in &ids {
            cluster.node(*id)?.start()?;
            let client = cluster.wait_ready().await?;
            if *id == ids[0] {
                workload::create_topics(&client).await?;
            }
        }
        replicate(&cluster.wait_ready().await?, ids.len().min(REPLICAS)).await
    }
}

/// Sets the replication factor of all topics to `replicas` and waits until it is reached.
async fn replicate(client: &Client, replicas: usize) -> Result<()> {
    let admin = client.admin();
    for topic in topic_names() {
        admin.set_replication(topic, u32::try_from(replicas)?).await?;
    }
    until("all replicas of the topics", REPLICATION_WAIT, async || {
        for name in topic_names() {
            let topic = admin.describe_topic(name).await?;
            let mut partitions = topic.partitions.iter();
            let has_all =
                partitions.all(|it| it.replicas.len() == replicas && it.moving_to.is_none());
            ensure!(has_all, "{topic:?}");
        }
        Ok(())
    })
    .await
}
