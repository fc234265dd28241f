//! Clients of the Kafka port that copy records between topics in transactions, and committed
//! readers. They run as tasks of the suite, so the order of their lines is the order in time.

mod copier;

use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::{Client, NewTopic};
use quipu_runtime::Rng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Servers};
use crate::history::{CommittedRead, Event, Note, Recorder, ServiceSeen, Session};
use crate::kafka::{Kafka, Place};
use crate::patience::Patience;
use copier::Copier;

/// The name of the service, and of the group that all copiers stage their positions in.
pub(crate) const GROUP: &str = "transacts";
const COPIERS: u32 = 4;
/// The topics and their numbers of partitions. Every copier writes to all partitions, and copies
/// two of [`ORIGINALS`].
const ORIGINALS: (&str, u32) = ("originals", 2 * COPIERS);
const COPIES: (&str, u32) = ("copies", 2);
/// The pause after a transaction, a read or an error.
const PACE: Duration = Duration::from_millis(50);
/// How long transactions may stay open after their clients have stopped. It exceeds their timeout
/// plus the time that the check for orphans needs.
const END_WAIT: Duration = Duration::from_secs(60);
/// How long a node may take to load records from a healthy bucket.
const LOAD_WAIT: Duration = Duration::from_secs(10);

pub(crate) async fn create(client: &Client) -> Result<()> {
    for (name, partitions) in [ORIGINALS, COPIES] {
        client.admin().create_topic(NewTopic::new(name).partitions(partitions)).await?;
    }
    Ok(())
}

/// The running copiers and a reader. Dropping this value stops them.
#[derive(Debug)]
pub(crate) struct Transactions {
    tasks: JoinSet<!>,
    servers: Servers,
    session: Session,
}

impl Transactions {
    pub(crate) fn start(recorder: &Recorder, cluster: &Cluster) -> Self {
        let (mut tasks, servers) = (JoinSet::new(), cluster.operator());
        for index in 0..COPIERS {
            tasks.spawn(Copier::new(index, Kafka::new(&servers), recorder.session(None)).run());
        }
        tasks.spawn(read(Kafka::new(&servers), recorder.session(None)));
        Self { tasks, servers, session: recorder.session(None) }
    }

    /// Stops the copiers in the middle of their transactions, which the cluster must then end.
    pub(crate) async fn stop(&mut self) -> Result<()> {
        self.tasks.abort_all();
        while let Some(Err(ended)) = self.tasks.join_next().await {
            ensure!(ended.is_cancelled(), "a client of the Kafka port failed: {ended}");
        }
        if self.servers.patience == Patience::Patient {
            // The open transactions would time out only after minutes, so new instances abort them.
            for index in 0..COPIERS {
                let kafka = Kafka::new(&self.servers);
                Copier::new(index, kafka, self.session.clone()).init(false).await?;
            }
        }
        Ok(())
    }

    /// Reads each partition and the group's position in it, after [`Self::stop`].
    pub(crate) async fn finish(self) -> Result<()> {
        let mut kafka = Kafka::new(&self.servers);
        let deadline = Instant::now() + END_WAIT;
        for place in places() {
            let end = kafka.end(place).await?;
            let read = read_to(&mut kafka, place, end, deadline).await?;
            let position = loop {
                let position = kafka.position(GROUP, place).await?;
                if position.is_some() || Instant::now() > deadline {
                    break position;
                }
                sleep(PACE).await;
            };
            note(&self.session, Note::FinalLog { read, end, position });
        }
        Ok(())
    }
}

/// Reads a partition from its start to `end`, or to a transaction that is open after the deadline.
async fn read_to(
    kafka: &mut Kafka,
    place: Place,
    end: u64,
    deadline: Instant,
) -> Result<CommittedRead> {
    let mut read = kafka.read(place, 0).await?;
    let mut progressed = Instant::now();
    while read.next < end {
        let CommittedRead { next, records, .. } = kafka.read(place, read.next).await?;
        if next != read.next {
            read.next = next;
            read.records.extend(records);
            progressed = Instant::now();
            continue;
        }

        if Instant::now() > deadline {
            // A fetch is also empty while the node loads its records from the archive.
            let is_loading = kafka.stable_end(place).await? > read.next;
            if !is_loading || progressed.elapsed() > LOAD_WAIT {
                break;
            }
        }
        sleep(PACE).await;
    }
    Ok(read)
}

fn places() -> impl Iterator<Item = Place> {
    let of_topic = |(topic, count)| (0..count).map(move |index| Place::new(topic, index));
    [ORIGINALS, COPIES].into_iter().flat_map(of_topic)
}

/// Follows all partitions. It sometimes rereads one, whose records may have reached the leader in a
/// snapshot or a move since.
async fn read(mut kafka: Kafka, session: Session) -> ! {
    let mut rng = Rng::from_entropy();
    loop {
        for place in places() {
            if let Ok(read) = kafka.follow(place, rng.below(20) == 0).await {
                note(&session, Note::Read { by: None, read });
            }
            sleep(PACE).await;
        }
    }
}

fn note(session: &Session, note: Note) {
    session.observe(Event::Service(ServiceSeen { name: GROUP.to_owned(), note }));
}
