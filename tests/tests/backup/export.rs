//! `quipu export` and `quipu import`.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::TryStreamExt;
use quipu_client::schemas::{NewSchema, SchemaFormat, SchemaSource};
use quipu_client::stream::Expected;
use quipu_client::{Client, NewRecord, NewTopic, Record, Start, TimestampMs, partition_for_key};
use quipu_testkit::{Cluster, until};
use quipu_types::ErrorCode;
use quipu_types::dead_letters::REDRIVE_COUNT;

use crate::cli::operator::{Ended, Operator};

const VALUES: [&[u8]; 11] = [
    b"\xff\x00\xfe",
    b"",
    b"null",
    b"two\nlines\r\n",
    b"{\n\t\"pretty\": 1.10\n}",
    b" [1] ",
    br#"{"hex":"00"}"#,
    br#"{"end":{"records":0}}"#,
    "{\"control\":\"\u{9b}\u{202e}\"}".as_bytes(),
    // Schema 1, and an id that no schema has.
    b"\0\0\0\0\x01\x02",
    b"\0\xff\xff\xff\xff",
];

struct Bench {
    _cluster: Cluster,
    client: Client,
    operator: Operator,
}

impl Bench {
    /// A node with the topic `fees`, and its export in the file `fees.jsonl`.
    async fn start() -> Result<Self> {
        let cluster = super::cluster_of(1).await?;
        let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
        client.admin().create_topic(NewTopic::new("fees").partitions(3)).await?;
        for name in ["int", "long"] {
            let source = SchemaSource::new(SchemaFormat::Avro, format!("{name:?}"));
            client.schemas().register(NewSchema::new(name, source)).await?;
        }
        let records = VALUES.map(|it| {
            NewRecord::new("fees", it.to_vec())
                .key(it.to_vec())
                .header("h", it.to_vec())
                .null_header("h")
        });
        let others = [NewRecord::tombstone("fees", "gone"), NewRecord::new("fees", "no key")];
        for (number, record) in (0_u32..).zip(records.into_iter().chain(others)) {
            let timestamp = TimestampMs::new(1000 + i64::from(number));
            client.enqueue(record.partition(number % 2).timestamp(timestamp)).await?.await?;
        }
        let bench = Self { _cluster: cluster, client, operator };
        bench.run("export fees -f ~/fees.jsonl").await?.good()?;
        Ok(bench)
    }

    async fn run(&self, line: &str) -> Result<Ended> {
        let line = line.replace('~', &self.operator.home().to_string_lossy());
        self.operator.run(&Vec::from_iter(line.split_whitespace())).await
    }

    /// Changes the saved progress of an import, as if it had crashed with records in flight.
    fn mark_in_flight(&self) -> Result<()> {
        for entry in fs::read_dir(self.operator.home())? {
            let path = entry?.path();
            if path.extension().is_some_and(|it| it == "progress") {
                let text = fs::read_to_string(&path)?;
                fs::write(&path, text.replace(r#"flight":false"#, r#"flight": true"#))?;
            }
        }
        Ok(())
    }

    /// The records by partition and offset, without the topic's name.
    async fn records(&self, topic: &str) -> Result<Vec<Record>> {
        let reader = self.client.replay(topic).open().await?;
        let mut all: Vec<_> =
            reader.map_ok(|it| Record { topic: "".into(), ..it }).try_collect().await?;
        all.sort_by_key(|it| (it.partition, it.offset));
        Ok(all)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_return_byte_for_byte_from_a_cluster_and_from_a_backup() -> Result<()> {
    let bench = Bench::start().await?;
    for (topic, partitions) in [("same", 3), ("wider", 5)] {
        bench.client.admin().create_topic(NewTopic::new(topic).partitions(partitions)).await?;
        bench.run(&format!("import {topic} -f ~/fees.jsonl --dry-run")).await?.good()?;
        bench.run(&format!("import {topic} -f ~/fees.jsonl")).await?.good()?;
    }
    assert_eq!(bench.records("same").await?, bench.records("fees").await?);
    let wider = bench.records("wider").await?;
    assert_eq!(wider.len(), 13);
    for record in wider {
        assert_eq!(record.partition, record.key.map_or(0, |key| partition_for_key(&key, 5)));
    }

    bench.run("backup create ~/backups").await?.good()?;
    let lines = async |flags: &str| {
        let text = bench.run(&format!("export fees {flags}")).await?.good()?.stdout;
        let mut lines = Vec::from_iter(text.lines().map(String::from));
        lines.sort();
        anyhow::Ok(lines)
    };
    for (range, count) in
        [("", 13), ("--from 1 --until 3", 4), ("--from -1", 2), ("--from @1003 --until @1008", 5)]
    {
        let live = lines(range).await?;
        assert_eq!(live[0], format!(r#"{{"end":{{"records":{count}}}}}"#), "{range}");
        assert_eq!(lines(&format!("{range} --backup ~/backups")).await?, live, "{range}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redriven_copies_are_exported_from_a_plain_topic_but_not_from_a_store() -> Result<()> {
    let bench = Bench::start().await?;
    let client = &bench.client;
    client.admin().create_topic(NewTopic::store("cases")).await?;
    let event = NewRecord::new("cases", "original").header("ce_id", "1");
    client.streams().append("cases", "a", Expected::NoStream, vec![event]).await?;
    for topic in ["fees", "cases"] {
        let copy = NewRecord::new(topic, "again").key("a").header(REDRIVE_COUNT, "1");
        client.enqueue(copy).await?.await?;
    }
    bench.run("backup create ~/backups").await?.good()?;

    for source in ["", "--backup ~/backups"] {
        let plain = bench.run(&format!("export fees {source}")).await?.good()?.stdout;
        ensure!(plain.contains("again"), "{source}: {plain}");
        let store = bench.run(&format!("export cases {source}")).await?.good()?.stdout;
        ensure!(store.contains("original") && !store.contains("again"), "{source}: {store}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_imported_from_a_file_that_does_not_fit_the_topic() -> Result<()> {
    let bench = Bench::start().await?;
    assert_eq!(bench.run("export fees -f ~/fees.jsonl").await?.code, Some(6));
    let text = fs::read_to_string(bench.operator.home().join("fees.jsonl"))?;
    let cases = [
        ("", text[..text.len() - 5].to_owned(), "cut short"),
        ("", text.replace(r#""id":1"#, r#""id":2"#), "belongs to another schema"),
        ("", text.replace(r#""id":1"#, r#""id":3"#), "has no schema 3"),
        ("", text.replace("no key", &"x".repeat(1 << 20)), "raise its max-batch-bytes"),
        ("", text.replace("1970-", "2970-"), "raise its timestamp-ahead-max"),
        ("--config retention-time=7d", text.clone(), "--ignore-retention"),
        ("--config streams=on", text.clone(), "is a store"),
        ("--config cleanup-policy=compact", text, "has no key"),
    ];
    for (number, (settings, content, expected)) in cases.into_iter().enumerate() {
        let topic = format!("target-{number}");
        bench.run(&format!("topic create {topic} --partitions 3 {settings}")).await?.good()?;
        fs::write(bench.operator.home().join("bad.jsonl"), content)?;
        let ended = bench.run(&format!("import {topic} -f ~/bad.jsonl")).await?;
        ensure!(ended.code != Some(0) && ended.stderr.contains(expected), "{expected}: {ended:?}");
        assert_eq!(bench.records(&topic).await?, []);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_that_fails_continues_after_its_line_is_corrected() -> Result<()> {
    let bench = Bench::start().await?;
    let topic = NewTopic::new("checked").partitions(1).set("schema-subject", "int");
    bench.client.admin().create_topic(topic.set("schema-validation", "full")).await?;
    let text = r#"{"export":{"version":1,"topic":"fees","partitions":1}}
        {"value":{"hex":"000000000102"}}
        {"value":{"hex":"ff"}}
        {"value":{"hex":"000000000106"}}
        {"end":{"records":3}}"#;
    let path = bench.operator.home().join("numbers.jsonl");
    fs::write(&path, text)?;
    let ended = bench.run("import checked -f ~/numbers.jsonl").await?;
    let advice = ended.stderr.lines().last().context("no error")?;
    assert_eq!(advice, "to continue, add --continue");
    ensure!(ended.stderr.contains("line 3"), "{ended:?}");

    fs::write(&path, text.replace("0102", "0108"))?;
    let ended = bench.run("import checked -f ~/numbers.jsonl --continue").await?;
    ensure!(ended.code == Some(6) && ended.stderr.contains("have changed"), "{ended:?}");

    fs::write(&path, text.replace("ff", "000000000104"))?;
    let ended = bench.run("import checked -f ~/numbers.jsonl --continue").await?;
    ensure!(ended.code == Some(6) && ended.stderr.contains("nothing was sent"), "{ended:?}");
    let command = "import checked -f ~/numbers.jsonl --continue --allow-repeats";
    let ended = bench.run(command).await?.good()?;
    ensure!(ended.stderr.contains("up to 1 record will be stored twice"), "{ended:?}");
    let stored = bench.records("checked").await?.into_iter().filter_map(|it| it.value);
    assert_eq!(Vec::from_iter(stored.map(|value| value[5])), [2, 6, 4, 6]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_continued_import_skips_the_stored_records_but_not_an_equal_one() -> Result<()> {
    let bench = Bench::start().await?;
    let topic = NewTopic::new("checked").partitions(2).set("schema-subject", "int");
    bench.client.admin().create_topic(topic.set("schema-validation", "full")).await?;
    let text = r#"{"export":{"version":1,"topic":"fees","partitions":2}}
        {"partition":0,"value":{"hex":"000000000102"}}
        {"partition":0,"value":{"hex":"ff"}}
        {"partition":1,"value":{"hex":"000000000106"}}
        {"end":{"records":3}}"#;
    let path = bench.operator.home().join("numbers.jsonl");
    fs::write(&path, text)?;
    bench.run("import checked -f ~/numbers.jsonl").await?;
    bench.mark_in_flight()?;

    // The corrected line equals both the line before it and the record of another producer.
    let foreign = NewRecord::new("checked", vec![0_u8, 0, 0, 0, 1, 2]).partition(0);
    bench.client.publish(foreign).await?;
    fs::write(&path, text.replace("ff", "000000000102"))?;
    bench.run("import checked -f ~/numbers.jsonl --continue").await?.good()?;

    let stored = bench.records("checked").await?.into_iter().filter_map(|it| it.value);
    assert_eq!(Vec::from_iter(stored.map(|value| value[5])), [2, 2, 2, 6]);
    let ends = bench.client.reader("checked").from(Start::Latest).find_starts().await?;
    assert_eq!(Vec::from_iter(ends.into_values()), [4, 2], "each partition also has a fence");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_arrives_after_its_fence_is_not_stored() -> Result<()> {
    let bench = Bench::start().await?;
    let (earlier, id) = Box::pin(bench.client.producer().build_with_id()).await?;
    earlier.publish(NewRecord::new("fees", "in time").partition(0)).await?;
    let before = bench.records("fees").await?;

    // An import that crashes after its fence sends it again.
    for _ in 0..2 {
        bench.client.producer().fence(id, "fees").await?;
    }

    // Only partition 0 knew the producer.
    for partition in 0..3 {
        let late = earlier.publish(NewRecord::new("fees", "late").partition(partition)).await;
        let error = late.err().context("the late batch was stored")?;
        assert_eq!(error.code(), Some(ErrorCode::ProducerFenced));
    }
    assert_eq!(bench.records("fees").await?, before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_moved_between_partitions_is_imported_in_order_or_not_at_all() -> Result<()> {
    let bench = Bench::start().await?;
    bench.client.admin().create_topic(NewTopic::new("narrow").partitions(1)).await?;
    let text = r#"{"export":{"version":1,"topic":"grow","partitions":3}}
        {"partition":2,"timestamp":3000,"key":"k","value":"newest"}
        {"partition":0,"timestamp":1000,"key":"k","value":"old"}
        {"partition":1,"timestamp":2000,"key":"k","value":"new"}
        {"end":{"records":3}}"#;
    let path = bench.operator.home().join("grow.jsonl");

    fs::write(&path, text.replace("3000", "2000"))?;
    let ended = bench.run("import narrow -f ~/grow.jsonl").await?;
    ensure!(ended.stderr.contains("lines 2 and 4 have the same key"), "{ended:?}");

    fs::write(&path, text)?;
    bench.run("import narrow -f ~/grow.jsonl").await?.good()?;
    let stored = bench.records("narrow").await?.into_iter().filter_map(|it| it.value);
    assert_eq!(Vec::from_iter(stored), ["old", "new", "newest"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 30 s"]
async fn a_killed_import_continues_without_a_loss_or_a_repeat() -> Result<()> {
    const RECORDS: usize = 200_000;
    let bench = Bench::start().await?;
    bench.client.admin().create_topic(NewTopic::new("many").partitions(1)).await?;
    let values = Vec::from_iter((0..RECORDS).map(|number| number.to_string()));
    let mut lines = vec![r#"{"export":{"version":1,"topic":"many","partitions":1}}"#.to_owned()];
    lines.extend(values.iter().map(|value| format!(r#"{{"value":"{value}"}}"#)));
    lines.push(format!(r#"{{"end":{{"records":{RECORDS}}}}}"#));
    fs::write(bench.operator.home().join("many.jsonl"), lines.join("\n"))?;

    let mut import = bench.operator.command(&["import", "many", "-f", "many.jsonl"])?.spawn()?;
    until("the second round of records", Duration::from_secs(120), async || {
        let ends = bench.client.reader("many").from(Start::Latest).find_starts().await?;
        ensure!(ends.values().any(|end| *end > 10_000), "{ends:?}");
        Ok(())
    })
    .await?;
    import.kill().await?;

    let refused = bench.run("import many -f ~/many.jsonl").await?;
    ensure!(refused.code == Some(6) && refused.stderr.contains("--continue"), "{refused:?}");
    let command = "import many -f ~/many.jsonl --continue -o json";
    let report = bench.run(command).await?.good()?.json()?;
    assert_eq!(report["repeated_max"], 0);
    let finished = bench.run(command).await?;
    ensure!(finished.stderr.contains("nothing to continue"), "{finished:?}");

    let stored = Vec::from_iter(bench.records("many").await?.into_iter().filter_map(|it| it.value));
    ensure!(stored.iter().eq(&values), "{} records, {report}", stored.len());
    Ok(())
}
