//! What a user that may only read can do to the dead letters of others.

use anyhow::{Context, Result, ensure};
use quipu_client::{NewRecord, NewTopic};
use quipu_proto::v1;
use quipu_testkit::{read_all, until};
use quipu_types::dead_letters::GROUP;
use quipu_worker::{Attempt, Audience, DeadLetter, DeadLetters, Nack, Worker};

use super::commands::{quipu, try_quipu, with_token};
use super::connection::{denied, refused};
use super::consumers::client;
use super::{Site, requests};
use crate::security::secured::WAIT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_neither_controls_dead_letters_nor_reaches_other_topics_with_them() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    cases! {
        site;
        a_reader_creates_only_the_dead_letter_topic_of_a_topic_as_the_cluster_chooses
        a_publisher_cannot_mark_an_ordinary_topic_as_holding_dead_letters
        a_redrive_sends_only_to_sources_that_are_accepted
        a_redrive_sends_nothing_that_it_could_not_settle
        a_consumer_cannot_publish_through_a_redrive
        dead_letters_in_any_order_are_compared_with_their_own_originals
    }
    site.end();
    Ok(())
}

async fn a_reader_creates_only_the_dead_letter_topic_of_a_topic_as_the_cluster_chooses(
    site: &Site,
) -> Result<()> {
    site.topic("orders").await?;
    site.topic("mine").await?;
    let reader = site.user("reader", &["subscribe:*", "alter:mine"], &[]).await?;
    let create = || requests::create("orders.dlq");
    let config = [("retention-time".to_owned(), "1m".to_owned())].into();
    denied(reader.call(v1::CreateTopicRequest { config, ..create() }).await, "create:orders.dlq")?;
    denied(reader.call(requests::create("ghost.dlq")).await, "create:ghost.dlq")?;
    let (name, topics) = ("orders.dlq".into(), vec!["mine".into()]);
    let alias = v1::SetAliasRequest { name, topics, timeout_ms: 0 };
    denied(reader.call(alias).await, "create:orders.dlq")?;
    denied(reader.call(requests::register_schema("a.dlq")).await, "create:schema.a.dlq")?;

    reader.call(v1::CreateTopicRequest { partitions: 50, ..create() }).await?;
    let created = site.client.admin().describe_topic("orders.dlq").await?;
    let is_kept =
        created.config.iter().any(|it| it.key == "retention-time" && it.value == "unlimited");
    ensure!(is_kept && created.partitions.len() == 1, "{created:?}");

    reader.call(requests::create("orders.dlq.dlq")).await?;
    denied(reader.call(requests::create("orders.dlq.dlq.dlq")).await, "create:orders.dlq.dlq.dlq")?;
    site.client.admin().delete_topic("orders").await?;
    refused(reader.call(create()).await, "TOPIC_EXISTS")?;
    Ok(())
}

async fn a_publisher_cannot_mark_an_ordinary_topic_as_holding_dead_letters(
    site: &Site,
) -> Result<()> {
    let (plain, named) = (site.topic("lab.tests").await?, site.topic("lab.dlq.tests").await?);
    let lab = site.user("lab", &["create:lab.*", "publish:lab.*"], &[]).await?;
    denied(lab.call(requests::commit(GROUP, &plain, 0)).await, "join:quipu.dlq")?;
    lab.call(requests::commit(GROUP, &named, 0)).await?;
    ensure!(quipu(site, "dlq list -o raw").await? == "lab.dlq.tests\n");
    site.set_rules("lab", &["publish:lab.*", "join:quipu.dlq"], &[]).await?;
    lab.call(requests::commit(GROUP, &plain, 0)).await?;
    Ok(())
}

/// Creates a topic with one dead letter for each of these sources.
async fn store(site: &Site, topic: &str, sources: &[&str]) -> Result<()> {
    site.client.admin().create_topic(NewTopic::new(topic)).await?;
    for source in sources {
        let letter =
            NewRecord::new(topic, "refund").header("quipu-dlq-topic", (*source).to_owned());
        site.client.publish(letter).await?;
    }
    Ok(())
}

async fn a_redrive_sends_only_to_sources_that_are_accepted(site: &Site) -> Result<()> {
    site.topic("north.fees").await?;
    site.topic("south.fees").await?;
    for topic in ["north.ghost.dlq", "north.dlq.fees"] {
        store(site, topic, &["south.fees", "north.fees"]).await?;
        let ended = try_quipu(site, &format!("dlq redrive {topic}")).await?;
        ensure!(ended.code != Some(0) && ended.stderr.contains("--source"), "{ended:?}");
        // The forged dead letter does not block the other one.
        let ended = try_quipu(site, &format!("dlq redrive {topic} --source north.fees")).await?;
        ensure!(ended.stdout == "redriven 1 dead letter to north.fees\n", "{ended:?}");
        ensure!(ended.code != Some(0) && ended.stderr.contains("south.fees"), "{ended:?}");
    }
    ensure!(read_all(&site.client, "south.fees").await?.len() == 1);

    // A dead letter that has only the location of its event must not copy that of another tenant.
    store(site, "north.fees.dlq", &[]).await?;
    let secret = read_all(&site.client, "south.fees").await?.remove(0);
    let location = NewRecord::new("north.fees.dlq", "")
        .header("quipu-dlq-topic", "south.fees")
        .header("quipu-dlq-partition", "0")
        .header("quipu-dlq-offset", "0")
        .header("quipu-dlq-timestamp", secret.timestamp.get().to_string())
        .header("quipu-dlq-too-large", super::EVENT.len().to_string());
    site.client.publish(location).await?;
    let ended = try_quipu(site, "dlq redrive north.fees.dlq --to-topic north.fees").await?;
    ensure!(ended.code != Some(0) && ended.stderr.contains("--source"), "{ended:?}");
    ensure!(read_all(&site.client, "north.fees").await?.len() == 3);
    Ok(())
}

async fn a_redrive_sends_nothing_that_it_could_not_settle(site: &Site) -> Result<()> {
    site.topic("bills").await?;
    store(site, "bills.dlq", &["bills"]).await?;
    site.set_rules("support", &["subscribe:bills.dlq", "publish:bills"], &[]).await?;
    let token = site.token("support").await?;
    let ended = with_token(site, &token, "dlq redrive bills.dlq --source bills").await?;
    ensure!(ended.code == Some(4) && ended.stderr.contains("join:quipu.dlq"), "{ended:?}");
    ensure!(read_all(&site.client, "bills").await?.len() == 1);
    let rules = "--allow subscribe:bills.dlq --allow publish:bills --allow join:quipu.dlq";
    quipu(site, &format!("role set support {rules}")).await?;
    with_token(site, &token, "dlq redrive bills.dlq --source bills").await?.good()?;
    ensure!(read_all(&site.client, "bills").await?.len() == 2);
    Ok(())
}

async fn a_consumer_cannot_publish_through_a_redrive(site: &Site) -> Result<()> {
    site.topic("refunds").await?;
    let desk = client(site, "desk", &["subscribe:refunds"], &[]).await?;
    let reject = |_: Attempt| async { Err(Nack::dead_letter("the bank is closed")) };
    let first = || async { read_all(&site.client, "refunds.dlq").await?.pop().context("none yet") };
    let stop = async { drop(until("the dead letter", WAIT, first).await) };
    Box::pin(Worker::new(desk.subscribe(["refunds"]).group("desk")).run_until(reject, stop))
        .await?;
    let genuine = first().await?;
    let copy =
        NewRecord { headers: genuine.headers, ..NewRecord::new("refunds.dlq", super::EVENT) };
    let with = |key: &str, value: &'static str| {
        let mut forged = copy.clone();
        forged.headers.retain(|header| header.key() != key);
        forged.header(key.to_owned(), value)
    };
    for forged in [
        NewRecord { value: Some("9999".into()), ..copy.clone() },
        with("approved-by", "judge"),
        with("quipu-dlq-offset", "7"),
        with("quipu-dlq-partition", "7"),
        with("quipu-dlq-offset", "unknown"),
    ] {
        desk.publish(forged).await?;
    }
    let ended = try_quipu(site, "dlq redrive refunds.dlq --for-all").await?;
    ensure!(ended.stdout == "redriven 1 dead letter to refunds\n", "{ended:?}");
    ensure!(
        ended.code != Some(0) && ended.stderr.contains("5 dead letters stay open"),
        "{ended:?}"
    );
    ensure!(read_all(&site.client, "refunds").await?.len() == 2);
    Ok(())
}

async fn dead_letters_in_any_order_are_compared_with_their_own_originals(
    site: &Site,
) -> Result<()> {
    site.topic("mails").await?;
    for value in ["a", "b", "c"] {
        site.client.publish(NewRecord::new("mails", value)).await?;
    }
    let events = read_all(&site.client, "mails").await?;

    // The event that a dead letter contains, and the offset that it names.
    let cases = [(3, 3), (0, 9), (0, 0), (2, 3), (3, 3), (1, 1)];
    let letters = cases.map(|(index, offset): (usize, u64)| {
        let mut letter = DeadLetter::read(events[index].clone());
        letter.record.topic = "mails.dlq".into();
        letter.topic = Some("mails".into());
        letter.partition = Some(0);
        letter.offset = Some(offset);
        letter.timestamp = Some(letter.record.timestamp);
        letter
    });
    let mut readers = DeadLetters::new(&site.client).readers(Audience::AllGroups);
    let reasons = readers.why_each_unread(&letters).await?;
    let accepted: Vec<_> = reasons.iter().map(Option::is_none).collect();
    ensure!(accepted == [true, false, true, false, true, true], "{reasons:?}");
    Ok(())
}
