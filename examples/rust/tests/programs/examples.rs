//! The example programs handle every event, although each consumer is killed.

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::{Result, ensure};
use quipu_client::Client;
use quipu_events::AnyEvent;
use quipu_examples::court::RiskScored;
use quipu_examples::health::AppointmentCreated;
use quipu_testkit::{Cluster, read_all, until};

use crate::program::Program;
use crate::{WAIT, events};

/// The numbers of the events of a scenario. All have two digits, so none is a prefix of another.
const NUMBERS: Range<u32> = 10..19;

/// Runs `publisher` once per number: before the consumers are killed, while they are down, and after
/// they were started again. Then waits until each consumer has printed its text for each number,
/// and returns the consumers. The number replaces each `#`.
async fn survive(url: &str, publisher: &str, consumers: &[(&str, &str)]) -> Result<Vec<Program>> {
    let numbered = |text: &str, number: u32| text.replace('#', &number.to_string());
    let publish = async |numbers: Range<u32>| {
        for number in numbers {
            Program::run(url, &numbered(publisher, number), "").await?;
        }
        anyhow::Ok(())
    };
    let started = consumers.iter().map(|(name, _)| Program::start(url, name));
    let mut programs = started.collect::<Result<Vec<_>>>()?;
    publish(NUMBERS.start..13).await?;
    for (program, (_, text)) in programs.iter().zip(consumers) {
        program.prints(&numbered(text, NUMBERS.start)).await?;
    }
    for program in &mut programs {
        program.kill().await?;
    }
    publish(13..16).await?;
    programs.iter_mut().try_for_each(Program::start_again)?;
    publish(16..NUMBERS.end).await?;
    for (program, (_, text)) in programs.iter().zip(consumers) {
        for number in NUMBERS {
            program.prints(&numbered(text, number)).await?;
        }
    }
    Ok(programs)
}

/// Waits until a topic has one event id per number, and returns its events.
async fn replies(client: &Client, topic: &str) -> Result<Vec<AnyEvent>> {
    until(&format!("the replies in {topic}"), WAIT, async || {
        let events = events(client, topic).await?;
        let ids: BTreeSet<_> = events.iter().map(|event| &event.meta().id).collect();
        let keys: BTreeSet<_> = events.iter().map(|event| &event.meta().key).collect();
        ensure!((ids.len(), keys.len()) == (NUMBERS.len(), NUMBERS.len()), "{ids:?} for {keys:?}");
        Ok(events)
    })
    .await
}

/// Waits for a dead letter with the key `key`, and expects no other event in its topic.
async fn dead_letter(client: &Client, topic: &str, key: &str) -> Result<()> {
    until(&format!("a dead letter in {topic}"), WAIT, async || {
        let records = read_all(client, topic).await?;
        let keys: BTreeSet<_> = records.iter().map(|record| record.key.as_deref()).collect();
        ensure!(keys == BTreeSet::from([Some(key.as_bytes())]), "the topic has {records:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn every_filed_case_gets_one_score() -> Result<()> {
    let cluster = Cluster::start().await?;
    let consumers = [("youth_eval", "CASE-#: risk 47")];
    let _running = survive(&cluster.url(), "court_filing CASE-# JUV-9", &consumers).await?;
    for score in replies(&cluster.client().await?, "court.risk.scored").await? {
        assert_eq!(score.decode::<RiskScored>()?.risk, 47);
    }
    Ok(())
}

#[tokio::test]
async fn every_policy_change_refreshes_the_list_or_becomes_a_dead_letter() -> Result<()> {
    let cluster = Cluster::start().await?;
    let consumers = [("policy_ui", "after a change to P-#")];
    let _running = survive(&cluster.url(), "policy_publisher P-# Parking", &consumers).await?;
    // The title is the empty argument after the last space.
    Program::run(&cluster.url(), "policy_publisher P-2 ", "").await?;
    dead_letter(&cluster.client().await?, "policy.updated.dlq", "P-2").await
}

#[tokio::test]
async fn every_fee_is_texted_and_a_new_audit_reads_all_of_them_in_order() -> Result<()> {
    let cluster = Cluster::start().await?;
    let consumers = [("sms_worker", "Permit fee is now $1#."), ("audit_stream", "fee $1#,")];
    survive(&cluster.url(), "update_fee 1#", &consumers).await?;
    let audit = Program::start(&cluster.url(), "audit_stream")?;
    audit.prints(&format!("fee $1{},", NUMBERS.end - 1)).await?;
    let output = audit.output()?;
    let fees: Vec<_> = output.lines().filter_map(|line| line.split(',').next()).collect();
    assert_eq!(fees, Vec::from_iter(NUMBERS.map(|number| format!("fee $1{number}"))));
    Ok(())
}

#[tokio::test]
async fn every_patient_of_a_batch_is_handled_or_becomes_a_dead_letter() -> Result<()> {
    let cluster = Cluster::start().await?;
    let (url, client) = (cluster.url(), cluster.client().await?);
    let valid = (0..250).map(|number| format!("south,B-{number},Alan,1912-06-23\n"));
    let rows = format!("east,B-X,Alan,yesterday\n{}", String::from_iter(valid));
    Program::run(&url, "bulk", &rows).await?;
    let visit = AppointmentCreated { patient_id: "P-10".to_owned() };
    quipu_events::Bus::new(client.clone()).publish(visit).await?;
    let service = Program::start(&url, "prm_service")?;
    for number in 0..250 {
        service.prints(&format!("B-{number} of south: born 1912-06-23")).await?;
    }
    service.prints("P-10 has an appointment").await?;
    dead_letter(&client, "healthtech.dlq.patient", "east").await
}

#[tokio::test]
async fn every_complaint_is_acknowledged_and_assigned_under_its_correlation_id() -> Result<()> {
    let cluster = Cluster::start().await?;
    let consumers = [("orchestrator", "complaint C-#"), ("notify", "Received complaint C-#")];
    let _running = survive(&cluster.url(), "complaint C-# overtime", &consumers).await?;
    let client = cluster.client().await?;
    let complaints = events(&client, "complaints.v1").await?;
    for topic in ["notify.v1", "hr.v1"] {
        for command in replies(&client, topic).await? {
            let meta = command.meta();
            assert_eq!(meta.key.as_deref(), Some(meta.correlation_id.as_bytes()));
            let cause = complaints.iter().find(|it| it.meta().key == meta.key);
            assert_eq!(meta.causation_id, cause.map(|it| it.meta().id.clone()));
        }
    }
    Ok(())
}
