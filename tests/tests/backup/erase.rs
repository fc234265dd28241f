//! `quipu erase`. The erased key and its values contain [`MARKER`].

mod places;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use quipu_client::schemas::{NewSchema, SchemaFormat, SchemaSource};
use quipu_client::{Client, Codec, NewRecord};
use quipu_testkit::{Cluster, ClusterOptions, replicas, until};
use quipu_types::record::ValidatedBatch;

use crate::api::bad_input::batch::at::MAGIC as MAGIC_AT;
use crate::cli::operator::{Ended, Operator};
use crate::security::secured::Secured;

pub(crate) const MARKER: &str = "Zaphod";
/// The format byte of a batch.
const MAGIC: u8 = 2;
const WAIT: Duration = Duration::from_secs(90);

struct Bench {
    cluster: Cluster,
    operator: Operator,
    client: Client,
}

impl Bench {
    async fn start(nodes: u64, settings: &[&str]) -> Result<Self> {
        let mut options = ClusterOptions { nodes, ..<_>::default() };
        options.settings.extend(settings.iter().map(ToString::to_string));
        let cluster = Cluster::start_with(options).await?;
        Ok(Self { operator: Operator::of(&cluster)?, client: cluster.client().await?, cluster })
    }

    async fn expect(&self, line: &str, code: i32, text: &str) -> Result<Ended> {
        super::expect(&self.operator, line, code, text).await
    }

    async fn run(&self, line: &str) -> Result<String> {
        Ok(self.expect(line, 0, "").await?.stdout)
    }

    /// Publishes 24 events to each of two partitions, with four codecs. A third has the marker.
    async fn publish(&self, topic: &str) -> Result<()> {
        for codec in [Codec::None, Codec::Lz4, Codec::Zstd, Codec::Gzip] {
            let producer = self.client.producer().compression(codec).build()?;
            let mut deliveries = Vec::new();
            for (key, number) in ["Arthur", "Ford", MARKER].into_iter().cycle().zip(0..12) {
                let record = NewRecord::new(topic, key.repeat(50)).key(key).partition(number % 2);
                deliveries.push(producer.enqueue(record).await?);
            }
            futures::future::try_join_all(deliveries).await?;
        }
        Ok(())
    }

    async fn events(&self, topic: &str) -> Result<Vec<String>> {
        let text = self.run(&format!("replay {topic} --from start --until end -o json")).await?;
        let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
        lines.sort();
        Ok(lines)
    }

    /// Checks the data directories and the logs of these nodes.
    fn has_no_marker(&self, nodes: &[usize]) -> Result<()> {
        for node in nodes {
            let found = marked(self.cluster.nodes()[node - 1].dir())?;
            ensure!(found.is_empty(), "these files have the marker: {found:?}");
        }
        Ok(())
    }
}

/// The files that have the marker, also inside a compressed batch.
pub(crate) fn marked(path: &Path) -> Result<Vec<PathBuf>> {
    if path.is_dir() {
        let found: Result<Vec<_>> = path.read_dir()?.map(|it| marked(&it?.path())).collect();
        return Ok(found?.concat());
    }
    let has_marker = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains(MARKER);
    // A running node may have just deleted the file.
    let bytes = Bytes::from(std::fs::read(path).unwrap_or_default());
    let mut is_marked = has_marker(&bytes);
    // In a journal, a batch may start anywhere. Most of its pages have only zeros.
    let pages = bytes.chunks(4_096).enumerate().filter(|(_, page)| page.contains(&MAGIC));
    let positions = pages.flat_map(|(number, page)| page.iter().zip(number * 4_096..));
    for (_, at) in positions.filter(|&(byte, at)| *byte == MAGIC && at >= MAGIC_AT) {
        if let Ok(batch) = ValidatedBatch::split_first(&mut bytes.slice(at - MAGIC_AT..)) {
            let plain = quipu_compression::decompress(batch.codec(), &batch.section(), usize::MAX)?;
            is_marked |= has_marker(&plain);
        }
    }
    Ok(Vec::from_iter(is_marked.then(|| path.to_owned())))
}

#[tokio::test]
async fn a_value_that_the_leader_compressed_leaves_every_file() -> Result<()> {
    let bench = Bench::start(1, &[]).await?;
    bench.run("topic create orders --config compression=lz4").await?;
    // LZ4 replaces the first half of the marker with a reference to the text before it.
    let value = format!("{0}{MARKER}{0}", MARKER[..4].repeat(1_000));
    bench.run(&format!("pub orders {value} --key Ford --compression none")).await?;
    let found = marked(&bench.cluster.nodes()[0].dir().join("data/journal"))?;
    ensure!(!found.is_empty(), "the search misses compressed batches in the journal");
    let is_plain = String::from_utf8_lossy(&std::fs::read(&found[0])?).contains(MARKER);
    ensure!(!is_plain, "the batch is not compressed");
    bench.run("erase start --key Ford --topic orders --wait --yes").await?;
    bench.has_no_marker(&[1])
}

#[tokio::test]
async fn the_permission_to_delete_suffices_for_the_receipt() -> Result<()> {
    let (secured, mut token) = (Secured::start(1, &[]).await?, String::new());
    for line in [
        "topic create orders",
        "role set eraser --allow delete:orders",
        "user set ann --role eraser",
        "token create --user ann --valid-for 1d",
    ] {
        token = secured.as_admin(&Vec::from_iter(line.split(' '))).await?.good()?.stdout;
    }
    let start = ["erase", "start", "--key", MARKER, "--topic", "orders", "--yes"];
    let ended = secured.run(&start, &[("QUIPU_TOKEN", token.trim())]).await?.good()?;
    ensure!(ended.stderr.contains("without describe:schema.orders-key"), "{ended:?}");
    Ok(())
}

#[tokio::test]
async fn a_key_is_found_with_every_version_of_its_schema() -> Result<()> {
    let bench = Bench::start(1, &[]).await?;
    bench.run("pub other x --key Ford --create").await?;
    for text in [r#""string""#, r#"["null","string"]"#] {
        let source = SchemaSource::new(SchemaFormat::Avro, text);
        bench.client.schemas().register(NewSchema::new("orders-key", source)).await?;
        bench.run("pub orders x --key Zaphod --create").await?;
        bench.run("pub orders x --key Ford").await?;
    }
    let start = "erase start --key Zaphod --topic o* --wait --yes";
    bench.expect(start, 0, "no event had such a key in other").await?;
    ensure!(bench.events("orders").await?.len() == 2);
    bench.has_no_marker(&[1])
}

#[tokio::test]
async fn a_key_leaves_every_file_with_a_node_down_and_no_restore_brings_it_back() -> Result<()> {
    let mut bench = Bench::start(3, &["audit.enabled=true"]).await?;
    let backups = tempfile::tempdir()?;
    let location = backups.path().display();
    bench.run("topic create orders --partitions 2").await?;
    bench.publish("orders").await?;
    bench.run(&format!("backup create {location}")).await?;
    let earlier = quipu_insight::document::time(quipu_types::TimestampMs::new(
        quipu_runtime::Clock::system().wall_ms(),
    ));
    let mut saved = bench.events("orders").await?;
    replicas::are_identical(&bench.cluster, "orders", 2).await?;
    bench.cluster.node(3).kill()?;
    bench.publish("orders").await?;
    let mut kept = bench.events("orders").await?;
    [&mut saved, &mut kept].into_iter().for_each(|all| all.retain(|it| !it.contains(MARKER)));
    ensure!((saved.len(), kept.len()) == (32, 64));

    let start = "erase start --key Zaphod --topic ord* --ticket REQ-88 --yes";
    bench.run(start).await?;
    bench.expect(start, 6, "quipu erase show 1 --wait").await?;
    until("two nodes finish", WAIT, || {
        bench.expect("erase show 1", 0, "Waiting for:\n- node 3: it does not respond")
    })
    .await?;
    let doctor = bench.operator.run(&["doctor"]).await?;
    ensure!(doctor.stdout.contains("erasure 1 is incomplete"), "{doctor:?}");
    bench.has_no_marker(&[1, 2])?;
    ensure!(bench.has_no_marker(&[3]).is_err());
    bench.cluster.node(3).start()?;
    let receipt = bench.expect("erase show 1 --wait -o json", 0, "REQ-88").await?.json()?;
    ensure!(receipt["records"] == 32, "{receipt}");
    bench.has_no_marker(&[1, 2, 3])?;
    ensure!(bench.events("orders").await? == kept);
    replicas::are_identical(&bench.cluster, "orders", 2).await?;
    until("the audit log", WAIT, || {
        bench.expect("replay __audit --from start --until end", 0, "orders/1 records=16")
    })
    .await?;

    bench.run(&format!("backup create {location}")).await?;
    bench
        .run(&format!("backup restore {location} --at {earlier} --topic orders --as old --yes"))
        .await?;
    let restored =
        bench.events("old").await?.into_iter().map(|it| it.replace("\"old\"", "\"orders\""));
    ensure!(restored.eq(saved));
    bench.has_no_marker(&[1, 2, 3])
}

#[tokio::test]
async fn queues_dead_letters_and_stores_continue_without_the_key() -> Result<()> {
    let mut bench = Bench::start(1, &[]).await?;
    for topic in ["jobs", "jobs.dlq"] {
        bench.run(&format!("topic create {topic} --partitions 2")).await?;
        bench.publish(topic).await?;
    }
    bench.client.admin().commit_offsets("quipu.dlq", [("jobs.dlq".to_owned(), 0, 0)]).await?;
    bench.run("queue create early --topic jobs --from start").await?;
    until("admission", WAIT, || bench.expect("queue describe early -o json", 0, "\"ready\": 48"))
        .await?;
    for store in ["people", "people.snapshots"] {
        bench.run(&format!("topic create {store} --partitions 1 --config streams=on")).await?;
        for stream in [MARKER, "Ford"] {
            bench.run(&format!("stream append {store} {stream} {{}} --type Born")).await?;
        }
    }
    let start = "erase start --key Zaphod --topic jobs --topic people --wait --yes";
    bench.expect(start, 2, "quipu stream delete people KEY").await?;
    bench.expect("erase start --key k --topic jobs", 2, "from jobs, jobs.dlq: pass --yes").await?;
    bench.expect("erase start --key k --topic job", 3, "no topic matches").await?;
    bench.expect("erase start --key k --topic __audit", 1, "reserved").await?;
    bench.expect("erase start --key abc --hex --topic jobs", 2, "not hexadecimal").await?;
    bench.expect("erase show 1", 3, "no erasure 1").await?;
    bench.run("stream delete people Zaphod --yes").await?;
    bench.run(start).await?;
    bench.has_no_marker(&[1])?;

    bench.run("queue create late --topic jobs --from start").await?;
    for queue in ["early", "late"] {
        let got = bench.run(&format!("sub jobs --queue {queue} --until end -o raw")).await?;
        ensure!(got.lines().count() == 32 && !got.contains(MARKER), "{queue}: {got}");
    }
    bench.expect("dlq list -o json", 0, "\"open\": 32").await?;
    for store in ["people", "people.snapshots"] {
        bench
            .run(&format!("stream append {store} Zaphod {{}} --type Born --expect no-stream"))
            .await?;
    }
    bench.cluster.kill_all()?;
    bench.cluster.start_all()?;
    bench.cluster.wait_healthy().await?;
    for stream in [MARKER, "Ford"] {
        bench.run(&format!("stream append people {stream} {{}} --type Moved --expect 1")).await?;
    }
    ensure!(bench.events("jobs").await?.len() == 32);
    Ok(())
}
