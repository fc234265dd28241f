//! Requests that a stopping node finishes after it has closed its Raft groups and its connections to
//! the other nodes. What it no longer knows must not become a final answer.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use quipu_kafka_wire::{ApiKey, KafkaError, Request, Response};
use quipu_runtime::free_ports;
use quipu_testkit::{KafkaConnection, until};

use super::Site;
use super::kafka::{attempt, encode, log_in};
use crate::security::secured::{Secured, WAIT};

/// A node whose stop is slow closes its connections without a response, and is stopped again.
const STOPS_MAX: usize = 10;
/// A stopping node finishes a request of which it has read this many bytes.
const START_BYTES: usize = 64 << 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_node_omits_no_node_or_group_and_denies_nothing_for_good() -> Result<()> {
    let mut secured = Secured::prepare(3, &["tls.client=accept", "auth.client=require"]).await?;
    for (node, port) in (1..).zip(free_ports(3)?) {
        secured.cluster.node(node).set_flag(&format!("listeners.kafka={port}"));
    }
    secured.configure_tls(2);
    secured.configure_tls(3);
    let mut site = Site::start_prepared(secured).await?;
    site.set_rules("visitor", &[], &[]).await?;
    let token = site.token("visitor").await?;

    for _ in 0..STOPS_MAX {
        let responses = responses_during_stop(&mut site, &token).await?;
        for response in &responses {
            ensure!(is_harmless(response), "{response:?}");
        }
        if responses.iter().any(|it| matches!(it, Response::Metadata(_))) {
            site.end();
            return Ok(());
        }
        site.secured.cluster.node(1).start()?;
        site.secured.wait_healthy().await?;
    }
    bail!("the node did not respond to Metadata during any of its stops")
}

#[expect(clippy::wildcard_enum_match_arm, reason = "only these responses list nodes or groups")]
fn is_harmless(response: &Response) -> bool {
    let is_complete = match response {
        // A client that knew only the stopping node would never find the others.
        Response::Metadata(it) => it.brokers.iter().map(|it| it.node_id).eq(1..=3),
        Response::DescribeCluster(it) => it.brokers.iter().map(|it| it.broker_id).eq(1..=3),
        Response::ListGroups(it) => it.error_code != KafkaError::None,
        Response::ListTransactions(it) => it.error_code != KafkaError::None,
        _ => true,
    };
    // Clients do not retry after a denial, and the other nodes may have a new rule.
    is_complete && !format!("{response:?}").contains("AuthorizationFailed")
}

/// Starts a request of every API, and completes them during a stop of node 1. The node may close a
/// connection without a response, which makes a client retry elsewhere.
async fn responses_during_stop(site: &mut Site, token: &str) -> Result<Vec<Response>> {
    let mut requests = Vec::new();
    for &api in ApiKey::ALL {
        let Some((request, _)) = attempt(api) else { continue };
        requests
            .push(Unfinished::send(log_in(site, "visitor", token).await?, api, &request).await?);
    }

    let node = site.secured.cluster.node(1);
    let (log, earlier_bytes) = (node.dir().join("log"), node.log().len());
    let responding = async {
        groups_have_stopped(&log, earlier_bytes).await?;
        let finishing = requests.into_iter().map(Unfinished::finish);
        anyhow::Ok(futures::future::join_all(finishing).await)
    };
    let (status, responses) = tokio::try_join!(node.terminate(WAIT), responding)?;
    ensure!(status.success(), "{status}");
    responses.into_iter().filter_map(Result::transpose).collect()
}

async fn groups_have_stopped(log: &Path, earlier_bytes: usize) -> Result<()> {
    until("the Raft groups to stop", WAIT, async || {
        ensure!(std::fs::read_to_string(log)?[earlier_bytes..].contains("groups are stopped"));
        Ok(())
    })
    .await
}

/// A request that lacks only its last byte.
struct Unfinished {
    kafka: KafkaConnection,
    api: ApiKey,
    version: i16,
}

impl Unfinished {
    /// Pads the request with zeros, which the node ignores.
    async fn send(mut kafka: KafkaConnection, api: ApiKey, request: &Request) -> Result<Self> {
        let (version, frame) = encode(api, request);
        let mut body = frame[size_of::<u32>()..].to_vec();
        body.resize(START_BYTES, 0);
        kafka.write(&u32::try_from(START_BYTES + 1)?.to_be_bytes()).await?;
        kafka.write(&body).await?;
        Ok(Self { kafka, api, version })
    }

    /// Returns `None` if the node has closed the connection.
    async fn finish(mut self) -> Result<Option<Response>> {
        let exchange = async {
            self.kafka.write(&[0]).await?;
            self.kafka.read_frame().await
        };
        let frame = match exchange.await {
            Err(error) if error.is::<std::io::Error>() => return Ok(None),
            frame => frame?,
        };
        Ok(Some(Response::decode(self.api, self.version, frame.into())?.1))
    }
}
