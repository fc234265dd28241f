//! The behavior of a replica that may have lost its newest entry.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quipu_consensus::Config;

use crate::cluster::{Cluster, steady};

const ACKNOWLEDGED: &str = "acknowledged by two of three";
/// Long enough for a node with the default timeouts to win an election.
const CAMPAIGN: Duration = Duration::from_secs(3);

/// Nodes 1 and 2 have an entry that node 3 lacks. Node 2's copy is damaged in a way that cannot be
/// distinguished from an incomplete write. While node 1 is down, node 2 must not help elect node 3.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_may_have_lost_an_entry_elects_no_leader_without_it() {
    let mut cluster = Cluster::plan(steady());
    for number in 1..=3 {
        cluster.start_node(number).await;
    }
    cluster.form(3).await;
    cluster.write("X").await;
    cluster.agree_on(&[Bytes::from_static(b"X")]).await;
    cluster.kill(3);
    cluster.write(ACKNOWLEDGED).await;
    let all = ["X", ACKNOWLEDGED].map(|it| Bytes::from_static(it.as_bytes()));
    cluster.agree_on(&all).await;
    cluster.kill(2);
    cluster.kill(1);
    damage(&cluster.plan_of(2).directory.join("journal"));

    cluster.plan_of(3).config = Config::default();
    cluster.start_node(2).await;
    cluster.start_node(3).await;
    let elected = tokio::time::timeout(CAMPAIGN, cluster.leader()).await;
    assert!(elected.is_err(), "node {elected:?} leads without the entry");
    cluster.plan_of(1).config = Config::default();
    cluster.start_node(1).await;
    cluster.agree_on(&all).await;
    // The replica counts toward the quorum again.
    cluster.kill(3);
    cluster.write("after").await;
}

/// Flips a bit in the entry, and removes the later writes that prove that the entry was durable.
fn damage(journal: &Path) {
    for entry in fs::read_dir(journal).unwrap() {
        let path = entry.unwrap().path();
        let bytes = fs::read(&path).unwrap();
        let is_it = |part: &[u8]| part == ACKNOWLEDGED.as_bytes();
        if let Some(at) = bytes.windows(ACKNOWLEDGED.len()).position(is_it) {
            let file = File::options().write(true).open(&path).unwrap();
            let mut rest = vec![0; bytes.len() - at];
            let entry = ACKNOWLEDGED.len();
            rest[..entry].copy_from_slice(&bytes[at..at + entry]);
            rest[0] ^= 1;
            return file.write_all_at(&rest, u64::try_from(at).unwrap()).unwrap();
        }
    }
    panic!("no journal file has the entry");
}
