//! Startup of a node that cannot open its journal: checks whether the other nodes can rebuild it,
//! and starts the rebuild.

use anyhow::anyhow;
use quipu_metadata::identity::Rebuild;
use quipu_metadata::rebuild::{NotRebuilt, RebuildClient};
use quipu_metadata::{Identity, IdentityError, Images};
use quipu_runtime::{Clock, TaskGroup};
use quipu_types::{ByteCount, ReplicaId};

use crate::config::{Config, Quarantine};
use crate::progress::StartProgress;
use crate::security::Security;

/// A node that lost its Raft state, and the reason. The node has opened nothing but its identity.
pub(super) struct DamagedNode<'a> {
    pub(super) config: &'a Config,
    pub(super) security: &'a Security,
    pub(super) clock: &'a Clock,
    pub(super) tasks: &'a TaskGroup,
    pub(super) identity: &'a Identity,
    pub(super) why: &'a str,
    /// Whether the tables may be usable, which `quipu recover` requires.
    pub(super) has_tables: bool,
}

impl DamagedNode<'_> {
    /// Obtains new replicas for the node. The old data is moved to quarantine the next time the
    /// data directory is opened.
    pub(super) async fn rebuild(&self, progress: &StartProgress) -> anyhow::Result<()> {
        tracing::error!(
            why = self.why,
            "this node may have lost votes and records: it opens no replica"
        );
        if self.config.storage.quarantine == Quarantine::Refuse {
            return Err(self.startup_error(
                "storage.quarantine is refuse (auto rebuilds it from the other nodes)",
            ));
        }
        if !self.identity.is_member() {
            return Err(self.startup_error("it belongs to no cluster yet"));
        }
        self.check_free_space().await?;

        progress.enter("requesting new replicas from the cluster: the journal is damaged");
        let tasks = self.tasks.child("rebuild");
        let result = self.request_replicas(&tasks).await;
        tasks.cancel();
        let replica = result?;

        tracing::warn!(%replica, "this node restarts with new replicas");
        let folder = self.folder()?;
        let why = self.why.to_owned();
        self.with_identity(move |identity| identity.note_granted(replica, folder, &why)).await
    }

    async fn request_replicas(&self, tasks: &TaskGroup) -> anyhow::Result<ReplicaId> {
        let peer_identity = self.identity.peer_identity();
        let images = Images::default();
        let consensus = super::start_consensus(
            self.config,
            self.security,
            self.clock,
            tasks,
            peer_identity,
            &images,
        );
        let bootstrap = &self.config.cluster.bootstrap;
        let identity = self.identity.clone();
        let client = RebuildClient::new(identity, consensus.clone(), self.clock.clone(), bootstrap);

        let result = match client {
            Ok(client) => self.send_requests(&client).await,
            Err(refusal) => Err(self.not_rebuilt(&refusal)),
        };
        consensus.shutdown().await;
        result
    }

    /// Requests new replicas. It sends a dry run first, and records the intent on disk before it
    /// sends the real request.
    async fn send_requests(&self, client: &RebuildClient) -> anyhow::Result<ReplicaId> {
        if self.identity.rebuild() != Some(Rebuild::Asking) {
            client.dry_run().await.map_err(|refusal| self.not_rebuilt(&refusal))?;
            self.with_identity(Identity::note_asking).await?;
        }
        client.request_replicas().await.map_err(|refusal| self.not_rebuilt(&refusal))
    }

    /// Checks that the data to fetch fits on the disk next to the quarantined data.
    async fn check_free_space(&self) -> anyhow::Result<()> {
        let fetch_bytes = self.with_identity(Identity::bytes_to_fetch).await?;
        let needed_bytes = fetch_bytes.get().saturating_add(self.config.storage.min_free);
        let free_bytes = quipu_disk::real().free_space(&self.config.node.data_dir)?.free;
        if free_bytes >= needed_bytes {
            return Ok(());
        }

        let needed = ByteCount::new(needed_bytes);
        let free = ByteCount::new(free_bytes);
        let why = format!(
            "the disk has {free} free, and {needed} are needed in addition to the old data: free \
             disk space, for example by removing folders in quarantine/"
        );
        Err(self.startup_error(&why))
    }

    /// A quarantine folder name that is unique to this start.
    fn folder(&self) -> anyhow::Result<String> {
        let now = jiff::Timestamp::from_millisecond(self.clock.wall_ms())?;
        let start = self.identity.incarnation();
        Ok(format!("{}-start-{start}", now.strftime("%Y-%m-%dT%H-%M-%SZ")))
    }

    /// Runs blocking work on the node's identity.
    async fn with_identity<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Identity) -> Result<T, IdentityError> + Send + 'static,
    ) -> anyhow::Result<T> {
        let identity = self.identity.clone();
        Ok(tokio::task::spawn_blocking(move || work(&identity)).await??)
    }

    fn not_rebuilt(&self, refusal: &NotRebuilt) -> anyhow::Error {
        self.startup_error(&refusal.to_string())
    }

    fn startup_error(&self, why: &str) -> anyhow::Error {
        let node = self.identity.node();
        let damage = self.why;
        let dir = self.config.node.data_dir.display();
        let last_resort = if self.has_tables {
            format!(
                "`quipu recover --dir {dir} --dry-run` reports what can be kept and what is lost"
            )
        } else {
            "restore a backup: the tables cannot be recreated from this node's other files"
                .to_owned()
        };

        anyhow!(
            "{damage}; this node is not rebuilt: {why}; nothing was moved: fix that and start it \
             again, restore this same directory, or, if the other nodes have all of its data, \
             move it away and use `quipu node replace {node}` on a running node. If none of that \
             helps, {last_resort}"
        )
    }
}
