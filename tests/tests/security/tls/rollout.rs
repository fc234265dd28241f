//! Security is turned on, and certificates change, while services keep working.

use anyhow::{Result, ensure};
use quipu_client::{AccessChange, Client, NewTopic, Role, User};
use quipu_testkit::{metrics, until};

use super::service::Service;
use super::{
    CLIENT, FALLBACKS, FAST_RELOAD, PEER, RELOADS, cert, certificate_in, impatient, is_shut_out,
    mentions, presents, replace,
};
use crate::security::secured::{Secured, WAIT};

const NODES: [u64; 3] = [1, 2, 3];
const TOPIC: &str = "permits";
/// The topic of a service that has no credentials.
const OPEN_TOPIC: &str = "fees";

/// Starts a service that logs in with a certificate, and has only the rights that it needs.
async fn secure_load(secured: &Secured) -> Result<Service> {
    cert(secured, "user clerk").await?;
    let admin = secured.admin_client().await?.admin();
    admin.create_topic(NewTopic::new(TOPIC).partitions(6)).await?;
    let allow = ["publish", "subscribe", "join"].map(|action| format!("{action}:{TOPIC}")).into();
    let role = Role { name: "clerk".to_owned(), allow, ..Role::default() };
    let user = User { name: "clerk".to_owned(), roles: vec![role.name.clone()], ..User::default() };
    admin.change_access(vec![AccessChange::SetRole(role), AccessChange::SetUser(user)]).await?;
    Service::start(secured.client(secured.certificate("user-clerk")).await?, TOPIC).await
}

async fn restart(secured: &mut Secured, node: u64, settings: &[&str]) -> Result<()> {
    let node = secured.cluster.node(node);
    let status = node.terminate(WAIT).await?;
    ensure!(status.success(), "node {} exited with {status}", node.id());
    settings.iter().for_each(|setting| node.set_flag(setting));
    node.start()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: six restarts under load"]
async fn two_rolling_restarts_close_an_open_cluster_under_load() -> Result<()> {
    let mut secured = Secured::prepare(3, &[]).await?;
    secured.cluster.start_all()?;
    secured.cluster.wait_healthy().await?;
    let client = secured.cluster.client().await?;
    client.admin().create_topic(NewTopic::new(OPEN_TOPIC).partitions(6)).await?;
    let mut open = Service::start(client, OPEN_TOPIC).await?;
    for node in NODES {
        secured.configure_tls(node);
        restart(&mut secured, node, &["tls.client=accept"]).await?;
        secured.cluster.wait_healthy().await?;
        open.progresses().await?;
    }
    let fallbacks = metrics::of(&secured.cluster.nodes()[0], FALLBACKS, &[]).await?;
    ensure!(fallbacks > 0.0, "node 1 must have counted its plain links to the other nodes");

    // At `accept`, both services work, and the operator sees which one has no credentials.
    let mut secure = secure_load(&secured).await?;
    open.progresses().await?;
    let admin = secured.admin_client().await?.admin();
    let denials = admin.list_denials().await?.denials;
    ensure!(denials.iter().all(|denial| denial.principal == "anonymous"), "{denials:?}");
    mentions(&format!("{denials:?}"), &[&format!("publish:{OPEN_TOPIC}")])?;
    mentions(&format!("{:?}", admin.describe_cluster().await?.warnings), &["= accept"])?;
    open.end().await?;

    for node in NODES {
        restart(&mut secured, node, &["tls.client=require"]).await?;
        secured.wait_healthy().await?;
        secure.progresses().await?;
    }
    secure.end().await?;
    let fallbacks = metrics::sum(&secured.cluster, FALLBACKS, &[]).await?;
    ensure!(fallbacks == 0.0, "{fallbacks} plain links at require");
    ensure!(Client::connect(&secured.cluster.url()).await.is_err(), "plain text is served");
    ensure!(secured.client(secured.anonymous()).await.is_err(), "no login is required");
    let findings = admin.describe_cluster().await?.warnings;
    ensure!(findings.is_empty(), "{findings:?}");
    secured.cluster.end();
    Ok(())
}

/// Renews all certificates, and waits until the nodes use theirs.
async fn renew(secured: &Secured) -> Result<()> {
    cert(secured, "user admin --renew").await?;
    cert(secured, "user clerk --renew").await?;
    for node in secured.cluster.nodes() {
        cert(secured, &format!("node {} --renew", node.id())).await?;
        let renewed = certificate_in(secured, &format!("node-{}", node.id()))?;
        until("the renewed certificate", WAIT, || presents(secured, node, &renewed)).await?;
    }
    secured.client(secured.certificate("user-clerk")).await.map(drop)
}

/// Makes all clients and nodes trust these CAs, and waits until the nodes have loaded them.
async fn trust(secured: &Secured, authorities: &[u8]) -> Result<()> {
    replace(&secured.path("ca.crt"), authorities)?;
    for node in secured.cluster.nodes() {
        let reloads = async || {
            let of = async |listener| metrics::of(node, RELOADS, &[listener, "\"ok\""]).await;
            anyhow::Ok((of(CLIENT).await?, of(PEER).await?))
        };
        let before = reloads().await?;
        replace(&secured.path(&format!("node-{}/ca.crt", node.id())), authorities)?;
        until("the CAs to be loaded", WAIT, async || {
            let now = reloads().await?;
            ensure!(now.0 > before.0 && now.1 > before.1, "{now:?} reloads");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Restarts a node, so that the other nodes and the service must connect with their current files.
async fn reconnect(secured: &mut Secured, node: u64, load: &mut Service) -> Result<()> {
    restart(secured, node, &[]).await?;
    secured.wait_healthy().await?;
    load.progresses().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: eleven renewals and three restarts under load"]
async fn ten_renewals_and_a_change_of_the_ca_disturb_no_client() -> Result<()> {
    let mut secured = Secured::start(3, &[FAST_RELOAD]).await?;
    let mut load = secure_load(&secured).await?;
    for _ in 0..10 {
        renew(&secured).await?;
        load.progresses().await?;
    }

    cert(&secured, "user admin --out certs/former").await?;
    cert(&secured, "init --name test --dir certs/next").await?;
    let old = std::fs::read(secured.path("ca.crt"))?;
    let new = std::fs::read(secured.path("next/ca.crt"))?;
    trust(&secured, &[new.as_slice(), &old].concat()).await?;
    // From here on, `quipu cert` issues with the new CA, which is the first in its file.
    replace(&secured.path("ca.key"), &std::fs::read(secured.path("next/ca.key"))?)?;
    // Node 1 has a certificate of the new CA while the others still have one of the old CA.
    cert(&secured, "node 1 --renew").await?;
    reconnect(&mut secured, 1, &mut load).await?;
    renew(&secured).await?;
    let former = impatient(&secured, "former").await?;
    trust(&secured, &new).await?;
    load.progresses().await?;
    is_shut_out(&former, "does not trust the CA").await?;
    for node in [2, 3] {
        reconnect(&mut secured, node, &mut load).await?;
    }
    load.end().await?;
    secured.cluster.end();
    Ok(())
}
