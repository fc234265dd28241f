//! Kafka's own load tools and admin client, in one JVM for the whole session.
//! `kafka_tools/Driver.java` describes the requests.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quipu_usage::{Snapshot, Usage};
use serde::Deserialize;

use crate::cluster::{Cluster, System};
use crate::outcome::{Outcome, Read, Summary};
use crate::scenario::Step;
use crate::{fetch, generator, shell};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time limit of a request, in addition to three times its expected duration.
const ANSWER_SECONDS: u64 = 70;
/// The default of the producer's `buffer.memory`, which limits the records in flight.
const BUFFER_BYTES: u64 = 32 << 20;
const RECORDS_MIN: u64 = 5_000;

/// The running JVM.
pub(crate) struct KafkaTools {
    child: Child,
    answers: Receiver<String>,
    dir: PathBuf,
    log: PathBuf,
    /// The last rate of each system, step and topic setting. The tools take a number of records
    /// instead of a duration.
    rates: BTreeMap<(System, &'static str, Option<&'static str>), f64>,
}

#[derive(Deserialize)]
struct Answer {
    #[serde(default)]
    per_second: f64,
    #[serde(flatten)]
    latency: Summary,
}

impl KafkaTools {
    pub(crate) fn start(dir: &Path, log: &Path) -> Result<Self> {
        let class_path = fetch::kafka()?.join("*");
        std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        std::fs::write(dir.join("Driver.java"), include_str!("kafka_tools/Driver.java"))?;
        let mut java = Command::new("java");
        java.args(["-Xms1g", "-Xmx1g", "-XX:+UseParallelGC", "-cp"]).arg(class_path);
        java.arg("Driver.java").current_dir(dir).stdin(Stdio::piped()).stdout(Stdio::piped());
        java.stderr(File::options().create(true).append(true).open(log)?);
        let mut child = java.spawn().context("start Kafka's tools; JDK 17 or later is needed")?;
        let lines = BufReader::new(child.stdout.take().expect("the output is piped")).lines();
        let (sender, answers) = sync_channel(1);
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|it| sender.send(it)));
        Ok(Self { child, answers, dir: dir.into(), log: log.into(), rates: BTreeMap::new() })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Deletes the topic of the previous run, if there is one.
    pub(crate) fn delete_topic(&mut self, cluster: &mut Cluster) -> Result<()> {
        let Some(topic) = cluster.topic.take() else { return Ok(()) };
        self.ask(cluster, &format!("delete {} {topic}", cluster.addresses.join(",")), 0)?;
        cluster.wait_for_removal(&topic)
    }

    /// Writes to a new topic for about `seconds`.
    pub(crate) fn produce(
        &mut self,
        cluster: &mut Cluster,
        step: &Step,
        payload: &str,
        properties: &str,
        seconds: u64,
    ) -> Result<Outcome> {
        if !self.dir.join(payload).exists() {
            self.ask(cluster, &format!("payloads {payload} {payload}"), 0)?;
        }
        self.delete_topic(cluster)?;
        let target = target(cluster, step);
        let settings = [cluster.system.topic_config(), step.topic_setting.as_slice()].concat();
        self.ask(
            cluster,
            &format!("create {target} {} {}", step.partitions, settings.join(" ")),
            0,
        )?;
        cluster.topic = Some(step.topic(cluster.system));
        let request = |records| format!("produce {target} {records} {payload} {properties}");
        let key = (cluster.system, step.name, step.topic_setting);
        let rate = match self.rates.get(&key) {
            Some(rate) => *rate,
            None => {
                let rough = self.ask(cluster, &request(RECORDS_MIN), 1)?.per_second;
                self.ask(cluster, &request(records(rough, 1)), 1)?.per_second
            }
        };
        let records = records(rate, seconds);
        rustix::fs::sync();
        let before = snapshot(cluster)?;
        let Answer { per_second, latency } = self.ask(cluster, &request(records), seconds)?;
        self.rates.insert(key, per_second);
        Ok(Outcome {
            sent: records,
            acked: records,
            in_flight_most: BUFFER_BYTES / u64::from(step.record_bytes),
            acked_per_second: per_second,
            acked_mb_per_second: per_second * f64::from(step.record_bytes) / 1e6,
            publish: latency,
            ..self.outcome(cluster, &before, records, per_second)?
        })
    }

    /// Reads `records` from the start of a topic, again and again until `seconds` have passed.
    pub(crate) fn consume(
        &mut self,
        cluster: &Cluster,
        step: &Step,
        records: u64,
        seconds: u64,
    ) -> Result<Outcome> {
        let request = format!("consume {} {records}", target(cluster, step));
        rustix::fs::sync();
        let (before, started) = (snapshot(cluster)?, Instant::now());
        let (mut passes, mut seconds_per_record) = (0_u32, 0.0);
        while started.elapsed().as_secs() < seconds {
            seconds_per_record += self.ask(cluster, &request, seconds)?.per_second.recip();
            passes += 1;
        }
        let read = records * u64::from(passes);
        let read_per_second = f64::from(passes) / seconds_per_record;
        let read_mb_per_second = read_per_second * f64::from(step.record_bytes) / 1e6;
        let groups = vec![Read { read, read_per_second, read_mb_per_second, ..Read::default() }];
        Ok(Outcome { groups, ..self.outcome(cluster, &before, read, read_per_second)? })
    }

    #[expect(clippy::cast_precision_loss, reason = "counts of a run fit a float")]
    fn outcome(
        &self,
        cluster: &Cluster,
        before: &Snapshot,
        records: u64,
        per_second: f64,
    ) -> Result<Outcome> {
        let usage = snapshot(cluster)?.since(before, self.pid(), &[std::process::id()]);
        // Costs are divided by the rate times the duration, which must give the number of records.
        let usage = Usage { seconds: records as f64 / per_second, ..usage };
        Ok(Outcome { is_drained: true, is_read: true, usage, ..Outcome::default() })
    }

    fn ask(&mut self, cluster: &Cluster, request: &str, seconds: u64) -> Result<Answer> {
        let line = self.exchange(cluster, request, ANSWER_SECONDS + 3 * seconds);
        if line.is_err() {
            // A late answer would be mistaken for that of the next request.
            self.kill();
        }
        let answer = line.and_then(|line| match line.strip_prefix("ok ") {
            Some(json) => Ok(serde_json::from_str(json)?),
            None => bail!(line),
        });
        answer.with_context(|| format!("{request} (see {})", self.log.display()))
    }

    fn exchange(&mut self, cluster: &Cluster, request: &str, limit: u64) -> Result<String> {
        writeln!(self.child.stdin.as_mut().context("Kafka's tools exited")?, "{request}")?;
        let started = Instant::now();
        loop {
            match self.answers.recv_timeout(POLL_INTERVAL) {
                Ok(line) => return Ok(line),
                Err(RecvTimeoutError::Disconnected) => bail!("Kafka's tools exited"),
                Err(RecvTimeoutError::Timeout) => {}
            }
            shell::check_not_stopped()?;
            generator::check_free_space(&cluster.dirs())?;
            ensure!(started.elapsed().as_secs() < limit, "no answer within {limit} s");
        }
    }

    fn kill(&mut self) {
        // The process may already have exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Drop for KafkaTools {
    fn drop(&mut self) {
        self.kill();
        drop(std::fs::remove_dir_all(&self.dir));
    }
}

/// The servers and the topic of a request.
fn target(cluster: &Cluster, step: &Step) -> String {
    format!("{} {}", cluster.addresses.join(","), step.topic(cluster.system))
}

fn snapshot(cluster: &Cluster) -> Result<Snapshot> {
    Snapshot::take(&cluster.pids(), Some(cluster.flushed_dir()), Vec::new())
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a positive estimate")]
fn records(per_second: f64, seconds: u64) -> u64 {
    (per_second as u64 * seconds).max(RECORDS_MIN)
}
