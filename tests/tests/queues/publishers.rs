//! Every way to publish obeys the same checks of delays, and retention waits for their records.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::queue::{DUE_HEADER, Locked, NewQueue};
use quipu_client::stream::Expected;
use quipu_client::{Client, Codec, NewRecord, NewTopic, Start};
use quipu_events::Bus;
use quipu_kafka_wire::KafkaError;
use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, ClusterOptions, KafkaConnection, metrics, read_all, until};
use quipu_types::queue::TICKET_HEADER;
use quipu_types::record::{BatchBuilder, Record};
use quipu_workflow::rules::{Orchestrator, Rules};
use serde_json::{Value, json};
use tokio::process::Child;

use super::outbox::postgres::{self, Postgres};
use crate::cli::operator::Operator;
use crate::http::curl::Curl;
use crate::kafka::requests::{produce, produce_request};

const WAIT: Duration = Duration::from_secs(90);
const QUEUE: &str = "mail";
const OPENAPI: &str = include_str!("../../../crates/apps/gateway/openapi.yaml");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Rust,
    RustAppend,
    RustDeferral,
    Kafka,
    KafkaCompressed,
    HttpEvent,
    HttpRecords,
    HttpAppend,
    HttpDeferral,
    Outbox,
    Import,
    Rule,
}

/// Each way, with its route if it uses HTTP.
const WAYS: [(Way, Option<&str>); 12] = [
    (Way::Rust, None),
    (Way::RustAppend, None),
    (Way::RustDeferral, None),
    (Way::Kafka, None),
    (Way::KafkaCompressed, None),
    (Way::HttpEvent, Some("/v1/topics/{topic}/events")),
    (Way::HttpRecords, Some("/v1/topics/{topic}/records")),
    (Way::HttpAppend, Some("/v1/topics/{topic}/streams/{stream}")),
    (Way::HttpDeferral, Some("/v1/topics/{topic}/queues/{queue}/settle")),
    (Way::Outbox, None),
    (Way::Import, None),
    (Way::Rule, None),
];

/// The other routes with a body. Their callers choose no due time, and no header of a record.
const OTHER_ROUTES: [&str; 12] = [
    "/v1/groups/{group}/receive",
    "/v1/groups/{group}/acks",
    "/v1/topics/{topic}/queues/{queue}",
    "/v1/topics/{topic}/queues/{queue}/wait",
    "/v1/topics/{topic}/queues/{queue}/receive",
    "/v1/flows/{flow}",
    "/v1/flows/{flow}/instances",
    "/v1/flows/{flow}/bulk/{verb}",
    "/v1/flows/{flow}/instances/{key}/{verb}",
    "/v1/flows/{flow}/wait",
    "/v1/flows/{flow}/tasks",
    "/v1/flows/{flow}/results",
];

#[derive(Clone, Copy, Debug)]
enum Delay {
    Minutes(u32),
    Header(&'static str, &'static str),
}

/// Each invalid delay, with a part of its error.
const INVALID: [(Delay, &str); 5] = [
    (Delay::Minutes(24 * 60), "is too long"),
    (Delay::Header(DUE_HEADER, "tomorrow"), "must be the milliseconds"),
    (Delay::Header(DUE_HEADER, "1900000000"), "is in seconds"),
    (Delay::Header(DUE_HEADER, "3600000"), "is a duration"),
    (Delay::Header(TICKET_HEADER, "guess"), "must be a SHA-256"),
];

impl Way {
    fn topic(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    fn takes_headers(self) -> bool {
        !matches!(self, Self::RustDeferral | Self::HttpDeferral | Self::HttpEvent | Self::Rule)
    }
}

/// One node with all its ports, a relay, and a topic with a queue for each way.
struct Site {
    _relay: Child,
    cluster: Cluster,
    client: Client,
    kafka: SocketAddr,
    operator: Operator,
    postgres: Postgres,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_way_to_publish_obeys_the_same_checks() -> Result<()> {
    let listed = WAYS.into_iter().filter_map(|(_, route)| route).chain(OTHER_ROUTES);
    assert_eq!(routes_with_a_body(), BTreeSet::from_iter(listed), "every route needs a row");
    if quipu_testkit::skips_without("curl") || postgres::skips_without_server() {
        return Ok(());
    }

    let site = Box::pin(Site::start()).await?;
    for (way, _) in WAYS {
        for (delay, expected) in INVALID {
            if matches!(delay, Delay::Header(..)) && !way.takes_headers() {
                continue;
            }
            match Box::pin(site.publish(way, delay)).await {
                // A rule cannot delay, and does not pass on the delay of its trigger.
                Ok(()) => ensure!(way == Way::Rule, "{way:?} accepts {delay:?}"),
                Err(error) => ensure!(
                    format!("{error:#}").contains(expected),
                    "{way:?}, {delay:?}: {error:#}"
                ),
            }
        }

        for record in read_all(&site.client, &way.topic()).await? {
            ensure!(record.header(DUE_HEADER).is_none(), "{way:?} has stored a due time");
            ensure!(record.header(TICKET_HEADER).is_none(), "{way:?} has stored a ticket");
        }
        if way != Way::Rule {
            Box::pin(site.publish(way, Delay::Minutes(5))).await.context(way.topic())?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for delays of three minutes"]
async fn delays_outlast_the_retention_time_and_a_forgotten_queue_stops_holding() -> Result<()> {
    if quipu_testkit::skips_without("curl") || postgres::skips_without_server() {
        return Ok(());
    }
    let site = Box::pin(Site::start()).await?;
    site.create(NewTopic::new("forgotten").set("retention-waits", "1m")).await?;
    site.client.publish(NewRecord::new("forgotten", "{}")).await?;

    let ways = WAYS.map(|(way, _)| way).into_iter().filter(|way| *way != Way::Rule);
    let first_due_ms = site.client.now().get() + 180_000;
    for way in ways.clone() {
        Box::pin(site.publish(way, Delay::Minutes(3))).await.context(way.topic())?;
    }

    site.exports("quipu_retention_urgent_holds", 1.0).await?;
    site.is_emptied("forgotten").await?;
    site.exports("quipu_retention_urgent_holds", 0.0).await?;

    let arrivals = ways.map(async |way| {
        let locked = Box::pin(site.receive(&way.topic())).await.context(way.topic())?;
        ensure!(site.client.now().get() >= first_due_ms, "{way:?} is early");
        site.client.queues().settle_one(locked.receipt.ack()).await?;
        site.is_emptied(&way.topic()).await
    });
    futures::future::try_join_all(arrivals).await?;
    // Only the record of the forgotten queue is lost.
    site.exports("quipu_queue_lost_total", 1.0).await
}

fn routes_with_a_body() -> BTreeSet<&'static str> {
    let mut routes = BTreeSet::new();
    let mut path = "";
    for line in OPENAPI.lines() {
        if line.starts_with("  /") {
            path = line.trim().trim_end_matches(':');
        } else if matches!(line, "    post:" | "    put:" | "    patch:") {
            routes.insert(path);
        }
    }
    routes
}

impl Site {
    async fn start() -> Result<Self> {
        let kafka = free_ports(1)?[0];
        let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..<_>::default() })?;
        cluster.node(1).set_flag(&format!("listeners.kafka={kafka}"));
        cluster.node(1).set_flag("storage.retention-interval=1s");
        cluster.open_http()?;
        cluster.start_all()?;
        let postgres = Postgres::start().await?;
        cluster.wait_healthy().await?;

        let operator = Operator::of(&cluster)?;
        postgres.execute(&operator.run(&["outbox", "schema"]).await?.good()?.stdout).await?;
        let relay = operator.command(&["outbox", "run", "--postgres", &postgres.url])?.spawn()?;

        let client = cluster.client().await?;
        let site = Self { _relay: relay, cluster, client, kafka, operator, postgres };
        for (way, _) in WAYS {
            let name = way.topic();
            let is_store = matches!(way, Way::RustAppend | Way::HttpAppend | Way::Rule);
            let topic = if is_store { NewTopic::store(&name) } else { NewTopic::new(&name) };
            site.create(topic.set("delay-max", "5m")).await?;
        }
        Ok(site)
    }

    async fn create(&self, topic: NewTopic) -> Result<()> {
        let queue = NewQueue::new(&topic.name, QUEUE).set("lock", "1h");
        self.client.admin().create_topic(topic.partitions(1).set("retention-time", "1m")).await?;
        self.client.queues().declare(queue).await?;
        Ok(())
    }

    /// Publishes one record to the topic of `way`.
    async fn publish(&self, way: Way, delay: Delay) -> Result<()> {
        let (name, value, minutes) = match delay {
            Delay::Minutes(minutes) => {
                let due_ms = self.client.now().get() + i64::from(minutes) * 60_000;
                (DUE_HEADER, due_ms.to_string(), minutes)
            }
            Delay::Header(name, value) => (name, value.to_owned(), 0),
        };
        let topic = way.topic();
        let plain = NewRecord::new(topic.as_str(), "{}");
        let record = plain.clone().header(name, value.clone());
        let document = json!({"value": {}, "headers": [[name, value]]});

        match way {
            Way::Rust => drop(self.client.publish(record).await?),
            Way::RustAppend => {
                self.client.streams().append(&topic, "s", Expected::Any, vec![record]).await?;
            }
            Way::RustDeferral => {
                self.client.publish(plain).await?;
                let pause = minutes * Duration::from_secs(60);
                let deferral = self.receive(&topic).await?.receipt.defer(pause);
                self.client.queues().settle_one(deferral).await?;
            }
            Way::Kafka => self.produce(record, Codec::None).await?,
            Way::KafkaCompressed => self.produce(record, Codec::Zstd).await?,
            Way::HttpEvent => {
                self.post(&format!("{topic}/events?after={minutes}m"), json!({})).await?;
            }
            Way::HttpRecords => drop(self.post(&format!("{topic}/records"), document).await?),
            Way::HttpAppend => {
                let body = json!({"expected": "any", "events": [document]});
                self.post(&format!("{topic}/streams/s"), body).await?;
            }
            Way::HttpDeferral => {
                self.client.publish(plain).await?;
                self.defer_over_http(&topic, &format!("{minutes}m")).await?;
            }
            Way::Outbox => self.relay(&topic, json!({ name: value })).await?,
            Way::Import => self.import(&topic, document).await?,
            Way::Rule => Box::pin(self.trigger_rule(record)).await?,
        }
        Ok(())
    }

    async fn produce(&self, record: NewRecord, codec: Codec) -> Result<()> {
        let NewRecord { topic, key, headers, .. } = record;
        let value = Some("compressible ".repeat(100).into());
        let timestamp = self.client.now();
        let mut builder = BatchBuilder::new(timestamp);
        builder.push(&Record { timestamp, key, value, headers })?;
        let batch = quipu_compression::finish(builder, codec)?;
        assert_eq!(batch.codec(), codec);

        let mut kafka = KafkaConnection::connect(self.kafka).await?;
        let request = produce_request(&topic, Some(batch.bytes().to_vec()));
        let response = produce(&mut kafka, request).await?;
        if response.error_code != KafkaError::None {
            assert_eq!(response.error_code, KafkaError::InvalidRecord);
            bail!("{:?}", response.record_errors);
        }
        Ok(())
    }

    async fn post(&self, path: &str, body: Value) -> Result<Value> {
        let curl = Curl::new(self.cluster.http_url(1));
        let response = curl.post(&format!("/v1/topics/{path}"), &body.to_string()).await?;
        ensure!(response.status == 200, "{}", response.body);
        Ok(serde_json::from_str(&response.body)?)
    }

    async fn defer_over_http(&self, topic: &str, pause: &str) -> Result<()> {
        let queue = format!("{topic}/queues/{QUEUE}");
        let received = self.post(&format!("{queue}/receive"), json!({"wait": "20s"})).await?;
        let receipt = &received["records"][0]["receipt"];
        let verdicts = json!([{"receipt": receipt, "verdict": "defer", "pause": pause}]);
        let settled = self.post(&format!("{queue}/settle"), verdicts).await?;
        ensure!(settled["results"][0]["error"].is_null(), "{settled}");
        Ok(())
    }

    /// Inserts a row, and fails with the error that the relay gives it.
    async fn relay(&self, topic: &str, headers: Value) -> Result<()> {
        let insert = format!(
            "INSERT INTO quipu_outbox (topic, headers, payload) VALUES ('{topic}', '{headers}', '')"
        );
        self.postgres.execute(&insert).await?;
        self.postgres.shows("SELECT count(*) FROM quipu_outbox WHERE error IS NULL", "0").await?;

        let session = self.postgres.session().await?;
        match session.query_opt("DELETE FROM quipu_outbox RETURNING error", &[]).await? {
            Some(row) => bail!("{}", row.get::<_, String>(0)),
            None => Ok(()),
        }
    }

    async fn import(&self, topic: &str, document: Value) -> Result<()> {
        let start = json!({"export": {"version": 1, "topic": topic, "partitions": 1}});
        let end = json!({"end": {"records": 1}});
        let text = format!("{start}\n{document}\n{end}\n");
        std::fs::write(self.operator.home().join("in.jsonl"), text)?;

        let ended = self.operator.run(&["import", topic, "-f", "in.jsonl", "--delayed"]).await?;
        ensure!(ended.code == Some(0), "{}", ended.stderr);
        Ok(())
    }

    /// Publishes the record to a topic that accepts it, from which a rule emits to its own topic.
    async fn trigger_rule(&self, record: NewRecord) -> Result<()> {
        let target = record.topic.to_string();
        self.client.admin().create_topic(NewTopic::new("triggers").partitions(1)).await?;
        let trigger = NewRecord { topic: "triggers".into(), ..record };
        self.client.publish(trigger.key("k").header("ce_type", "A")).await?;

        let rules = Rules::parse(&format!("[{{when: A, then: [{{emit: B, topic: {target}}}]}}]"))?;
        let bus = Bus::new(self.client.clone());
        let orchestrator = Orchestrator::new(&bus, "rules", &["triggers".to_owned()], rules)?;
        let running = orchestrator.service(Start::Earliest).start();
        self.receive(&target).await?;
        running.stop().await?;
        Ok(())
    }

    async fn receive(&self, topic: &str) -> Result<Locked> {
        let mut receiver = self.client.queues().receiver([(topic, QUEUE)]);
        receiver.receive(1, 2 * WAIT).await?.pop().context("no record was delivered")
    }

    async fn is_emptied(&self, topic: &str) -> Result<()> {
        until("retention", WAIT, async || {
            ensure!(read_all(&self.client, topic).await?.is_empty(), "{topic} has records");
            Ok(())
        })
        .await
    }

    async fn exports(&self, metric: &str, expected: f64) -> Result<()> {
        metrics::wait_for(&self.cluster, metric, &[], WAIT, |found| found == expected).await
    }
}
