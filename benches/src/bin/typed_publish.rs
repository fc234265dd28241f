//! Compares the throughput of typed events with that of raw records, for 1 KiB of JSON.
//!
//! `QUIPU_BIN=target/release/quipu cargo run --release -p quipu-benches --bin typed_publish -- 9`
//!
//! Both sides serialize the same values and publish them with the same keys and the client's
//! defaults, so the difference is the cost of `Bus` and of the envelope. Each round measures both,
//! in alternating order. The program fails if the median ratio is below the target.
//!
//! It then compares topics with `schema-validation` set to `id` and to `full` with one that has it
//! `off`, in the same way. All three get the same records.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quipu_client::schemas::{NewSchema, SchemaFormat, SchemaSource, schema_uri};
use quipu_client::{Client, NewRecord, NewTopic};
use quipu_events::{Bus, Event};
use quipu_testkit::Cluster;
use serde::{Deserialize, Serialize};

const ROUNDS_DEFAULT: usize = 9;
const RUN: Duration = Duration::from_secs(2);
const PARTITIONS: u32 = 12;
const IN_FLIGHT: usize = 8_192;
const VALUE_BYTES: usize = 1_024;
/// Enough different values that no batch contains one twice, which would favour compression.
const VALUES: usize = 16_384;
const RATIO_MIN: f64 = 0.85;
/// Each mode of validation, with the target for its ratio to `off`.
const VALIDATIONS: [(&str, f64); 2] = [("id", 0.9), ("full", 0.5)];
const SCHEMA: &str = r#"{"type": "object", "required": ["id", "text"], "additionalProperties": false,
    "properties": {"id": {"type": "string"}, "text": {"type": "string"}}}"#;

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "typed-publish", key = id)]
struct Order {
    id: String,
    text: String,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> Result<()> {
    let rounds = std::env::args().nth(1).map(|word| word.parse()).transpose()?;
    let rounds: usize = rounds.unwrap_or(ROUNDS_DEFAULT);
    ensure!(rounds > 0, "the number of rounds must be at least 1");
    let cluster = Cluster::start_with_default_journal().await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(Order::TOPIC).partitions(PARTITIONS)).await?;
    let (producer, bus, orders) = (client.default_producer()?, Bus::new(client.clone()), orders()?);
    let raw = async |order: &Order| {
        let record = NewRecord::new(Order::TOPIC, serde_json::to_vec(order)?);
        anyhow::Ok(producer.enqueue(record.key(order.id.clone())).await?)
    };
    let typed = async |order: &Order| anyhow::Ok(bus.publish(order).enqueue().await?);
    let mut medians =
        vec![("typed", compare(rounds, &orders, "typed", &raw, &typed).await?, RATIO_MIN)];
    let schema = NewSchema::new("Order", SchemaSource::new(SchemaFormat::Json, SCHEMA));
    let uri = schema_uri(client.schemas().register(schema).await?.schema.id);
    let named = async |topic: &str, order: &Order| {
        let record = NewRecord::new(topic, serde_json::to_vec(order)?).key(order.id.clone());
        anyhow::Ok(producer.enqueue(record.header("ce_dataschema", uri.clone())).await?)
    };
    create_validated(&client, "off").await?;
    let off = async |order: &Order| named("off", order).await;
    for (mode, target) in VALIDATIONS {
        create_validated(&client, mode).await?;
        let validated = async |order: &Order| named(mode, order).await;
        medians.push((mode, compare(rounds, &orders, mode, &off, &validated).await?, target));
    }
    cluster.end();
    for (name, median, target) in medians {
        ensure!(
            median >= target,
            "the median ratio of {name} is {median:.2}; the target is {target}"
        );
    }
    Ok(())
}

/// Creates a topic that has the name of its mode of validation.
async fn create_validated(client: &Client, mode: &str) -> Result<()> {
    let topic = NewTopic::new(mode).partitions(PARTITIONS).set("schema-validation", mode);
    client.admin().create_topic(topic.set("schema-subject", "Order")).await?;
    Ok(())
}

/// Measures both ways to publish in each round. Returns the median ratio of `other` to `base`.
async fn compare<A, B, T, U, E, F>(
    rounds: usize,
    orders: &[Order],
    name: &str,
    base: &impl AsyncFn(&Order) -> Result<A>,
    other: &impl AsyncFn(&Order) -> Result<B>,
) -> Result<f64>
where
    A: Future<Output = Result<T, E>>,
    B: Future<Output = Result<U, F>>,
    E: std::error::Error + Send + Sync + 'static,
    F: std::error::Error + Send + Sync + 'static,
{
    // Not measured: opens the connections and the partitions' files.
    rate(orders, base).await?;
    rate(orders, other).await?;
    let mut ratios = Vec::new();
    for round in 1..=rounds {
        let (base, other) = if round % 2 == 0 {
            (rate(orders, base).await?, rate(orders, other).await?)
        } else {
            let other = rate(orders, other).await?;
            (rate(orders, base).await?, other)
        };
        note(&format!("round {round} of {rounds}: {name} {other:.0}/s against {base:.0}/s"));
        ratios.push(other / base);
    }
    ratios.sort_by(f64::total_cmp);
    let median = ratios[(rounds - 1) / 2].midpoint(ratios[rounds / 2]);
    let figures = serde_json::json!({
        "name": name, "rounds": rounds, "ratio_min": ratios[0], "ratio_p50": median,
        "ratio_max": ratios[rounds - 1],
    });
    note(&serde_json::to_string_pretty(&figures)?);
    Ok(median)
}

/// Values of `VALUE_BYTES` of JSON each, filled with random hexadecimal digits.
fn orders() -> Result<Vec<Order>> {
    let random = RandomState::new();
    let order = |number: usize| {
        let mut order = Order { id: format!("O-{number}"), text: String::new() };
        let bytes = VALUE_BYTES - serde_json::to_vec(&order)?.len();
        while order.text.len() < bytes {
            order.text += &format!("{:016x}", random.hash_one((number, order.text.len())));
        }
        order.text.truncate(bytes);
        anyhow::Ok(order)
    };
    (0..VALUES).map(order).collect()
}

/// Publishes for `RUN`, and returns the acknowledged events per second.
async fn rate<D, T, E>(orders: &[Order], enqueue: &impl AsyncFn(&Order) -> Result<D>) -> Result<f64>
where
    D: Future<Output = Result<T, E>>,
    E: std::error::Error + Send + Sync + 'static,
{
    let began = Instant::now();
    let (mut deliveries, mut count) = (VecDeque::<D>::new(), 0_u32);
    for order in orders.iter().cycle().take_while(|_| began.elapsed() < RUN) {
        if deliveries.len() == IN_FLIGHT
            && let Some(oldest) = deliveries.pop_front()
        {
            oldest.await?;
        }
        deliveries.push_back(enqueue(order).await?);
        count += 1;
    }
    for delivery in deliveries {
        delivery.await?;
    }
    Ok(f64::from(count) / began.elapsed().as_secs_f64())
}

#[expect(clippy::print_stdout, reason = "the program prints its results")]
fn note(line: &str) {
    println!("{line}");
}
