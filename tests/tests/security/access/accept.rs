//! `auth.client = accept`, the step between an open and a closed cluster.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::{Context, Result, ensure};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{PartitionProduceData, ProduceRequest, TopicProduceData};
use quipu_runtime::free_ports;
use quipu_testkit::{KafkaConnection, metrics, read_all};
use quipu_tls::{Connector, Stream};
use tokio::net::TcpSocket;

use super::connection::{Connection, EXPIRED, UNAUTHENTICATED, denied, refused};
use super::requests::{self, WHO_AM_I};
use super::{Site, user};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accept_admits_every_client_and_lists_what_require_would_deny() -> Result<()> {
    let kafka = format!("listeners.kafka={}", free_ports(1)?[0]);
    // Tokens without TLS are accepted from everywhere if `listeners.insecure` is set.
    let settings = ["tls.client=accept", "auth.client=accept", "listeners.insecure=false", &kafka];
    let site = Site::start(1, &settings).await?;
    cases! {
        site;
        missing_rules_are_listed_and_wrong_tokens_rejected
        managing_access_already_needs_govern
        a_kafka_client_without_a_login_is_anonymous
        a_token_from_another_machine_needs_tls
    }
    site.end();
    Ok(())
}

/// Connects without TLS from a local address.
async fn plain(site: &Site, from: IpAddr) -> Result<Connection> {
    let to = site.secured.cluster.nodes()[0].client_address();
    let connector = Connector::new(move || async move {
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::new(from, 0))?;
        Ok(Stream::plain(socket.connect(to).await?))
    });
    Connection::through(connector).await
}

/// The permissions that a principal was found to lack.
async fn lacking(site: &Site, principal: &str) -> Result<Vec<String>> {
    let denials = site.client.admin().list_denials().await?.denials.into_iter();
    Ok(denials.filter(|it| it.principal == principal).map(|it| it.permission).collect())
}

async fn missing_rules_are_listed_and_wrong_tokens_rejected(site: &Site) -> Result<()> {
    let id = site.topic("fees").await?;
    let anonymous = plain(site, [127, 0, 0, 1].into()).await?;
    site.set_rules("sms", &["subscribe:fees"], &[]).await?;
    let token = site.token("sms").await?;
    let sms = anonymous.with_token(&token);
    for caller in [&anonymous, &sms] {
        caller.call(requests::produce(&[&id])).await?;
        caller.call(requests::fetch(&id, 0)).await?;
    }
    let (of_anonymous, of_sms) = (lacking(site, "anonymous").await?, lacking(site, "sms").await?);
    ensure!(of_anonymous == ["publish:fees", "subscribe:fees"], "{of_anonymous:?}");
    ensure!(of_sms == ["publish:fees"], "{of_sms:?}");

    refused(anonymous.with_token("wrong").call(WHO_AM_I).await, UNAUTHENTICATED)?;
    site.revoke(&token).await?;
    refused(sms.call(WHO_AM_I).await, EXPIRED)?;
    Ok(())
}

/// Otherwise an anonymous client could create a token that works once the cluster is closed.
async fn managing_access_already_needs_govern(site: &Site) -> Result<()> {
    let anonymous = plain(site, [127, 0, 0, 1].into()).await?;
    site.set_rules("desk", &[], &[]).await?;
    for caller in [&anonymous, &anonymous.with_token(&site.token("desk").await?)] {
        denied(caller.call(requests::change(vec![user("desk", &["admin"])])).await, "govern")?;
        denied(caller.call(requests::new_token("admin")).await, "govern")?;
    }
    Ok(())
}

async fn a_kafka_client_without_a_login_is_anonymous(site: &Site) -> Result<()> {
    site.topic("legacy").await?;
    let address = site.secured.cluster.nodes()[0].flag("listeners.kafka").context("no port")?;
    let mut kafka = KafkaConnection::connect(address.parse()?).await?;
    let partition_data = vec![PartitionProduceData { index: 0, records: Some(requests::batch()) }];
    let topic_data = vec![TopicProduceData { name: "legacy".to_owned(), partition_data }];
    let request = ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data, ..<_>::default() };
    let response = kafka.call(11, request).await?;
    let stored = response.responses.first().and_then(|it| it.partition_responses.first());
    ensure!(stored.is_some_and(|it| it.error_code == KafkaError::None), "{response:?}");
    ensure!(read_all(&site.client, "legacy").await?.len() == 2);
    let missing = lacking(site, "anonymous").await?;
    ensure!(missing.iter().any(|it| it == "publish:legacy"), "{missing:?}");
    Ok(())
}

/// The client uses this machine's network address, so the node takes it for a remote one.
async fn a_token_from_another_machine_needs_tls(site: &Site) -> Result<()> {
    // Connecting a UDP socket only chooses a route. It sends nothing.
    let probe = UdpSocket::bind("0.0.0.0:0")?;
    if let Err(error) = probe.connect("192.0.2.1:9") {
        quipu_testkit::not_run(&format!(
            "a token from another machine needs a default route: {error}"
        ));
        return Ok(());
    }
    let remote = plain(site, probe.local_addr()?.ip()).await?;
    site.set_rules("remote", &[], &[]).await?;
    let token = site.token("remote").await?;
    remote.call(WHO_AM_I).await?;
    refused(remote.with_token(&token).call(WHO_AM_I).await, UNAUTHENTICATED)?;
    let labels = [r#"reason="plain-text""#];
    ensure!(metrics::sum(&site.secured.cluster, "quipu_auth_failures_total", &labels).await? > 0.0);
    Ok(())
}
