//! Tests that consumers and producers log why they make no progress.

use std::io::Write;
use std::sync::{Mutex, Once};
use std::time::Duration;

use quipu_client::{Client, Error, ErrorCode, Message, NewRecord, RunError};
use tracing_subscriber::filter::LevelFilter;

use crate::fake::{Act, Cluster};

/// The warnings of all tests in this process. Client tasks run on threads of their own, so the
/// subscriber must be global.
static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct Capture;

impl Write for Capture {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        LOG.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn capture() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let log = tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).with_ansi(false);
        log.with_writer(|| Capture).init();
    });
}

/// Whether one line of the log contains all of `parts`.
fn is_logged(parts: &[&str]) -> bool {
    let log = String::from_utf8_lossy(&LOG.lock().unwrap()).into_owned();
    log.lines().any(|line| parts.iter().all(|part| line.contains(part)))
}

async fn until_logged(parts: &[&str]) {
    let waiting = async {
        while !is_logged(parts) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(60), waiting).await;
    waited.unwrap_or_else(|_| panic!("no warning contains {parts:?}"));
}

#[tokio::test]
async fn a_member_warns_only_if_its_leave_request_is_not_confirmed() {
    capture();
    for (group, is_refused) in [("leaves", false), ("cannot-leave", true)] {
        let cluster = Cluster::start(1, 1).await;
        let client = cluster.client().await;
        let consumer = client.subscribe(["fees"]).group(group).join().await.unwrap();
        cluster.until_stored(0, 0).await;
        if is_refused {
            cluster.lock().groups.coordinator = 2;
        }
        consumer.shutdown(Duration::from_secs(10)).await.unwrap();
        let warning = ["could not leave the group", &format!("group={group}")];
        assert_eq!(is_logged(&warning), is_refused, "{group}");
    }
}

#[tokio::test]
async fn a_client_warns_that_the_view_of_an_isolated_node_may_be_stale() {
    capture();
    let cluster = Cluster::start(1, 1).await;
    let admin = cluster.client().await.admin();
    let address = format!("address={}", cluster.address(1));
    for isolated in [vec![], vec![1]] {
        cluster.lock().isolated.clone_from(&isolated);
        admin.describe_cluster().await.unwrap();
        assert_eq!(is_logged(&["cut off from the majority", &address]), !isolated.is_empty());
    }
}

#[tokio::test]
async fn a_consumer_warns_about_a_partition_without_leader_and_a_missing_coordinator() {
    capture();
    let cluster = Cluster::start(1, 8).await;
    cluster.lock().groups.assigned = vec![7];
    let client = cluster.client().await;
    let _consumer = client.subscribe(["fees"]).group("stalled").join().await.unwrap();
    cluster.until_stored(7, 0).await;
    cluster.lead(&[None; 8]);
    cluster.lock().groups.coordinator = 2;
    cluster.break_join().await;
    until_logged(&["could not read fees/7 for", "still retrying"]).await;
    until_logged(&["could not reach the coordinator for", "group=stalled"]).await;
}

#[expect(clippy::disallowed_methods, reason = "the test imitates a handler that blocks its thread")]
#[tokio::test]
async fn a_handler_that_blocks_until_the_membership_is_lost_is_reported_and_not_repeated() {
    capture();
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    client.publish(NewRecord::new("fees", "0")).await.unwrap();
    let member = client.subscribe(["fees"]).group("blocked");
    let member = member.processing_timeout(Duration::from_secs(1));
    let mut consumer = member.commit_interval(Duration::from_secs(600)).join().await.unwrap();
    let handler = |_: Message| {
        std::thread::sleep(Duration::from_millis(1_500));
        cluster.lock().groups.refuse = Some(ErrorCode::UnknownMember);
        async { Ok::<(), Error>(()) }
    };
    let ended = consumer.run_until(handler, tokio::time::sleep(Duration::from_secs(30))).await;
    assert!(
        matches!(&ended, Err(RunError::Consumer(Error::ProcessingTimeout(it))) if it.offset == 0),
        "{ended:?}"
    );
    assert!(is_logged(&["lost the membership", "runtime was blocked", "group=blocked", "times=1"]));
}

#[tokio::test]
async fn a_producer_names_an_advertised_address_that_it_cannot_reach() {
    const HINT: &str = "node 1 advertises this address";
    capture();
    let cluster = Cluster::start(1, 1).await;
    let bootstrap = cluster.lock().nodes.insert(1, "127.0.0.1:1".to_owned()).unwrap();
    let client = Client::connect(&bootstrap).await.unwrap();
    client.admin().describe_topic("fees").await.expect("the bootstrap address still responds");
    let delivery = client.enqueue(NewRecord::new("fees", "0")).await.unwrap();
    until_logged(&["nothing could be delivered for", "127.0.0.1:1:", HINT]).await;
    client.close(Duration::ZERO).await.unwrap_err();
    let error = delivery.await.unwrap_err();
    assert_eq!(error.to_string().matches(HINT).count(), 1, "{error}");
    assert!(std::error::Error::source(&error).is_none(), "the cause is printed only once");
}

#[test]
fn a_producer_counts_the_records_that_it_has_when_the_program_ends() {
    capture();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _client = runtime.block_on(async {
        let cluster = Cluster::start(1, 1).await;
        cluster.script(|_| Act::Hold);
        let client = cluster.client().await;
        drop(client.enqueue(NewRecord::new("fees", "sent")).await.unwrap());
        cluster.until("the first batch", |it| !it.attempts.is_empty()).await;
        let producer = client.default_producer().unwrap();
        for _ in 0..999 {
            drop(producer.try_enqueue(NewRecord::new("fees", "buffered")).unwrap());
        }
        client
    });
    drop(runtime);
    assert!(is_logged(&["999 record(s) were dropped, and 1 more may not be stored"]));
}
