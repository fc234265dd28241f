//! Change tickets.

use std::fs;

use anyhow::{Context, Result, ensure};
use quipu_client::{ErrorCode, NewRecord, NewTopic, Policy};
use quipu_kafka_wire::KafkaError;
use quipu_proto::v1;
use quipu_runtime::free_ports;
use quipu_testkit::{read_all, until};

use super::commands::{quipu, with_token};
use super::connection::{denied, refused};
use super::consumers::client;
use super::{Site, kafka, requests};
use crate::kafka::requests::{metadata_request, produce, produce_request};
use crate::security::secured::WAIT;

const DEVELOPER: &[&str] =
    &["create:*", "alter:*", "delete:*", "publish:*", "subscribe:*", "inspect"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_topic_takes_no_events_until_another_principal_approves_it() -> Result<()> {
    let kafka = format!("listeners.kafka={}", free_ports(1)?[0]);
    let settings = ["tls.client=accept", "auth.client=require", "kafka.create-topics=true", &kafka];
    let site = Site::start(1, &settings).await?;
    site.client.admin().set_policy(Policy::new("*").set("require-ticket", "true")).await?;
    site.set_rules("board", &["approve:*"], &[]).await?;
    cases! {
        site;
        the_commands_name_the_next_step_and_show_the_ticket
        an_operator_cannot_bypass_the_policy
        a_topic_that_a_kafka_client_creates_waits_too
    }
    site.end();
    Ok(())
}

async fn the_commands_name_the_next_step_and_show_the_ticket(site: &Site) -> Result<()> {
    site.set_rules("dev", DEVELOPER, &[]).await?;
    let (dev, board) = (site.token("dev").await?, site.token("board").await?);
    let file = "apiVersion: quipu/v1\ntopics:\n  - {name: fees}\n";
    fs::write(site.secured.operator.home().join("fees.yaml"), file)?;
    for (command, code) in [("cluster apply -f fees.yaml --yes", 0), ("pub fees early", 1)] {
        let ended = with_token(site, &dev, command).await?;
        let names_command = ended.stderr.contains("quipu topic approve fees --ticket");
        ensure!(ended.code == Some(code) && names_command, "{command}: {ended:?}");
    }
    ensure!(quipu(site, "topic list").await?.contains("(waiting)"));
    let approved = with_token(site, &board, "topic approve fees --ticket CHG-123").await?.good()?;
    ensure!(approved.stdout.contains("ticket CHG-123   approved by board"), "{approved:?}");
    with_token(site, &dev, "pub fees late").await?.good()?;
    ensure!(read_all(&site.client, "fees").await?.len() == 1);
    ensure!(quipu(site, "topic list").await?.contains("CHG-123"));

    let worker = client(site, "worker", &["subscribe:fees"], &[]).await?;
    worker.admin().create_topic(NewTopic::new("fees.dlq")).await?;
    worker.publish(NewRecord::new("fees.dlq", "a dead letter")).await?;

    let auditor = client(site, "inspector", &["subscribe:__audit"], &[]).await?;
    until("the ticket in the audit log", WAIT, async || {
        let records = read_all(&auditor, "__audit").await?;
        let mut texts =
            records.iter().flat_map(|it| &it.value).map(|it| String::from_utf8_lossy(it));
        ensure!(
            texts.any(|it| ["CHG-123", "approve:fees", "board"]
                .iter()
                .all(|part| it.contains(part)))
        );
        Ok(())
    })
    .await
}

async fn an_operator_cannot_bypass_the_policy(site: &Site) -> Result<()> {
    let user = site.user("ops", DEVELOPER, &[]).await?;
    let policy = |pattern: &str, key: &str, value: &str| v1::SetPolicyRequest {
        config: [(key.to_owned(), value.to_owned())].into(),
        ..requests::policy(pattern)
    };
    let delete = v1::DeletePolicyRequest { pattern: "*".into(), ..<_>::default() };
    denied(user.call(delete).await, "approve:*")?;
    denied(user.call(requests::policy("*")).await, "approve:*")?;
    denied(user.call(policy("fines*", "require-ticket", "false")).await, "approve:fines*")?;
    user.call(requests::policy("fines*")).await?;

    let id = user.call(requests::create("fines")).await?.topic.context("no topic")?.topic_id;
    refused(
        user.call(requests::alter("fines", "require-ticket", "false")).await,
        "INVALID_CONFIG",
    )?;
    refused(user.call(requests::produce(&[&id])).await, "TOPIC_NOT_APPROVED")?;
    let client = client(site, "ops", DEVELOPER, &[]).await?;
    client.admin().set_alias("all-fines", ["fines"]).await?;
    let published = client.publish(NewRecord::new("all-fines", "through an alias")).await;
    let code = published.as_ref().err().and_then(quipu_client::Error::code);
    ensure!(code == Some(ErrorCode::TopicNotApproved), "{published:?}");

    denied(user.call(requests::approve("fines")).await, "approve:fines")?;
    site.set_rules("ops", &["govern"], &[]).await?;
    refused(user.call(requests::approve("fines")).await, "INVALID_APPROVAL")?;
    let admin = site.as_admin(1).await?;
    let forged =
        v1::ApproveTopicRequest { ticket: "CHG-1\nok".into(), ..requests::approve("fines") };
    refused(admin.call(forged).await, "INVALID_APPROVAL")?;
    ensure!(read_all(&site.client, "fines").await?.is_empty());
    admin.call(requests::approve("fines")).await?;
    client.publish(NewRecord::new("all-fines", "the same producer continues")).await?;
    Ok(())
}

async fn a_topic_that_a_kafka_client_creates_waits_too(site: &Site) -> Result<()> {
    site.set_rules("java", DEVELOPER, &[]).await?;
    let mut kafka = kafka::log_in(site, "java", &site.token("java").await?).await?;
    kafka.call(12, metadata_request(["permits"])).await?;
    let admin = site.client.admin();
    until("the topic", WAIT, async || Ok(admin.describe_topic("permits").await?)).await?;
    let request = || produce_request("permits", Some(requests::batch().into()));
    let rejected = produce(&mut kafka, request()).await?;
    let names_command = rejected.error_message.iter().any(|it| it.contains("quipu topic approve"));
    ensure!(rejected.error_code == KafkaError::PolicyViolation && names_command, "{rejected:?}");
    admin.approve_topic("permits", "CHG-2").await?;
    // The Rust client waits until the partition is served.
    ensure!(read_all(&site.client, "permits").await?.is_empty());
    let stored = produce(&mut kafka, request()).await?;
    ensure!(stored.error_code == KafkaError::None && stored.base_offset == 0, "{stored:?}");
    Ok(())
}
