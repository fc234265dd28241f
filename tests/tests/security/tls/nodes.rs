//! Nodes of a running cluster that lose their links: by a wrong setting, or because an operator no
//! longer trusts them.

use anyhow::{Context, Result, ensure};
use quipu_client::health::sentences;
use quipu_client::{Client, NewRecord, NewTopic, NodeId};
use quipu_testkit::{metrics, read_all, until};

use super::peer_port::greet;
use super::{FALLBACKS, cert, logs, mentions};
use crate::security::secured::{Secured, WAIT};

const TOPIC: &str = "permits";
const CONNECTED: &str = "quipu_peer_connected";

/// The nodes share one certificate, as the pods of a chart may.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_tls_gets_no_link_and_logs_and_health_name_the_setting() -> Result<()> {
    let mut secured = Secured::prepare(3, &["tls.peer-names=spiffe://test/node"]).await?;
    for node in 1..=3 {
        cert(&secured, &format!("node --shared --out certs/node-{node} --renew")).await?;
        secured.configure_tls(node);
    }
    secured.cluster.start_all()?;
    secured.wait_healthy().await?;
    let admin = secured.admin_client().await?.admin();
    let node = secured.cluster.node(3);
    node.kill()?;
    node.set_flag("tls.peer=off");
    node.start()?;

    let nodes = secured.cluster.nodes();
    logs(&nodes[0], &["WARN", "tls.peer = require"]).await?;
    logs(&nodes[2], &["WARN", "tls.peer = require"]).await?;
    until("the health report to name the setting", WAIT, async || {
        let problems = admin.describe_cluster_at(NodeId::new(1)).await?.problems;
        mentions(
            &sentences(&problems).join("; "),
            &["node 3", "does not use TLS", "tls.peer = require"],
        )
    })
    .await?;
    for node in &nodes[..2] {
        ensure!(metrics::of(node, CONNECTED, &["peer=\"3\""]).await? == 0.0, "node 3 has a link");
        ensure!(metrics::of(node, FALLBACKS, &[]).await? == 0.0, "a node fell back to plain text");
    }
    secured.cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_node_that_is_replaced_by_force_loses_its_links_and_its_id() -> Result<()> {
    let secured = Secured::start(4, &["cluster.shards-per-node=1"]).await?;
    let client = secured.admin_client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(4)).await?;
    let publish = async || {
        for partition in 0..4 {
            client.publish(NewRecord::new(TOPIC, "a permit").partition(partition)).await?;
        }
        anyhow::Ok(())
    };
    publish().await?;
    let (others, replaced) = secured.cluster.nodes().split_at(3);

    let refused = secured.as_admin(&["node", "replace", "4", "--yes"]).await?;
    ensure!(refused.code != Some(0), "{refused:?}");
    mentions(&refused.stderr, &["still responds", "--force"])?;
    secured.as_admin(&["node", "replace", "4", "--force", "--yes", "--no-wait"]).await?.good()?;
    for node in others {
        until("the links of node 4 to close", WAIT, async || {
            let links = metrics::of(node, CONNECTED, &["peer=\"4\""]).await?;
            ensure!(links == 0.0, "node {} is connected to node 4", node.id());
            mentions(&greet(&secured, node, "node-4", 4).await?, &["WRONG_NODE", "was removed"])
        })
        .await?;
    }
    logs(&replaced[0], &["was removed from the cluster"]).await?;
    until("the replicas of node 4 to be rebuilt", WAIT, async || {
        let found = client.admin().describe_cluster_at(NodeId::new(1)).await?;
        ensure!(found.removed_nodes == [4] && found.is_healthy, "{found:?}");
        Ok(())
    })
    .await?;
    mentions(&greet(&secured, &others[0], "node-4", 4).await?, &["WRONG_NODE", "was removed"])?;
    // Node 4 itself may never learn that it was expelled.
    let other = Client::builder(&format!("quipus://{}", others[0].client_address()));
    let login = other.security(secured.certificate("node-4")).connect().await;
    mentions(&login.err().context("node 4 logged in")?.to_string(), &["QP4002"])?;
    publish().await?;
    let read = read_all(&client, TOPIC).await?.len();
    ensure!(read == 8, "{read} of 8 records");
    secured.cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_links_between_nodes_may_have_a_ca_of_their_own() -> Result<()> {
    let mut secured = Secured::prepare(3, &[]).await?;
    cert(&secured, "init --name test --dir certs/peers").await?;
    for node in 1..=3 {
        cert(&secured, &format!("node {node} --dir certs/peers")).await?;
        secured.configure_tls(node);
        for (key, file) in [("certificate", "tls.crt"), ("key", "tls.key"), ("ca", "ca.crt")] {
            let path = secured.path(&format!("peers/node-{node}/{file}"));
            secured.cluster.node(node).set_flag(&format!("tls.peer-{key}={}", path.display()));
        }
    }
    secured.cluster.start_all()?;
    secured.wait_healthy().await?;
    let foreign = secured.client(secured.certificate("peers/user-admin")).await;
    ensure!(foreign.is_err(), "the client port trusts the CA of the links");

    // `--local` must not present the peer certificate, which the client port would reject.
    let node = &secured.cluster.nodes()[0];
    let mut arguments = vec!["node".to_owned(), "health".to_owned(), "--local".to_owned()];
    arguments.push(format!("--set=node.data-dir={}", node.dir().join("data").display()));
    for key in "node.id cluster.name cluster.bootstrap listeners.client listeners.peer \
                listeners.metrics tls.certificate tls.key tls.ca tls.peer-certificate \
                tls.peer-key tls.peer-ca"
        .split(' ')
    {
        arguments.push(format!("--set={key}={}", node.flag(key).context(key)?));
    }
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    until("the local check", WAIT, async || secured.operator.run(&arguments).await?.good()).await?;
    secured.cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits 30 s for a certificate to expire"]
async fn the_links_of_a_node_stay_open_after_its_certificate_has_expired() -> Result<()> {
    let mut secured = Secured::prepare(3, &["cluster.shards-per-node=1"]).await?;
    cert(&secured, "node 3 --renew --valid-for 30s").await?;
    (1..=3).for_each(|node| secured.configure_tls(node));
    secured.cluster.start_all()?;
    secured.wait_healthy().await?;
    // A node that is silent for a few seconds counts as down.
    let end_ms = super::certificate_in(&secured, "node-3")?.not_after.as_millisecond() + 8_000;
    while quipu_runtime::Clock::system().wall_ms() < end_ms {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    let admin = secured.admin_client().await?.admin();
    until("node 3 to be alive", WAIT, async || {
        let nodes = admin.describe_cluster_at(NodeId::new(1)).await?.nodes;
        ensure!(nodes.iter().all(|node| node.is_alive), "{nodes:?}");
        Ok(())
    })
    .await?;
    let port = secured.cluster.nodes()[2].metrics_address();
    let page = metrics::get(port, "/health/cluster").await?;
    ensure!(page.starts_with("HTTP/1.1 503") && page.contains("client port expired at"), "{page}");
    let page = metrics::get(port, "/health/ready").await?;
    ensure!(page.starts_with("HTTP/1.1 200"), "{page}");
    let drain = secured.as_admin(&["node", "drain", "1", "--dry-run"]).await?;
    ensure!(drain.stderr.contains("the certificate of node 3 has expired"), "{drain:?}");
    // The certificate has expired, so no new link is possible.
    let node = secured.cluster.node(1);
    node.kill()?;
    node.start()?;
    logs(node, &["WARN", "expired"]).await?;
    secured.cluster.end();
    Ok(())
}
