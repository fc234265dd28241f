//! One cluster for the tests that break no node.

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use anyhow::Result;
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use crate::Cluster;

/// The reference is weak, because a static is never dropped: its nodes would outlive the test
/// binary, and would use processor time during all other tests. Neither the mutex nor a [`Cluster`]
/// belongs to a runtime, so tests with different runtimes can share them.
static RUNNING: Mutex<Weak<Cluster>> = Mutex::const_new(Weak::new());
/// How many tests have joined a shared cluster.
static JOINED: AtomicU64 = AtomicU64::new(0);

/// A test's use of three nodes with default settings, which concurrent tests share. The nodes are
/// killed and their directory is removed when the last of these tests ends.
///
/// The test must use only its own [`Self::topic`] and [`Self::group`], or names that start with
/// them. It must not stop or pause a node, subscribe by pattern, or check cluster-wide lists or
/// metrics.
#[derive(Debug)]
pub struct SharedCluster {
    cluster: Arc<Cluster>,
    topic: String,
    group: String,
}

impl SharedCluster {
    /// Joins the running cluster. Starts another if there is none, or if one of its nodes has died,
    /// so that a crash does not fail later tests.
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub async fn join() -> Result<Self> {
        let mut running = RUNNING.lock().await;
        let cluster = match running.upgrade() {
            Some(cluster) if is_whole(&cluster).await => cluster,
            Some(_) | None => Arc::new(Cluster::start().await?),
        };
        *running = Arc::downgrade(&cluster);
        let number = JOINED.fetch_add(1, Ordering::Relaxed);
        Ok(Self { cluster, topic: format!("t{number}-topic"), group: format!("t{number}-group") })
    }

    /// A topic name that no other test uses.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// A group name that no other test uses.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.group
    }
}

impl Deref for SharedCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Drop for SharedCluster {
    #[expect(
        clippy::print_stderr,
        reason = "the test harness shows this output only for failed tests"
    )]
    fn drop(&mut self) {
        // For the last test, the cluster prints the logs itself.
        if Arc::strong_count(&self.cluster) > 1 {
            eprintln!("{}", self.cluster.tails());
        }
    }
}

async fn is_whole(cluster: &Cluster) -> bool {
    for node in cluster.nodes() {
        if TcpStream::connect(node.client_address()).await.is_err() {
            return false;
        }
    }
    true
}
