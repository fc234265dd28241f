//! The workload of a run: appenders, readers, a consumer group and administrative queries. All of
//! their calls are recorded in the history.
//!
//! The recorder blocks if its file is slower than the load. Its writer has a dedicated thread, so a
//! runtime worker that blocks on it only delays the load briefly.

mod access;
mod admin;
mod appender;
mod archive;
mod fetcher;
mod kafka_member;
mod last_reads;
mod member;
mod observer;
mod payload;
mod place;
mod raw_client;
mod refusal;
mod replayer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use quipu_client::{Client, NewTopic, NodeId};
use quipu_runtime::Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::{Cluster, Servers};
use crate::history::{Event, Limits, Recorder};
use crate::nemesis::Leads;
use crate::say::say;
pub(crate) use access::grant;
use admin::Admin;
use appender::Appender;
use archive::ReleaseObserver;
pub(crate) use archive::archive_topics;
use fetcher::{Fetcher, Rewind};
use member::{MemberEnv, Protocol};
use observer::Observer;
use place::{EVENTS, SETTINGS, TOPICS, Topic, WorkloadPartition};
use raw_client::RawClient;
use replayer::Replayer;

/// Number of appenders per partition of the topic that the group reads. Other topics have one.
const APPENDERS: usize = 2;
/// Total number of shares into which the append rate is divided. An appender of the topic that the
/// group reads gets two shares. Every other appender gets one share, because its topic is less
/// likely to reveal anomalies.
const SHARES: u32 = 23;
/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The sessions that read with plain fetches.
const FETCHERS: &[Rewind] = &[Rewind::Short, Rewind::Short];
/// The same if the topics are archived.
const ARCHIVE_FETCHERS: &[Rewind] = &[Rewind::Short, Rewind::Anywhere, Rewind::Never];
/// Number of members in the consumer group. One uses the Kafka port.
const MEMBERS: u64 = 3;

/// The topics of the load.
pub(crate) fn topic_names() -> impl Iterator<Item = &'static str> {
    TOPICS.into_iter().map(|topic| topic.name)
}

/// Creates the workload's topics.
pub(crate) async fn create_topics(client: &Client) -> Result<()> {
    for topic in TOPICS {
        let new = NewTopic::new(topic.name).partitions(topic.partitions);
        let settings = SETTINGS.iter().chain(topic.settings);
        let new = settings.fold(new, |new, (key, value)| new.set(*key, *value));
        client.admin().create_topic(new).await?;
    }
    Ok(())
}

/// A running workload.
#[derive(Debug)]
pub(crate) struct Workload {
    tasks: JoinSet<Result<()>>,
    members: Vec<JoinHandle<Result<()>>>,
    stop: watch::Sender<bool>,
    leads: watch::Receiver<Leads>,
    acked: Arc<AtomicU64>,
    kafka_commits: Arc<AtomicU64>,
    has_released_early: Arc<AtomicBool>,
}

impl Workload {
    /// Starts the workload. Its topics must already exist.
    pub(crate) async fn start(
        recorder: &Recorder,
        cluster: &Cluster,
        seed: u64,
        rate: u32,
    ) -> Result<Self> {
        let servers = cluster.load_user();
        let client = servers.connect().await?;
        for topic in TOPICS.iter().filter(|topic| topic.is_aging()) {
            recorder.observe(None, Event::Topic(topic.retention()));
        }
        let (stop, stopped) = watch::channel(false);
        let (leads_in, leads) = watch::channel(Leads::new());
        let observer = Observer::new(recorder.clone(), client.clone(), leads_in).await?;
        let (tasks, members, acked) = (JoinSet::new(), Vec::new(), Arc::default());
        let mut load = Self {
            tasks,
            members,
            stop,
            leads,
            acked,
            kafka_commits: Arc::default(),
            has_released_early: Arc::default(),
        };
        load.tasks.spawn(observer.run(stopped.clone()));
        load.tasks.spawn(print_progress(load.acked.clone(), stopped.clone()));
        load.append(recorder, &servers, rate, &stopped).await?;
        load.read(recorder, cluster, &client, seed, &stopped)?;
        if cluster.has_archive() {
            load.read_archive(recorder, cluster, seed, &stopped).await?;
        }

        let env = MemberEnv {
            servers,
            recorder: recorder.clone(),
            stop: stopped,
            grants: Arc::default(),
            kafka_servers: cluster.operator(),
            kafka_commits: load.kafka_commits.clone(),
        };
        for number in 0..MEMBERS {
            let protocol = if number == 0 { Protocol::Kafka } else { Protocol::Native };
            let seed = seed.wrapping_mul(MEMBERS).wrapping_add(number);
            load.members.push(env.spawn_member_slot(protocol, seed)?);
        }
        Ok(load)
    }

    async fn append(
        &mut self,
        recorder: &Recorder,
        servers: &Servers,
        rate: u32,
        stopped: &watch::Receiver<bool>,
    ) -> Result<()> {
        let numbers = Arc::new(AtomicU64::new(1));
        let client = servers.connect().await?;
        for topic in TOPICS {
            let count = if topic == EVENTS { APPENDERS } else { 1 };
            for place in WorkloadPartition::all_of(topic).flat_map(|place| vec![place; count]) {
                let appender = Appender {
                    session: recorder.session(None),
                    place,
                    acks: topic.acks,
                    pace: pace(topic, rate),
                    patience: servers.patience,
                    numbers: numbers.clone(),
                    acked: self.acked.clone(),
                };
                self.tasks.spawn(appender.run(client.clone(), stopped.clone()));
            }
        }
        Ok(())
    }

    fn read(
        &mut self,
        recorder: &Recorder,
        cluster: &Cluster,
        client: &Client,
        seed: u64,
        stopped: &watch::Receiver<bool>,
    ) -> Result<()> {
        let mut rng = Rng::seeded(seed);
        let fetchers = if cluster.has_archive() { ARCHIVE_FETCHERS } else { FETCHERS };
        for &rewind in fetchers {
            let (session, raw) = (recorder.session(None), RawClient::new(cluster)?);
            let rng = Rng::seeded(rng.next_u64());
            self.tasks.spawn(Fetcher { session, rng, raw, rewind }.run(stopped.clone()));
        }
        let (session, raw) = (recorder.session(None), RawClient::new(cluster)?);
        let admin = Admin { session, rng, raw, client: client.clone(), starts: BTreeMap::new() };
        self.tasks.spawn(admin.run(stopped.clone()));
        Ok(())
    }

    async fn read_archive(
        &mut self,
        recorder: &Recorder,
        cluster: &Cluster,
        seed: u64,
        stopped: &watch::Receiver<bool>,
    ) -> Result<()> {
        let client = cluster.operator().connect().await?;
        for node in cluster.ids() {
            let observer = ReleaseObserver {
                session: recorder.session(Some(node)),
                client: client.clone(),
                node: NodeId::new(node),
                has_released_early: self.has_released_early.clone(),
            };
            self.tasks.spawn(observer.run(stopped.clone()));
        }

        let session = recorder.session(None);
        let replayer = Replayer { session, client, rng: Rng::seeded(seed), ends: BTreeMap::new() };
        self.tasks.spawn(replayer.run(stopped.clone()));
        Ok(())
    }

    /// Whether the history has a replica that released unarchived records.
    pub(crate) fn has_released_early(&self) -> bool {
        self.has_released_early.load(Ordering::Relaxed)
    }

    /// Watches how many partitions each node leads.
    pub(crate) fn leads(&self) -> watch::Receiver<Leads> {
        self.leads.clone()
    }

    /// The number of records that were acknowledged so far.
    pub(crate) fn acked(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    /// Whether the workload has done enough for the run to be conclusive.
    pub(crate) fn has_reached(&self, limits: &Limits) -> bool {
        self.acked() >= limits.acked_min
            && self.kafka_commits.load(Ordering::Relaxed) >= limits.kafka_commits_min
    }

    /// Stops the workload and resolves once the last response is recorded.
    pub(crate) async fn stop(mut self) -> Result<()> {
        self.stop.send_replace(true);
        while let Some(ended) = self.tasks.join_next().await {
            ended.context("a workload task failed")??;
        }
        for member in self.members {
            let ended = tokio::task::spawn_blocking(move || member.join()).await?;
            ended.map_err(|_panic| anyhow!("a member of the group panicked"))??;
        }
        Ok(())
    }
}

/// Prints the workload's progress periodically.
async fn print_progress(acked: Arc<AtomicU64>, mut stopped: watch::Receiver<bool>) -> Result<()> {
    let mut pace = tokio::time::interval(PROGRESS_INTERVAL);
    let begun = pace.tick().await;
    loop {
        tokio::select! {
            biased;
            _ = stopped.changed() => return Ok(()),
            _ = pace.tick() => {}
        }
        let (acked, passed) = (acked.load(Ordering::Relaxed), begun.elapsed().as_secs_f64());
        say(&format!("{passed:>5.1} s  {acked} records acknowledged"));
    }
}

/// Minimum interval between two appends of one appender.
fn pace(topic: Topic, rate: u32) -> Duration {
    let shares = if topic == EVENTS { 2 } else { 1 };
    Duration::from_secs(1) * SHARES / (rate * shares)
}

/// Compares the replicas while they still have segments, and then waits until they have released
/// them, so that the final reads of all workloads use the archive.
pub(crate) async fn release_all(
    recorder: &Recorder,
    cluster: &Cluster,
    client: &Client,
    hold: Duration,
) -> Result<()> {
    last_reads::compare(recorder, client, 0).await?;
    archive::release_and_verify(client, &cluster.ids(), hold).await
}

/// Reads everything once more and compares the replicas.
pub(crate) async fn finish(recorder: &Recorder, cluster: &Cluster, client: &Client) -> Result<()> {
    last_reads::read_all(recorder, &mut RawClient::new(cluster)?).await?;
    last_reads::compare(recorder, client, 1).await
}
