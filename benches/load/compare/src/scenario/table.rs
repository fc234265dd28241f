//! The table of scenarios.

use super::{Claim, Client, Contender, Goal, Metric, Rate, Scenario, Step, is_wanted};
use crate::cluster::System;
use crate::options::Options;

/// Every scenario whose peer systems are selected.
pub(crate) fn all(options: &Options) -> Vec<Scenario> {
    let mut scenarios = throughput();
    scenarios.extend(latency());
    scenarios.extend(ourselves());
    scenarios.push(failover(options));
    scenarios.extend([kafka_port(), kafka_tools()]);
    scenarios.extend(reported(options));
    let is_possible = |scenario: &Scenario| {
        scenario.contenders.iter().all(|it| is_wanted(it.system, &options.peers))
    };
    scenarios.retain(is_possible);
    scenarios
}

fn contender(system: System, steps: Vec<Step>) -> Contender {
    named(system.slug(), system, steps)
}

fn named(name: &str, system: System, steps: Vec<Step>) -> Contender {
    Contender { name: name.to_owned(), system, steps }
}

/// A scenario that runs the same steps on Quipu and on one other system.
fn duel(name: &str, title: &str, theirs: System, steps: &[Step]) -> Scenario {
    let contenders = [System::Quipu, theirs].map(|system| contender(system, steps.to_vec()));
    Scenario {
        name: name.to_owned(),
        title: title.to_owned(),
        contenders: contenders.into(),
        claims: Vec::new(),
    }
}

impl Scenario {
    /// Adds a claim that compares the first contender with the second.
    fn claim(mut self, step: &'static str, metric: Metric, goal: Goal) -> Self {
        let [ours, theirs] = [0, 1].map(|at| self.contenders[at].name.clone());
        let text = self.title.clone();
        self.claims.push(Claim { text, metric, step, ours, theirs: vec![theirs], goal });
        self
    }
}

fn cpu_claim(ours: System, step: &'static str, aim: f64) -> Claim {
    Claim {
        text: ours.label().to_owned(),
        metric: Metric::CpuPerGigabyte,
        step,
        ours: ours.slug().to_owned(),
        theirs: Vec::new(),
        goal: Goal::AtMost(aim, aim),
    }
}

fn throughput() -> Vec<Scenario> {
    let rows = [
        ("nats-always-1", System::NatsAlways, 1, 4.0, 7.0),
        ("nats-always-12", System::NatsAlways, 12, 6.0, 10.0),
        ("nats-always-100", System::NatsAlways, 100, 6.0, 10.0),
        ("nats-default-12", System::NatsDefault, 12, 1.5, 3.5),
        ("kafka-default-12", System::KafkaDefault, 12, 1.0, 2.0),
        ("rabbitmq-quorum-1", System::RabbitmqQuorum, 1, 8.0, 15.0),
        ("rabbitmq-quorum-12", System::RabbitmqQuorum, 12, 8.0, 15.0),
    ];
    let row = |(name, theirs, partitions, must, aim): (&str, System, u32, f64, f64)| {
        let title =
            format!("1 KiB, {partitions} partition(s), equal in-flight: {}", theirs.label());
        let mut scenario = duel(name, &title, theirs, &[Step::saturate("saturate", partitions)])
            .claim("saturate", Metric::AckedPerSecond, Goal::AtLeast(must, aim));
        if name == "nats-always-12" {
            scenario.claims.push(cpu_claim(System::Quipu, "saturate", 9.0));
        }
        scenario
    };
    let mut scenarios: Vec<Scenario> = rows.into_iter().map(row).collect();
    for (name, theirs) in
        [("rabbitmq-streams-12", System::RabbitmqStreams), ("redis-12", System::Redis)]
    {
        let title = format!("1 KiB, 12 partitions, equal in-flight: {}", theirs.label());
        let scenario = duel(name, &title, theirs, &[Step::saturate("saturate", 12)]);
        let goal = Goal::Reported;
        scenarios.push(scenario.claim("saturate", Metric::AckedPerSecond, goal));
    }
    scenarios
}

/// A step that sends to 100 partitions at random times.
fn poisson(name: &'static str, rate: f64) -> Step {
    Step { arrivals: "poisson", linger_us: Some(0), ..Step::open(name, 100, Rate::Fixed(rate)) }
}

fn latency() -> Vec<Scenario> {
    let one = Step { mode: "one-by-one", producers: 1, ..Step::saturate("one-by-one", 1) };
    let title = "closed loop, one in flight: NATS (sync_interval always)";
    let closed = duel("nats-closed-loop", title, System::NatsAlways, &[one])
        .claim("one-by-one", Metric::PublishP50, Goal::AtMost(0.5, 1.0 / 3.0))
        .claim("one-by-one", Metric::PublishP99, Goal::AtMost(0.5, 0.5));
    let steps = [poisson("open-1k", 1_000.0), poisson("open-10k", 10_000.0)];
    let title = "100 partitions, same rate: Kafka (flush.messages=1)";
    let kafka = duel("kafka-flush-100", title, System::KafkaFlush, &steps)
        .claim("open-1k", Metric::PublishP99, Goal::AtMost(0.2, 0.05))
        .claim("open-10k", Metric::PublishP99, Goal::Reported);
    vec![closed, kafka]
}

fn ourselves() -> Vec<Scenario> {
    let with_partitions = |partitions: u32| Contender {
        name: format!("quipu-{partitions}"),
        ..contender(System::Quipu, vec![Step::saturate("saturate", partitions)])
    };
    let many = |partitions: u32, must, aim| {
        Scenario {
            name: format!("partitions-{partitions}"),
            title: format!("Quipu only: {partitions} versus 12 partitions, equal in-flight"),
            contenders: [partitions, 12].map(with_partitions).into(),
            claims: Vec::new(),
        }
        .claim("saturate", Metric::AckedPerSecond, Goal::AtLeast(must, aim))
    };
    let saturate = [Step::saturate("saturate", 12)];
    let title = "Quipu only: fsync versus interval flush";
    let tax = duel("fsync-tax", title, System::QuipuInterval, &saturate).claim(
        "saturate",
        Metric::AckedPerSecond,
        Goal::AtLeast(0.6, 0.85),
    );
    vec![many(1_000, 0.8, 0.95), many(10_000, 0.6, 0.8), tax, limit()]
}

/// Runs several batch sizes, each with 64 batches' worth of bytes in flight.
fn limit() -> Scenario {
    const SIZES: [(&str, u32); 4] = [
        ("batch-4k", 4_096),
        ("batch-16k", 16_384),
        ("batch-64k", 65_536),
        ("batch-256k", 262_144),
    ];
    let step = |(name, bytes): (&'static str, u32)| Step {
        batch_bytes: bytes,
        in_flight: Some(64 * bytes as usize / 1_024),
        linger_us: Some(5_000),
        ..Step::saturate(name, 12)
    };
    let title = "physical limit, by batch size";
    let claim = Claim {
        text: "64 KiB batches".to_owned(),
        metric: Metric::PercentOfLimit,
        step: "batch-64k",
        ours: System::Quipu.slug().to_owned(),
        theirs: Vec::new(),
        goal: Goal::AtLeast(50.0, 75.0),
    };
    Scenario {
        name: "physical-limit".to_owned(),
        title: title.to_owned(),
        contenders: vec![contender(System::Quipu, SIZES.map(step).into())],
        claims: vec![claim],
    }
}

/// Every selected system that replicates records by consensus.
fn durable_contenders(options: &Options, steps: &[Step]) -> Vec<Contender> {
    const DURABLE: [System; 4] =
        [System::Quipu, System::NatsAlways, System::KafkaFlush, System::RabbitmqQuorum];
    let there = DURABLE.into_iter().filter(|system| is_wanted(*system, &options.peers));
    there.map(|system| contender(system, steps.to_vec())).collect()
}

/// A step in which servers are killed.
fn with_kills(kills: u32) -> Step {
    Step {
        kills,
        // Keep sending to every partition. Otherwise a pause could just mean that no record was
        // sent to the partition.
        spread: "round-robin",
        groups: 0,
        linger_us: Some(0),
        ..Step::open("kills", 12, Rate::Fixed(1_000.0))
    }
}

fn failover(options: &Options) -> Scenario {
    let contenders = durable_contenders(options, &[with_kills(options.kills)]);
    let claim = |contender: &Contender| Claim {
        text: format!("failover: {}", contender.system.label()),
        metric: Metric::FailoverP99,
        step: "kills",
        ours: contender.name.clone(),
        theirs: Vec::new(),
        goal: if contender.system.is_ours() {
            Goal::AtMost(1_500.0, 500.0)
        } else {
            Goal::Reported
        },
    };
    let claims = contenders.iter().map(claim).collect();
    let title = "a server is killed under 1,000 records/s on 12 partitions".to_owned();
    Scenario { name: "failover".to_owned(), title, contenders, claims }
}

/// Quipu's Kafka port against Apache Kafka and against Quipu's own client.
fn kafka_port() -> Scenario {
    let saturate = || Step::saturate("saturate", 12);
    let read = || Step { mode: "read", topic_of: Some("saturate"), ..Step::saturate("read", 12) };
    let open = || poisson("open-1k", 1_000.0);
    // A second kill could come before Kafka has recovered the logs of the earlier steps.
    let kill = || with_kills(1);
    let contenders = vec![
        contender(System::Quipu, vec![saturate()]),
        contender(System::QuipuKafka, vec![saturate(), read(), open(), kill()]),
        contender(System::KafkaDefault, vec![saturate(), read()]),
        contender(System::KafkaFlush, vec![saturate(), open()]),
        named("kafka-failover", System::KafkaDefault, vec![kill()]),
    ];
    let rows = [
        ("kafka-default", "saturate", Metric::AckedPerSecond, Goal::AtLeast(1.5, 2.0)),
        ("kafka-flush", "saturate", Metric::AckedPerSecond, Goal::AtLeast(5.0, 10.0)),
        ("quipu", "saturate", Metric::AckedPerSecond, Goal::AtLeast(0.8, 1.0)),
        ("kafka-flush", "open-1k", Metric::PublishP99, Goal::AtMost(0.2, 0.05)),
        ("kafka-default", "read", Metric::ReadPerSecond, Goal::AtLeast(0.7, 1.0)),
        ("kafka-failover", "kills", Metric::LongestPause, Goal::AtMost(1.0 / 3.0, 0.1)),
    ];
    let claim = |(theirs, step, metric, goal): (&str, &'static str, Metric, Goal)| Claim {
        text: format!("compared with {theirs}"),
        metric,
        step,
        ours: System::QuipuKafka.slug().to_owned(),
        theirs: vec![theirs.to_owned()],
        goal,
    };
    Scenario {
        name: "kafka-port".to_owned(),
        title: "librdkafka on Quipu's Kafka port: Kafka, and Quipu's own client".to_owned(),
        contenders,
        claims: rows.map(claim).into(),
    }
}

const LARGE_BATCHES: &str = "batch.size=131072 linger.ms=5";
const RANDOM_LARGE: Step = produce("random-128k", "random", LARGE_BATCHES);
const RANDOM_DEFAULTS: Step = produce("random-defaults", "random", "");
const JSON_LARGE: Step = produce("json-128k", "json", LARGE_BATCHES);
const JSON_DEFAULTS: Step = produce("json-defaults", "json", "");
const CONSUME: Step = Step {
    mode: "read",
    topic_of: Some(RANDOM_LARGE.name),
    client: Client::Consumer,
    ..Step::saturate("read", 12)
};

const fn produce(name: &'static str, payload: &'static str, properties: &'static str) -> Step {
    Step { client: Client::Producer { payload, properties }, ..Step::saturate(name, 12) }
}

fn lz4(step: Step) -> Step {
    Step { topic_setting: Some("compression.type=lz4"), ..step }
}

/// Kafka's own load tools. Kafka comes first, because its warm-up also warms the client's JVM.
fn kafka_tools() -> Scenario {
    let writing = vec![RANDOM_LARGE, RANDOM_DEFAULTS, JSON_LARGE, JSON_DEFAULTS];
    let all = vec![RANDOM_LARGE, CONSUME, RANDOM_DEFAULTS, JSON_LARGE, JSON_DEFAULTS];
    let compressed = vec![lz4(JSON_LARGE), lz4(JSON_DEFAULTS)];
    let claim = |ours: &str, theirs: &[&str], step: &Step, aim: Option<f64>| Claim {
        text: format!("{ours} compared with {}", theirs.join(" or, if faster, ")),
        metric: if step.mode == "read" { Metric::ReadPerSecond } else { Metric::AckedPerSecond },
        step: step.name,
        ours: ours.to_owned(),
        theirs: theirs.iter().map(|name| (*name).to_owned()).collect(),
        goal: aim.map_or(Goal::Reported, |aim| Goal::AtLeast(aim, aim)),
    };
    let (plain, better) = (["kafka-default"], ["kafka-default", "kafka-lz4"]);
    let mut random = claim("quipu-kafka", &plain, &RANDOM_LARGE, Some(1.0));
    random.text.push_str(" (the goal is for --second-volume)");
    let mut claims = vec![
        random,
        claim("quipu-kafka", &plain, &RANDOM_DEFAULTS, Some(1.5)),
        claim("quipu-kafka", &better, &JSON_LARGE, None),
        claim("quipu-lz4", &better, &JSON_LARGE, Some(1.3)),
        claim("quipu-kafka", &better, &JSON_DEFAULTS, Some(1.5)),
        claim("quipu-lz4", &better, &JSON_DEFAULTS, Some(1.5)),
        claim("quipu-kafka", &plain, &CONSUME, None),
        cpu_claim(System::QuipuKafka, RANDOM_LARGE.name, 5.0),
    ];
    claims.extend(writing.iter().map(|step| claim("quipu-kafka", &["kafka-flush"], step, None)));
    let contenders = vec![
        contender(System::KafkaFlush, writing),
        named("kafka-lz4", System::KafkaDefault, compressed.clone()),
        contender(System::KafkaDefault, all.clone()),
        contender(System::QuipuKafka, all),
        named("quipu-lz4", System::QuipuKafka, compressed),
    ];
    let title = "Kafka's ProducerPerformance and ConsumerPerformance, 1 KiB".to_owned();
    Scenario { name: "kafka-tools".to_owned(), title, contenders, claims }
}

/// The loads that are repeated to warm Kafka for a scenario.
pub(crate) fn warm_up_pass(scenario: &Scenario) -> Vec<(System, Step)> {
    let (seconds, unflushed, flushed) = if scenario.uses_kafka_tools() {
        (2, vec![RANDOM_LARGE, CONSUME, JSON_DEFAULTS, lz4(JSON_LARGE)], RANDOM_DEFAULTS)
    } else {
        (3, vec![Step::saturate("warm-up", 12)], Step::saturate("warm-up", 12))
    };
    let loads = unflushed.into_iter().map(|step| (System::KafkaDefault, step));
    let loads = loads.chain([(System::KafkaFlush, flushed)]);
    let short = |step| Step { seconds: Some(seconds), warm_up: Some(1), ..step };
    loads.map(|(system, step)| (system, short(step))).collect()
}

/// Scenarios whose figures are only reported and have no goal.
fn reported(options: &Options) -> Vec<Scenario> {
    let silent = |name| Step { groups: 0, ..Step::saturate(name, 12) };
    let fill = silent("fill");
    let read =
        Step { mode: "read", topic_of: Some("fill"), groups: 1, ..Step::saturate("read", 12) };
    let half = |name| Step::open(name, 12, Rate::Of("fill", 0.5));
    let drain = Step { topic_of: Some("fill"), ..half("drain") };
    let fan = |name, groups| Step { groups, members: 1, ..Step::saturate(name, 12) };
    let over = |name, factor| Step::open(name, 12, Rate::Of("saturate", factor));
    let soak = Step {
        seconds: Some(options.soak_seconds),
        retention_bytes: Some(64 << 20),
        ..over("soak", 0.7)
    };
    let overload = Step { seconds: Some(options.seconds.max(10)), ..over("overload", 1.5) };
    let rows = [
        ("catch-up", "read existing records, no writers", vec![fill.clone(), read], "read"),
        ("backlog", "drain a backlog at half load", vec![fill, half("calm"), drain], "drain"),
        (
            "fan-out",
            "1, 3 and 10 groups of readers",
            vec![fan("fan-1", 1), fan("fan-3", 3), fan("fan-10", 10)],
            "fan-10",
        ),
        (
            "overload",
            "150 % of the maximum throughput",
            vec![Step::saturate("saturate", 12), overload, over("after", 0.5)],
            "overload",
        ),
        (
            "soak",
            "long run at 70 % of the maximum throughput",
            vec![Step::saturate("saturate", 12), soak],
            "soak",
        ),
    ];
    let metrics = |name: &str| match name {
        "catch-up" => vec![Metric::ReadPerSecond],
        "backlog" => vec![Metric::CaughtUpSeconds, Metric::PublishP99],
        "soak" => vec![Metric::PublishP99],
        _ => vec![Metric::AckedPerSecond, Metric::PublishP99],
    };
    let row = |(name, title, steps, step): (&str, &str, Vec<Step>, &'static str)| {
        let contenders = durable_contenders(options, &steps);
        let of = |contender: &Contender| {
            let (text, ours) = (format!("{name}: {}", contender.system.label()), &contender.name);
            let claim = |metric| Claim {
                text: text.clone(),
                metric,
                step,
                ours: ours.clone(),
                theirs: Vec::new(),
                goal: Goal::Reported,
            };
            metrics(name).into_iter().map(claim).collect::<Vec<_>>()
        };
        let claims = contenders.iter().flat_map(of).collect();
        Scenario { name: name.to_owned(), title: title.to_owned(), contenders, claims }
    };
    rows.into_iter().map(row).collect()
}
