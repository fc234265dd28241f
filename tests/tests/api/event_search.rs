//! `quipu trace` and `quipu find` show the events that were stored, and report what they could not
//! search.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{
    AccessChange, Client, ErrorCode, NewRecord, NewToken, NewTopic, Role, SearchKey, TimestampMs,
    TopicPartition, User,
};
use quipu_events::{AnyEvent, Bus, Event, Nack, Service};
use quipu_testkit::{Cluster, SharedCluster, until};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cli::operator::Operator;
use crate::security::secured::Secured;

const WAIT: Duration = Duration::from_secs(120);

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "cases")]
struct CaseFiled {}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "risks")]
struct RiskScored {}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "notices")]
struct NoticeDue {}

/// One line per event: its depth, service, type and topic, and its state in each group.
fn lines(report: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    let line = |event: &Value| {
        let mut words = vec![event["depth"].to_string()];
        words.extend(["source", "type", "topic"].map(|field| text(&event[field])));
        let groups = event["groups"].as_array().into_iter().flatten();
        words.extend(groups.map(|it| format!("{}={}", text(&it["group"]), text(&it["state"]))));
        words.join(" ")
    };
    report["events"].as_array().into_iter().flatten().map(line).collect()
}

fn correlated(topic: &str, id: &str) -> NewRecord {
    NewRecord::new(topic, "{}").header("ce_id", id.to_owned()).header("ce_correlationid", "C-1")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trace_equals_the_known_tree() -> Result<()> {
    async fn score(_: CaseFiled) -> Result<RiskScored, Nack> {
        Ok(RiskScored {})
    }
    async fn notify(_: RiskScored) -> Result<NoticeDue, Nack> {
        Ok(NoticeDue {})
    }
    async fn reject(_: NoticeDue) -> Result<(), Nack> {
        Err(Nack::dead_letter("no phone number"))
    }
    let cluster = Cluster::start().await?;
    let (operator, admin) = (Operator::of(&cluster)?, cluster.client().await?.admin());
    for topic in ["cases", "risks", "notices"] {
        admin.create_topic(NewTopic::new(topic).partitions(3)).await?;
    }
    admin.commit_offsets("archive", [("cases", 0, 0)]).await?;
    let bus = async |service: &str| {
        let connected = Client::builder(&cluster.url()).service(service).connect().await;
        connected.map(Bus::new)
    };
    let services = [
        Service::new(&bus("eval").await?).group("eval").on(score).start(),
        Service::new(&bus("clerk").await?).group("clerk").on(notify).start(),
        Service::new(&bus("sms").await?).group("sms").on(reject).start(),
    ];
    let filing = bus("filing").await?;
    let first = filing.publish(CaseFiled {}).correlation_id("C-991").await?.id;
    filing.publish(CaseFiled {}).correlation_id("C-992").await?;

    let known = [
        "0 filing CaseFiled cases archive=waiting eval=handled",
        "1 eval RiskScored risks clerk=handled",
        "2 clerk NoticeDue notices sms=dead-letter",
    ];
    let report = until("the known tree", WAIT, async || {
        let mut report = operator.run(&["trace", "C-991", "-o", "json"]).await?.good()?.json()?;
        // Delivery is at least once, so a reply is repeated if its service loses a partition.
        let events = report["events"].as_array_mut().context("no events")?;
        events.retain(|event| event["remark"] != "repeated");
        ensure!(lines(&report) == known, "{report:#}");
        Ok(report)
    });
    let report = report.await?;
    let events = &report["events"];
    assert_eq!(events[0]["id"], first.as_str());
    assert_eq!(events[2]["causation_id"], events[1]["id"]);
    let letter = &events[2]["groups"][0]["dead_letter"];
    assert_eq!((&letter["topic"], &letter["is_settled"]), (&json!("notices.dlq"), &json!(false)));
    assert!(letter["error"].to_string().contains("no phone number"), "{letter}");

    let table = operator.run(&["trace", "C-991", "--topic", "notices"]).await?.good()?.stdout;
    for part in ["NoticeDue", "sms: dead letter notices.dlq/0@", "not found"] {
        assert!(table.contains(part) && !table.contains("CaseFiled"), "{part}: {table}");
    }
    let found = operator.run(&["find", "--id", first.as_str()]).await?.good()?.stdout;
    assert!(found.contains("C-991") && !found.contains("RiskScored"), "{found}");
    let cut = operator.run(&["trace", "C-991", "--count", "2", "-o", "json"]).await?;
    assert_eq!((cut.code, &cut.json()?["stopped"]), (Some(0), &json!("limit")));
    assert_eq!(operator.run(&["trace", "C-993"]).await?.code, Some(3));
    for service in services {
        service.stop().await?;
    }
    cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_search_reads_almost_nothing() -> Result<()> {
    const RECORDS: u64 = 20_000;
    let cluster = SharedCluster::join().await?;
    let (client, topic) = (cluster.client().await?, cluster.topic());
    client.admin().create_topic(NewTopic::new(topic)).await?;
    let (producer, mut deliveries) = (client.producer().build()?, Vec::new());
    for n in 0..RECORDS {
        deliveries.push(producer.enqueue(correlated(topic, &format!("E-{n}"))).await?);
    }
    futures::future::try_join_all(deliveries).await?;
    let search = async |id: &str| {
        let key = SearchKey::EventId(id.to_owned());
        let mut search = client.admin().search(TopicPartition::new(topic, 0), key, None);
        let (mut offsets, mut read) = (Vec::new(), 0);
        while let Some(page) = Box::pin(search.next_page()).await? {
            offsets.extend(page.events.iter().map(|event| event.record.offset));
            read += page.records_read;
        }
        Ok::<_, quipu_client::Error>((offsets, read))
    };
    // Only the leader has the index, and the leader may change.
    let searched = until("a search that uses the index", WAIT, async || {
        let (first, _) = search("E-17").await?;
        let (second, read) = search("E-12345").await?;
        ensure!(read > 0 && read < RECORDS / 4, "{read} records were read");
        Ok((first, second))
    });
    assert_eq!(searched.await?, (vec![17], vec![12_345]));

    let error = search(&"x".repeat(1 << 20)).await.expect_err("an id of 1 MiB");
    assert_eq!(error.code(), Some(ErrorCode::RequestTooLarge), "{error}");
    assert!(error.to_string().contains("1048576 is above the limit of 512"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_finds_an_event_by_the_ids_that_a_service_reads() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let (client, topic) = (cluster.client().await?, cluster.topic());
    client.admin().create_topic(NewTopic::new(topic)).await?;
    let event = |id: &str| {
        json!({"specversion": "1.0", "type": "Fee", "id": id, "causationid": "E-0"}).to_string()
    };
    let records = [
        NewRecord::new(topic, event("E-1")).header("content-type", "application/cloudevents+json"),
        correlated(topic, "E-2").header("ce_type", "Fee"),
        NewRecord::new(topic, [&[0, 0, 0, 0, 42], event("E-3").as_bytes()].concat()),
        NewRecord::new(topic, r#"{"type":"Fee","id":"not an event id"}"#),
        NewRecord::new(topic, "{}"),
    ];
    let (count, old) = (records.len(), TimestampMs::new(1_000));
    for record in records {
        client.publish(record).await?;
    }
    let mut reader = client.replay(topic).open().await?;
    for _ in 0..count {
        let record = reader.next().await.context("a record is missing")??;
        let meta = AnyEvent::read(&record, Some("Fee"))?.meta().clone();
        let id = SearchKey::EventId(meta.id.to_string());
        for key in [id, SearchKey::CorrelationId(meta.correlation_id.clone())] {
            let mut search = client.admin().search(TopicPartition::new(topic, 0), key, Some(old));
            let events = Box::pin(search.next_page()).await?.context("no page")?.events;
            let offsets: Vec<_> = events.iter().map(|event| event.record.offset).collect();
            assert_eq!(offsets, [record.offset], "{meta:?}");
            assert_eq!(events[0].causation_id, meta.causation_id.as_ref().map(ToString::to_string));
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trace_has_only_the_recent_events_that_the_caller_may_read() -> Result<()> {
    let secured = Box::pin(Secured::start(1, &[])).await?;
    let client = Box::pin(secured.admin_client()).await?;
    let admin = client.admin();
    for topic in ["open", "closed", "hidden"] {
        admin.create_topic(NewTopic::new(topic).set("retention-time", "unlimited")).await?;
        client.publish(correlated(topic, "old").timestamp(TimestampMs::new(1_000))).await?;
        let hostile = correlated(topic, topic).header("ce_type", format!("{topic}\u{1b}[2J"));
        client.publish(hostile).await?;
    }
    let (name, allow) = ("ana".to_owned(), vec!["subscribe:open".into(), "describe:closed".into()]);
    let role = Role { name: name.clone(), allow, deny: Vec::new(), is_built_in: false };
    let user = User { name: name.clone(), roles: vec![name.clone()], is_disabled: false };
    admin.change_access(vec![AccessChange::SetRole(role), AccessChange::SetUser(user)]).await?;
    let token = admin.create_token(NewToken { user: Some(name), ..NewToken::default() }).await?.1;
    let trace = async |flags: &[&str]| {
        let args = [&["trace", "C-1"], flags].concat();
        secured.run(&args, &[("QUIPU_TOKEN", token.expose())]).await
    };

    let shown = trace(&[]).await?.good()?;
    let all = format!("{}{}", shown.stdout, shown.stderr);
    assert!(all.contains(r"open\u001b[2J") && all.contains("1 topic(s) left out"), "{all}");
    for absent in ["\u{1b}", "closed", "hidden", "open/0@0"] {
        assert!(!all.contains(absent), "{absent}: {all}");
    }
    let older = trace(&["--since", "all", "-o", "raw"]).await?.good()?;
    assert_eq!(older.stdout, "open/0@0\nopen/0@1\n");
    for topic in ["closed", "hidden"] {
        assert_eq!(trace(&["--topic", topic]).await?.code, Some(4), "{topic}");
    }
    secured.cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for an election, and for the timeout of a partition"]
async fn a_partition_without_a_leader_is_reported_and_the_others_are_searched() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let (operator, client) = (Operator::of(&cluster)?, cluster.client().await?);
    let topic = NewTopic::new("fees").partitions(6).replication(1);
    let partitions = client.admin().create_topic(topic).await?.partitions;
    for index in 0..6 {
        client.publish(correlated("fees", &format!("E-{index}")).partition(index)).await?;
    }
    let node = partitions[0].replicas[0];
    let lost = partitions.iter().filter(|partition| partition.replicas == [node]).count();
    assert!(lost < 6, "{partitions:?}");
    cluster.node(node).kill()?;
    let reported = until("a report of the lost partitions", WAIT, async || {
        let ended = operator.run(&["trace", "C-1", "--timeout", "3s", "-o", "json"]).await?;
        let report = ended.json()?;
        ensure!(lines(&report).len() == 6 - lost, "{ended:?}");
        Ok((ended, report))
    });
    let (ended, report) = reported.await?;
    assert_eq!((ended.code, &report["is_complete"]), (Some(5), &json!(false)));
    assert!(ended.stderr.contains("not read: partition fees/0"), "{ended:?}");
    cluster.end();
    Ok(())
}
