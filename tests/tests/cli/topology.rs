//! `quipu cluster export` and `apply`.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quipu_client::{Admin, NewRecord, NewTopic, NodeId};
use quipu_testkit::{Cluster, ClusterOptions, until};

use crate::cli::operator::{Ended, Operator};

const WAIT: Duration = Duration::from_secs(60);
/// A node that cannot reach the controller waits this long before it responds with its possibly
/// stale metadata.
const STALE_RESPONSE_DELAY: Duration = Duration::from_secs(1);
const FILE: &str = "\
apiVersion: quipu/v1
topics:
- name: fees
  partitions: 6
  config:
    retention-time: 90d
- name: permits
policies:
- pattern: 'per*'
  config:
    retention-time: 30d
";

/// A cluster, and a file that is applied to it.
struct Bench {
    _cluster: Cluster,
    operator: Operator,
    admin: Admin,
    client: quipu_client::Client,
}

impl Bench {
    async fn start(nodes: u64) -> Result<Self> {
        let cluster = Cluster::start_with(ClusterOptions { nodes, ..<_>::default() }).await?;
        let client = cluster.client().await?;
        let operator = Operator::of(&cluster)?;
        Ok(Self { _cluster: cluster, operator, admin: client.admin(), client })
    }

    fn file(&self) -> PathBuf {
        self.operator.home().join("topology.yaml")
    }

    async fn apply(&self, text: &str, flags: &[&str]) -> Result<Ended> {
        std::fs::write(self.file(), text)?;
        let args = ["cluster", "apply", "-f", "topology.yaml", "-o", "json"];
        self.operator.run(&[&args[..], flags].concat()).await
    }

    /// The name and the number of partitions of each topic.
    async fn topics(&self) -> Result<Vec<(String, usize)>> {
        let topics = self.admin.list_topics().await?;
        Ok(topics.into_iter().map(|topic| (topic.name, topic.partitions.len())).collect())
    }

    async fn setting(&self, topic: &str, key: &str) -> Result<(String, Option<String>)> {
        let topic = self.admin.describe_topic(topic).await?;
        let entry = topic.config.into_iter().find(|entry| entry.key == key);
        entry.map(|entry| (entry.value, entry.policy)).context("the topic has no such setting")
    }
}

/// Returns a response that the node confirmed with the controller, retrying during an election.
async fn certain<T>(ask: impl AsyncFn() -> quipu_client::Result<T>) -> Result<T> {
    until("a response that the controller confirmed", WAIT, || async {
        let begun = Instant::now();
        let answer = ask().await?;
        let took = begun.elapsed();
        ensure!(took < STALE_RESPONSE_DELAY, "the response took {took:?}");
        Ok(answer)
    })
    .await
}

fn results(ended: &Ended) -> Result<Vec<String>> {
    let document = ended.json()?;
    let changes = document["changes"].as_array().context("changes")?;
    let told = changes.iter().map(|it| {
        let word = |key: &str| it[key].as_str().unwrap_or_default().to_owned();
        [word("action"), word("kind"), word("name"), word("result")].join(" ")
    });
    Ok(told.collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_is_applied_once_and_then_nothing_changes() -> Result<()> {
    let bench = Bench::start(1).await?;
    let dry = bench.apply(FILE, &["--dry-run"]).await?.good()?;
    ensure!(bench.topics().await?.is_empty(), "{dry:?}");
    let unconfirmed = bench.apply(FILE, &[]).await?;
    ensure!(unconfirmed.code == Some(2) && unconfirmed.stderr.contains("--yes"), "{unconfirmed:?}");
    let first = bench.apply(FILE, &["--yes"]).await?.good()?;
    let made = ["create policy per* done", "create topic fees done", "create topic permits done"];
    ensure!(results(&first)? == made, "{first:?}");
    let topics = [("fees".to_owned(), 6), ("permits".to_owned(), 1)];
    ensure!(bench.topics().await? == topics, "{:?}", bench.topics().await?);
    ensure!(bench.setting("fees", "retention-time").await? == ("90d".to_owned(), None));
    let inherited = ("30d".to_owned(), Some("per*".to_owned()));
    ensure!(bench.setting("permits", "retention-time").await? == inherited);

    let second = bench.apply(FILE, &["--yes"]).await?.good()?;
    ensure!(second.json()?["is_changed"] == false && results(&second)?.is_empty(), "{second:?}");
    let args = ["cluster", "apply", "-f", "topology.yaml"];
    let told = bench.operator.run(&args).await?.good()?;
    ensure!(told.stderr.contains("no change: 3 items are as declared"), "{told:?}");

    // The export contains the complete declared state, and applying it changes nothing.
    let exported = bench.operator.run(&["cluster", "export"]).await?.good()?.stdout;
    let again = bench.apply(&exported, &["--prune", "--yes"]).await?.good()?;
    ensure!(again.json()?["is_changed"] == false, "{exported}\n{again:?}");
    let flags = ["cluster", "export", "--file", "out.yaml"];
    bench.operator.run(&flags).await?.good()?;
    ensure!(std::fs::read_to_string(bench.operator.home().join("out.yaml"))? == exported);
    Ok(())
}

/// Any request that follows a change sees that change, regardless of which node handled the change
/// and which node responds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_is_what_every_node_shows_from_then_on() -> Result<()> {
    let bench = Bench::start(3).await?;
    let nodes = bench.admin.describe_cluster().await?.nodes;
    ensure!(nodes.len() == 3, "{nodes:?}");
    for round in 1..=20 {
        let name = format!("fees-{round}");
        bench.admin.create_topic(NewTopic::new(&name)).await?;
        for node in &nodes {
            let id = NodeId::new(node.node_id);
            let shown = certain(async || bench.admin.list_topics_at(id).await).await?;
            ensure!(shown.iter().any(|topic| topic.name == name), "{name}: {node:?} {shown:?}");
        }
        let applied = bench.apply(&policy(round), &["--yes"]).await?.good()?;
        ensure!(applied.json()?["is_changed"] == true, "{applied:?}");
        let policies = certain(async || bench.admin.list_policies().await).await?;
        let value = policies.first().and_then(|it| it.config.get("retention-time"));
        ensure!(value == Some(&format!("{round}d")), "{policies:?}");
    }
    Ok(())
}

fn policy(days: u32) -> String {
    format!(
        "apiVersion: quipu/v1\npolicies:\n- pattern: 'fees*'\n  config:\n    \
         retention-time: {days}d\n"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_declared_otherwise_is_changed_and_what_is_not_named_stays() -> Result<()> {
    // Lowering the replication factor needs several nodes.
    let bench = Bench::start(3).await?;
    bench.apply(FILE, &["--yes"]).await?.good()?;
    bench.admin.create_topic(NewTopic::new("other").set("retention-time", "1d")).await?;
    bench.client.publish(NewRecord::new("fees", "120")).await?;

    let grown = FILE.replace("partitions: 6", "partitions: 8").replace("90d", "60d");
    let args = ["cluster", "apply", "-f", "topology.yaml", "--dry-run"];
    std::fs::write(bench.file(), &grown)?;
    let shown = bench.operator.run(&args).await?.good()?.stdout;
    let lines = "~ topic fees\n    ~ partitions 6 -> 8\n    ~ retention-time 90d -> 60d\n";
    ensure!(shown == lines, "{shown}");
    let applied = bench.apply(&grown, &["--yes"]).await?.good()?;
    ensure!(results(&applied)? == ["change topic fees done"], "{applied:?}");
    ensure!(applied.json()?["others"] == 1, "{applied:?}");
    ensure!(bench.setting("fees", "retention-time").await?.0 == "60d");

    // If one item is invalid, nothing in the file is applied.
    let fewer =
        FILE.replace("partitions: 6", "partitions: 4").replace("name: permits", "name: new");
    let refused = bench.apply(&fewer, &["--yes"]).await?;
    ensure!(refused.code == Some(1), "{refused:?}");
    let reason = refused.json()?["refused"][0]["reason"].to_string();
    ensure!(reason.contains("QP1206") && reason.contains("cannot have fewer"), "{reason}");
    let replicas = FILE.replace("partitions: 6", "replication: 9");
    let refused = bench.apply(&replicas, &["--yes"]).await?;
    let reason = refused.json()?["refused"][0]["reason"].to_string();
    ensure!(reason.contains("replication 9 is out of range"), "{reason}");
    let replicas = grown.replace("partitions: 8", "replication: 1");
    let applied = bench.apply(&replicas, &["--yes"]).await?.good()?;
    ensure!(results(&applied)? == ["change topic fees done"], "{applied:?}");
    ensure!(
        bench.admin.describe_topic("fees").await?.replication == 1,
        "the new replication factor must be set"
    );
    let setting = grown.replace("retention-time: 60d", "retention-tme: 60d");
    let refused = bench.apply(&setting, &["--yes"]).await?;
    let reason = refused.json()?["refused"][0]["reason"].to_string();
    ensure!(reason.contains("did you mean"), "{reason}");
    let names: Vec<String> = bench.topics().await?.into_iter().map(|(name, _)| name).collect();
    ensure!(names == ["fees", "other", "permits"], "{names:?}");

    let unknown = bench.apply(&FILE.replace("partitions", "partitons"), &["--yes"]).await?;
    ensure!(unknown.code == Some(2), "{unknown:?}");
    ensure!(unknown.stderr.contains("topology.yaml: line 4, "), "{unknown:?}");
    ensure!(unknown.stderr.contains("partitons"), "{unknown:?}");

    let small = "apiVersion: quipu/v1\ntopics:\n- name: fees\n";
    let kept = bench.apply(small, &["--yes"]).await?.good()?;
    ensure!(kept.json()?["is_changed"] == false && kept.json()?["others"] == 4, "{kept:?}");
    let shown = bench.operator.run(&args).await?.good()?.stderr;
    ensure!(shown.contains("including retention-time of topic fees, topic other"), "{shown}");
    let pruned = bench.apply(small, &["--prune", "--yes"]).await?.good()?;
    let made = [
        "change topic fees done",
        "delete topic other done",
        "delete topic permits done",
        "delete policy per* done",
    ];
    ensure!(results(&pruned)? == made, "{pruned:?}");
    ensure!(bench.topics().await? == [("fees".to_owned(), 8)], "the declared topic must remain");
    let records = quipu_testkit::read_all(&bench.client, "fees").await?;
    ensure!(records.len() == 1, "{records:?}");
    Ok(())
}
