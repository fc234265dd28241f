//! The gauges that a shard computes before a scrape.

use metrics_exporter_prometheus::PrometheusBuilder;
use quipu_shard::AppendRequest;
use quipu_types::Acks;

use crate::batches::{batch, partition};
use crate::node::Cluster;
use crate::{WAIT, open};

/// The runtime has one thread, so an append stays in the queue until the test awaits something.
#[tokio::test]
async fn the_backlog_follows_an_append_and_is_zero_after_a_stop() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let cluster = Cluster::start(1).await;
    let shard = cluster.leader().await;
    shard.control(open(partition(1)), cluster.deadline(WAIT)).await.expect("opened");

    let is_zero = |gauge: &str| {
        shard.refresh_metrics();
        let page = recorder.handle().render();
        page.lines().find(|line| line.starts_with(gauge)).expect("exported").ends_with(" 0")
    };
    let enqueue = || {
        let request = AppendRequest {
            partition: partition(1),
            batch: batch(1),
            acks: Acks::Quorum,
            min_insync: 1,
            deadline: cluster.deadline(WAIT),
            begun: cluster.clock.monotonic(),
            check: None,
        };
        shard.append_admitted(request, None)
    };

    let appended = enqueue();
    assert!(!is_zero("quipu_shard_queue_bytes"));
    appended.await.expect("appended");
    assert!(is_zero("quipu_shard_queue_bytes"));
    assert!(!is_zero("quipu_shard_checkpoint_debt_bytes"));

    drop(enqueue());
    shard.stop();
    assert!(is_zero("quipu_shard_queue_bytes"));
    assert!(is_zero("quipu_shard_checkpoint_debt_bytes"));

    drop(shard);
    cluster.stop().await;
}
