//! Collects the records of all requests, and writes them to the local file.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use quipu_access::{AccessError, Action, Principal};
use quipu_audit::{Kind, Outcome, Record};
use quipu_node::Node;
use quipu_runtime::run_blocking;
use quipu_types::{Offset, PartitionId, TimestampMs, TopicId};
use tokio::sync::{Notify, watch};

use super::failures::Failures;
use super::spool::{Spool, Status};
use super::traffic::{Events, Traffic};
use crate::metrics;

/// Maximum number of audit records that wait in memory to be written to the local file. Further
/// records are lost, and counted.
const QUEUE_MAX: usize = 10_000;
/// The period in which repeated logins of one caller get a single audit record. Every gRPC call
/// presents its credential again, and would otherwise be recorded as a login.
const LOGIN_PERIOD: Duration = Duration::from_secs(3_600);
/// Maximum number of callers whose recent login is remembered. At this limit all are forgotten, so
/// their next logins are recorded again.
const LOGINS_MAX: usize = 50_000;
/// Maximum number of claimed addresses, and separately of certificates or JWTs, for which one
/// caller gets further login records within a [`LOGIN_PERIOD`]. A caller can present any number of
/// them, and could otherwise fill the log.
const LOGIN_VARIANTS_MAX: usize = 32;
/// How long the topic `__audit` must have accepted no records before the node warns. A shorter
/// stall, as during an election, is normal.
pub(super) const STALL_WARNING: Duration = Duration::from_secs(30);

/// The `audit.*` settings of a node whose audit log is on.
#[derive(Clone, Debug)]
pub struct AuditConfig {
    /// The directory of the local file.
    pub dir: PathBuf,
    /// Maximum bytes of records that wait in the local file until the topic `__audit` stores them.
    pub file_bytes: usize,
    /// What the node does once `file_bytes` is reached.
    pub when_full: WhenFull,
    /// Interval at which accumulated offset ranges and repeated failures are recorded, and the head
    /// of the node's hash chain is reported to the metadata group.
    pub interval: Duration,
    /// The least `retention-time` of the topic.
    pub retention_ms: u64,
    /// Whether the topic is archived.
    pub is_archived: bool,
}

/// What a node does while it cannot store audit records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// It serves all requests, and counts the lost records.
    Continue,
    /// It rejects new logins and administrative calls.
    Refuse,
}

/// The identity of a caller in audit records.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Actor {
    /// Its name.
    pub principal: Principal,
    /// How it was authenticated.
    pub credential: String,
    /// Where it connected from.
    pub address: Option<IpAddr>,
    /// The address that it claims to act for, if [`Recorder::log_in`] has admitted that.
    pub claimed_address: Option<IpAddr>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct TrafficKey {
    actor: Arc<Actor>,
    kind: Kind,
    outcome: Outcome,
    topic: TopicId,
    group: Option<Arc<str>>,
}

/// A login that has a record in the current period. The times are from the monotonic clock.
struct RecentLogin {
    recorded_at: Duration,
    used_at: Duration,
    /// The claimed addresses of the records since `recorded_at`.
    claimed_addresses: Vec<Option<IpAddr>>,
    /// The hashes of the certificates or JWTs that were recorded since `recorded_at`.
    identities: Vec<u64>,
}

/// Adds a value unless the list has it or is full. Returns whether it was added.
fn insert_variant<T: PartialEq>(list: &mut Vec<T>, value: T) -> bool {
    let is_added = list.len() < LOGIN_VARIANTS_MAX && !list.contains(&value);
    if is_added {
        list.push(value);
    }
    is_added
}

#[derive(Default)]
struct Queue {
    records: Vec<Record>,
    lost_records: u64,
}

/// A period during which the topic `__audit` accepts no records.
#[derive(Clone)]
pub(super) struct Stall {
    /// When the stall began, on the monotonic clock.
    pub(super) since: Duration,
    pub(super) why: String,
}

/// What a flush writes to the file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FlushScope {
    /// The queued records, and the offset ranges only if they use too much memory.
    Queue,
    /// The queued records, the offset ranges and the repeated failures.
    Interval,
}

/// The audit log of a node.
pub struct Recorder {
    node: Arc<Node>,
    /// The node's `audit.*` settings.
    pub(super) config: AuditConfig,
    queue: Mutex<Queue>,
    failures: Mutex<Failures>,
    traffic: Mutex<Traffic<TrafficKey>>,
    logins: Mutex<HashMap<Arc<Actor>, RecentLogin>>,
    /// Wakes the task that writes the file.
    pub(super) has_work: Notify,
    spool: Arc<tokio::sync::Mutex<Spool>>,
    /// The progress of the local file.
    pub(super) status: watch::Sender<Status>,
    pub(super) stall: watch::Sender<Option<Stall>>,
}

impl Recorder {
    /// Creates a recorder that writes to `spool`.
    pub(super) fn new(node: Arc<Node>, config: AuditConfig, spool: Spool) -> Self {
        Self {
            node,
            config,
            queue: Mutex::default(),
            failures: Mutex::default(),
            traffic: Mutex::default(),
            logins: Mutex::default(),
            has_work: Notify::new(),
            status: watch::Sender::new(spool.status()),
            spool: Arc::new(tokio::sync::Mutex::new(spool)),
            stall: watch::Sender::new(None),
        }
    }

    /// The time for a new record.
    pub fn now(&self) -> TimestampMs {
        self.node.cluster_time()
    }

    /// A record of the current time, which names the actor if there is one.
    pub fn new_record(&self, actor: Option<&Actor>, kind: Kind, outcome: Outcome) -> Record {
        Record {
            principal: actor.map(|actor| actor.principal.to_string()),
            credential: actor.map(|actor| actor.credential.clone()),
            address: actor.and_then(|actor| actor.address).map(|address| address.to_string()),
            claimed_address: actor.and_then(|actor| actor.claimed_address).map(|it| it.to_string()),
            ..Record::new(self.now(), kind, outcome)
        }
    }

    /// Queues a record. It is on disk after the next flush.
    pub fn add(&self, record: Record) {
        let mut queue = self.queue.lock();
        if queue.records.len() < QUEUE_MAX {
            queue.records.push(record);
        } else {
            queue.lost_records += 1;
        }
        self.has_work.notify_one();
    }

    /// Records a failure, merged with its repetitions. Returns whether a record was queued.
    pub fn add_failure(&self, record: Record) -> bool {
        let now = self.node.clock.monotonic();

        let first_occurrence = self.failures.lock().add(record, now);
        let Some(record) = first_occurrence else { return false };
        self.add(record);
        true
    }

    /// Records a rejected login. `principal` is known if the credential is genuine but no longer valid.
    pub fn add_failed_login(
        &self,
        principal: Option<Principal>,
        mechanism: &str,
        address: Option<IpAddr>,
        claimed_address: Option<IpAddr>,
        why: String,
    ) {
        self.add_failure(Record {
            principal: principal.map(|principal| principal.to_string()),
            credential: Some(mechanism.to_owned()),
            address: address.map(|address| address.to_string()),
            claimed_address: claimed_address.map(|address| address.to_string()),
            detail: Some(why),
            ..self.new_record(None, Kind::Login, Outcome::Failed)
        });
    }

    /// Checks that an administrative call or a new login may proceed.
    pub fn admit(&self) -> Result<(), AccessError> {
        if self.config.when_full == WhenFull::Refuse && self.status.borrow().is_full {
            return Err(AccessError::AuditFull);
        }
        Ok(())
    }

    /// With `audit.when-full = refuse`, flushes a record that an administrative call starts, and
    /// rejects the call if that fails. After a crash or with a full disk, the log may then lack the
    /// call's outcome, but it shows that the call was made. Cancel-safe.
    pub async fn record_start(self: &Arc<Self>, call: &Record) -> Result<(), AccessError> {
        if self.config.when_full != WhenFull::Refuse {
            return Ok(());
        }

        let detail = format!("started: {:.8000}", call.detail.as_deref().unwrap_or_default());
        let record = Record { detail: Some(detail), ..call.clone() };
        let now = self.now();
        let storing = self.with_spool(move |spool| {
            spool.append(vec![record], now)?;
            Ok(!spool.has_write_failed())
        });
        let is_stored = storing.await.unwrap_or(false);
        if is_stored { Ok(()) } else { Err(AccessError::AuditFull) }
    }

    /// Records a login, unless the same one was recorded recently. While logins are refused, known
    /// callers and nodes still pass, so that events continue to flow.
    ///
    /// Returns the actor with the claimed address, unless it has claimed too many others.
    pub fn log_in(
        &self,
        actor: &Arc<Actor>,
        claimed_address: Option<IpAddr>,
        identity: Option<&str>,
    ) -> Result<Arc<Actor>, AccessError> {
        let claiming_actor = match claimed_address {
            Some(_) => Arc::new(Actor { claimed_address, ..Actor::clone(actor) }),
            None => Arc::clone(actor),
        };

        let now = self.node.clock.monotonic();
        let mut logins = self.logins.lock();
        let identity_hash = logins.hasher().hash_one(identity);
        let new_period = || RecentLogin {
            recorded_at: now,
            used_at: now,
            claimed_addresses: vec![claimed_address],
            identities: vec![identity_hash],
        };

        let mut needs_record = true;
        let mut is_claim_kept = true;
        if let Some(login) = logins.get_mut(actor) {
            login.used_at = now;
            if self.admit().is_err() {
                // The file is full. A known caller is admitted without a new record.
                needs_record = false;
            } else if now.saturating_sub(login.recorded_at) >= LOGIN_PERIOD {
                *login = new_period();
            } else {
                let is_new_address = insert_variant(&mut login.claimed_addresses, claimed_address);
                let is_new_identity = insert_variant(&mut login.identities, identity_hash);
                needs_record = is_new_address || is_new_identity;
            }
            is_claim_kept = login.claimed_addresses.contains(&claimed_address);
        } else {
            if !actor.principal.is_node() {
                self.admit()?;
            }
            if logins.len() >= LOGINS_MAX {
                logins.clear();
            }
            logins.insert(Arc::clone(actor), new_period());
        }

        if needs_record {
            let record = self.new_record(Some(&claiming_actor), Kind::Login, Outcome::Ok);
            self.add(Record { detail: identity.map(str::to_owned), ..record });
        }
        Ok(if is_claim_kept { claiming_actor } else { Arc::clone(actor) })
    }

    /// Records offsets that a caller has read.
    pub fn add_read(&self, actor: &Arc<Actor>, partition: PartitionId, offsets: Range<u64>) {
        self.add_consumed(actor, Kind::Read, Outcome::Ok, None, partition, offsets);
    }

    /// Records offsets that a caller has committed for a group or a queue.
    pub fn add_committed(
        &self,
        actor: &Arc<Actor>,
        outcome: Outcome,
        group: &Arc<str>,
        partition: PartitionId,
        offsets: Range<u64>,
    ) {
        self.add_consumed(actor, Kind::Commit, outcome, Some(group), partition, offsets);
    }

    /// Records that a caller has moved a group's position from the end of `offsets` to their start.
    pub fn add_rewound(
        &self,
        actor: &Arc<Actor>,
        outcome: Outcome,
        group: &Arc<str>,
        partition: PartitionId,
        offsets: Range<u64>,
    ) {
        self.add_consumed(actor, Kind::Rewind, outcome, Some(group), partition, offsets);
    }

    fn add_consumed(
        &self,
        actor: &Arc<Actor>,
        kind: Kind,
        outcome: Outcome,
        group: Option<&Arc<str>>,
        partition: PartitionId,
        offsets: Range<u64>,
    ) {
        if offsets.is_empty() {
            return;
        }

        let key = TrafficKey {
            actor: Arc::clone(actor),
            kind,
            outcome,
            topic: partition.topic,
            group: group.cloned(),
        };
        self.add_events(key, Events::At { partition: partition.index.get(), offsets });
    }

    fn add_events(&self, key: TrafficKey, events: Events) {
        // The traffic of nodes is not recorded. Their canaries publish and read continuously, and
        // would add audit records in every interval.
        if key.actor.principal.is_node() {
            return;
        }

        let TrafficKey { kind, outcome, topic, .. } = key;
        let actor = Arc::clone(&key.actor);
        let group = key.group.clone();
        let new_record = || {
            let name = self.node.image().topic_by_id(&topic).map(|topic| topic.name.to_string());
            let action = if kind == Kind::Publish { Action::Publish } else { Action::Subscribe };
            Record {
                since: Some(self.now()),
                action: name.as_ref().map(|name| format!("{}:{name}", action.name())),
                topic: name,
                topic_id: Some(topic.to_string()),
                group: group.as_deref().map(str::to_owned),
                ..self.new_record(Some(&actor), kind, outcome)
            }
        };

        let mut traffic = self.traffic.lock();
        traffic.add(key, events, new_record);
        if traffic.is_large() {
            self.has_work.notify_one();
        }
    }

    /// Flushes the queued records to disk. Concurrent calls share one flush. Cancel-safe.
    pub(super) async fn flush_queue(self: &Arc<Self>) {
        self.flush(FlushScope::Queue).await;
    }

    /// Flushes the queued records, the offset ranges and the repeated failures. Cancel-safe.
    pub(super) async fn end_interval(self: &Arc<Self>) {
        self.flush(FlushScope::Interval).await;
    }

    async fn flush(self: &Arc<Self>, scope: FlushScope) {
        let ends_interval = scope == FlushScope::Interval;
        let this = Arc::clone(self);
        self.with_spool(move |spool| {
            let Queue { mut records, lost_records } = std::mem::take(&mut *this.queue.lock());
            spool.count_lost(lost_records);

            let now = this.now();
            if ends_interval {
                let monotonic = this.node.clock.monotonic();
                this.logins
                    .lock()
                    .retain(|_, login| monotonic.saturating_sub(login.used_at) < LOGIN_PERIOD);
                records.extend(this.failures.lock().drain());
            }
            if ends_interval || this.traffic.lock().is_large() {
                let traffic = std::mem::take(&mut *this.traffic.lock());
                let (traffic_records, lost_ranges) = traffic.into_records();
                records.extend(
                    traffic_records.into_iter().map(|record| Record { time: now, ..record }),
                );
                spool.count_lost(lost_ranges);
            }

            spool.append(records, now)
        })
        .await;
    }

    /// Runs `work` on the blocking pool. If it fails, the result is `None` and the node stops, as
    /// after a failed flush of the journal.
    pub(super) async fn with_spool<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Spool) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let this = Arc::clone(self);
        let mut spool = Arc::clone(&self.spool).lock_owned().await;
        let job = run_blocking(move || {
            let result = work(&mut spool);
            if let Err(error) = &result {
                let dir = this.config.dir.display();
                this.node.tasks.fatal().stop_node(format!("the audit file in {dir}: {error}"));
            }
            this.publish_status(spool.status());
            result.ok()
        });
        // The job is lost only if it panics or the runtime shuts down.
        job.await.ok().flatten()
    }

    fn publish_status(&self, status: Status) {
        let is_full = status.is_full;
        metrics::audit_waiting(status.written_bytes - status.shipped_bytes);
        metrics::set_audit_full(is_full);

        let was_full = self.status.send_replace(status).is_full;
        if is_full && !was_full {
            let when_full = self.config.when_full;
            tracing::error!(?when_full, "the audit file is full, so audit records are lost");
        } else if was_full && !is_full {
            tracing::info!("the audit file accepts records again");
            self.has_work.notify_one();
        }
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorder").field("config", &self.config).finish_non_exhaustive()
    }
}

/// A batch that was submitted to its shard. It is recorded when this is dropped, so a client cannot
/// avoid the record by disconnecting before the acknowledgement.
#[derive(Debug)]
pub struct Publishing {
    /// The audit log that gets the record.
    pub recorder: Arc<Recorder>,
    /// The publisher.
    pub actor: Arc<Actor>,
    /// Where the batch is appended.
    pub partition: PartitionId,
    /// The number of events; 0 once it is certain that none was stored.
    pub count: u64,
    /// The offset of the first event, once it is known.
    pub base: Option<Offset>,
}

impl Drop for Publishing {
    fn drop(&mut self) {
        let Self { partition, count, base, .. } = *self;
        if count == 0 {
            return;
        }

        let (outcome, events) = match base.map(Offset::get) {
            Some(base) => {
                let offsets = base..base + count;
                (Outcome::Ok, Events::At { partition: partition.index.get(), offsets })
            }
            None => (Outcome::Unknown, Events::Counted(count)),
        };

        let actor = Arc::clone(&self.actor);
        let topic = partition.topic;
        let key = TrafficKey { actor, kind: Kind::Publish, outcome, topic, group: None };
        self.recorder.add_events(key, events);
    }
}
