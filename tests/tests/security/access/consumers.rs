//! Quipu's client and worker under rules and tokens that change.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::{Client, Consumer, Error, NewRecord, Security, TokenSource};
use quipu_testkit::{read_all, until};
use quipu_worker::{Attempt, DeadLetters, Nack, Worker};
use tokio::time::timeout;

use super::{EVENT, Site};
use crate::security::secured::WAIT;

/// Creates a user with these rules, and a client with a token of that user.
pub(crate) async fn client(
    site: &Site,
    name: &str,
    allow: &[&str],
    deny: &[&str],
) -> Result<Client> {
    site.set_rules(name, allow, deny).await?;
    Box::pin(site.secured.client(site.secured.token(&site.token(name).await?))).await
}

/// Reads and acknowledges events up to the one with this topic and value. Returns their topics.
async fn read_until(consumer: &mut Consumer, topic: &str, value: &str) -> Result<BTreeSet<String>> {
    let mut topics = BTreeSet::new();
    let reading = async {
        loop {
            let event = consumer.next().await.context("the consumer has ended")??;
            event.ack().await?;
            topics.insert(event.topic.to_string());
            if *event.topic == *topic && event.value.as_deref() == Some(value.as_bytes()) {
                return anyhow::Ok(());
            }
        }
    };
    let read = timeout(WAIT, Box::pin(reading)).await.map_err(anyhow::Error::from);
    read.and_then(|read| read).with_context(|| format!("read {value:?} of {topic}"))?;
    Ok(topics)
}

/// Checks that a consumer reports a final denial instead of an event.
async fn is_stopped(consumer: &mut Consumer) -> Result<()> {
    match timeout(WAIT, consumer.next()).await.context("the consumer reports nothing")? {
        Some(Err(error)) if error.is_denied() => Ok(()),
        Some(Err(error)) => bail!("the consumer failed with {error:?}"),
        Some(Ok(event)) => bail!("the consumer got {:?}", event.value),
        None => bail!("the consumer ended without an error"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_follow_changes_of_rules_and_tokens() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    cases! {
        site;
        a_consumer_stops_when_it_loses_its_rule
        a_token_is_replaced_without_an_error
        a_worker_needs_only_subscribe
        an_alias_needs_the_rules_of_its_topics
    }
    site.end();
    Ok(())
}

async fn an_alias_needs_the_rules_of_its_topics(site: &Site) -> Result<()> {
    let admin = site.client.admin();
    site.topic("passes.v1").await?;
    site.topic("passes.v2").await?;
    admin.set_alias("passes", ["passes.v1"]).await?;
    let outsider = client(site, "outsider", &[], &[]).await?;
    ensure!(outsider.admin().describe_names().await?.aliases.is_empty());
    let rules = ["publish:passes", "subscribe:passes", "describe:passes.v1"];
    let by_name = client(site, "by-name", &rules, &[]).await?;
    for denied in [outsider, by_name] {
        let published = denied.publish(NewRecord::new("passes", "x")).await;
        ensure!(published.as_ref().is_err_and(Error::is_denied), "{published:?}");
        let joined = denied.subscribe(["passes"]).group("by-name").join().await.map(drop);
        ensure!(joined.as_ref().is_err_and(Error::is_denied), "{joined:?}");
    }
    let pass = client(site, "pass", &["publish:passes.v1", "subscribe:passes.v1"], &[]).await?;
    pass.publish(NewRecord::new("passes", "allowed")).await?;
    let mut consumer = pass.subscribe(["passes"]).group("pass").join().await?;
    read_until(&mut consumer, "passes.v1", "allowed").await?;
    admin.set_alias("passes", ["passes.v1", "passes.v2"]).await?;
    is_stopped(&mut consumer).await
}

async fn a_consumer_stops_when_it_loses_its_rule(site: &Site) -> Result<()> {
    site.topic("fees").await?;
    let sms = client(site, "sms", &["subscribe:fees"], &[]).await?;
    let mut consumer = sms.subscribe(["fees"]).group("sms").join().await?;
    read_until(&mut consumer, "fees", EVENT).await?;
    site.set_rules("sms", &["subscribe:f*"], &["subscribe:fines"]).await?;
    site.publish("fees", "still allowed").await?;
    read_until(&mut consumer, "fees", "still allowed").await?;

    site.set_rules("sms", &["subscribe:f*"], &["subscribe:fees"]).await?;
    site.publish("fees", "held back").await?;
    is_stopped(&mut consumer).await?;
    let committed = site.client.admin().fetch_offsets("sms").await?;
    ensure!(committed.values().map(|it| it.offset).eq([2]), "{committed:?}");
    drop(consumer);

    // The denied member could not leave, and would keep its partition until its session times out.
    site.client.admin().fence_and_reset_offsets("sms", [("fees", 0, 2)]).await?;
    site.set_rules("sms", &["subscribe:fees"], &[]).await?;
    let mut consumer = sms.subscribe(["fees"]).group("sms").join().await?;
    read_until(&mut consumer, "fees", "held back").await?;
    Ok(())
}

async fn a_token_is_replaced_without_an_error(site: &Site) -> Result<()> {
    site.topic("tolls").await?;
    site.set_rules("booth", &["publish:tolls", "subscribe:tolls"], &[]).await?;
    let (file, next) = (site.secured.path("token"), site.secured.path("token.new"));
    let mut current = site.token("booth").await?;
    fs::write(&file, &current)?;
    let token = Some(TokenSource::File(file.clone()));
    let booth = site.secured.client(Security { token, ..site.secured.anonymous() }).await?;
    let mut consumer = booth.subscribe(["tolls"]).group("booth").join().await?;
    for round in ["1", "2", "3"] {
        booth.publish(NewRecord::new("tolls", round)).await?;
        read_until(&mut consumer, "tolls", round).await?;
        let old = std::mem::replace(&mut current, site.token("booth").await?);
        fs::write(&next, &current)?;
        fs::rename(&next, &file)?;
        site.revoke(&old).await?;
    }
    booth.publish(NewRecord::new("tolls", "last")).await?;
    read_until(&mut consumer, "tolls", "last").await?;
    ensure!(read_all(&site.client, "tolls").await?.len() == 5, "an event is missing or repeated");

    // Without a replacement, the application is told.
    site.revoke(&current).await?;
    is_stopped(&mut consumer).await?;
    let published = booth.publish(NewRecord::new("tolls", "too late")).await;
    ensure!(published.as_ref().is_err_and(Error::is_denied), "{published:?}");
    Ok(())
}

async fn a_worker_needs_only_subscribe(site: &Site) -> Result<()> {
    let reject = |_: Attempt| async { Err(Nack::dead_letter("there is no such patient")) };
    let (admin, letters) = (site.client.admin(), DeadLetters::new(&site.client));
    site.topic("visits").await?;
    let desk = client(site, "desk", &["subscribe:visits"], &[]).await?;
    let mut done = Ok(());
    let is_done = || async {
        let committed = admin.fetch_offsets("desk").await?;
        ensure!(committed.values().map(|it| it.offset).eq([1]), "{committed:?}");
        Ok(())
    };
    let stop = async { done = until("the dead letter", WAIT, is_done).await };
    Box::pin(Worker::new(desk.subscribe(["visits"]).group("desk")).run_until(reject, stop)).await?;
    done?;
    let open: Vec<_> = letters.topics().await?.into_iter().map(|it| (it.topic, it.open)).collect();
    ensure!(open == [("visits.dlq".to_owned(), 1)], "{open:?}");
    let read = read_all(&desk, "visits.dlq").await.err().context("it may read dead letters")?;
    ensure!(read.downcast_ref().is_some_and(Error::is_denied), "{read:#}");

    // Another name needs a rule. Without one the worker stops, and the event is not skipped.
    let ward = client(site, "ward", &["subscribe:visits"], &[]).await?;
    let worker = Worker::new(ward.subscribe(["visits"]).group("ward")).dead_letters("rejected");
    let ended = Box::pin(worker.run_until(reject, tokio::time::sleep(WAIT))).await;
    ensure!(ended.as_ref().is_err_and(Error::is_denied), "{ended:?}");
    let committed = admin.fetch_offsets("ward").await?;
    ensure!(committed.values().all(|it| it.offset == 0), "{committed:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pattern_matches_the_topics_that_are_allowed_now() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    for topic in ["court.open", "court.sealed", "fees"] {
        site.topic(topic).await?;
    }
    let sealed = ["subscribe:court.sealed"];
    let press = client(&site, "press", &["subscribe:court.*"], &sealed).await?;
    let mut consumer = press.subscribe_glob("*").group("press").join().await?;
    let assigned = |consumer: &Consumer| -> BTreeSet<String> {
        consumer.assignment().iter().map(|it| it.topic.to_string()).collect()
    };
    let mut read = read_until(&mut consumer, "court.open", EVENT).await?;
    ensure!(assigned(&consumer).iter().eq(["court.open"]), "{:?}", assigned(&consumer));

    site.set_rules("press", &["subscribe:court.*", "subscribe:fees"], &sealed).await?;
    read.extend(read_until(&mut consumer, "fees", EVENT).await?);
    site.topic("court.new").await?;
    read.extend(read_until(&mut consumer, "court.new", EVENT).await?);
    ensure!(read.iter().eq(["court.new", "court.open", "fees"]), "{read:?}");

    // The consumer loses one topic and continues with the others. It reports the denial once if its
    // fetch is answered before its next heartbeat.
    site.set_rules("press", &["subscribe:court.*"], &sealed).await?;
    site.publish("fees", "held back").await?;
    site.topic("court.last").await?;
    match timeout(WAIT, consumer.next()).await?.context("the consumer has ended")? {
        Ok(event) => ensure!(*event.topic == *"court.last", "it read {}", event.topic),
        Err(error) => {
            ensure!(
                error.is_denied() && error.to_string().contains("subscribe:(a hidden topic)"),
                "{error}"
            );
            let read = read_until(&mut consumer, "court.last", EVENT).await?;
            ensure!(read.iter().eq(["court.last"]), "{read:?}");
        }
    }
    let is_released = || async {
        let topics = assigned(&consumer);
        ensure!(topics.iter().eq(["court.last", "court.new", "court.open"]), "{topics:?}");
        Ok(())
    };
    until("the consumer to release the topic", WAIT, is_released).await?;
    site.end();
    Ok(())
}
