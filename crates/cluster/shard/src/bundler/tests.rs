//! Tests the bundler's decisions against a Raft group that the test controls.

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_partition::AppendRefused;
use quipu_types::{Offset, PartitionId, Progress, ShardId};
use tokio::sync::{Notify, oneshot, watch};

use super::*;
use crate::bundle::PartitionControl;
use crate::replication::OnFlushed;
use crate::test_batch::{batch, batch_of, partition};

type Reply = Result<(LogIndex, Bytes), ProposalFailure>;

/// One proposal, for the test to complete.
struct Call {
    bundle: Bundle,
    on_flushed: Option<OnFlushed>,
    reply: oneshot::Sender<Reply>,
}

/// A fake Raft group that the test controls.
struct FakeReplication {
    proposer_role: watch::Sender<ProposerRole<()>>,
    live: Mutex<Live>,
    flushed_by: Mutex<Option<usize>>,
    hosted: Mutex<BTreeSet<PartitionId>>,
    calls: Mutex<Vec<Call>>,
    called: Notify,
    /// The bytes of appends in each bundle, as reported through `record_latency`.
    recorded_bytes: Mutex<Vec<usize>>,
}

impl Replication for FakeReplication {
    type Witness = ();

    fn proposer_role(&self) -> ProposerRole<()> {
        *self.proposer_role.borrow()
    }

    fn leader_ready(&self) -> BoxFuture<'static, ()> {
        let mut proposer_role = self.proposer_role.subscribe();
        Box::pin(async move {
            let _ = proposer_role
                .wait_for(|proposer_role| *proposer_role != ProposerRole::LeaderNotReady)
                .await;
        })
    }

    fn live(&self) -> Live {
        *self.live.lock()
    }

    fn progress(&self, partition: PartitionId) -> Option<Progress> {
        self.hosted.lock().contains(&partition).then(Progress::default)
    }

    fn flushed_by(&self, _index: LogIndex) -> Option<usize> {
        *self.flushed_by.lock()
    }

    fn record_latency(&self, bytes: usize, _took: Duration) {
        self.recorded_bytes.lock().push(bytes);
    }

    fn propose(
        &self,
        (): (),
        bundle: Bundle,
        on_flushed: Option<OnFlushed>,
    ) -> BoxFuture<'static, Applied> {
        let (reply, replied) = oneshot::channel();
        self.calls.lock().push(Call { bundle, on_flushed, reply });
        self.called.notify_one();
        Box::pin(async move { replied.await.unwrap_or(Err(ProposalFailure::Lost)) })
    }
}

/// A running bundler and its inputs.
struct Bench {
    fake: Arc<FakeReplication>,
    queue: Arc<Queue<Waiting>>,
    proposing: Arc<RwLock<()>>,
    stop: Arc<Notify>,
    task: tokio::task::JoinHandle<()>,
}

impl Bench {
    #[expect(clippy::disallowed_methods, reason = "the test joins the task itself")]
    fn start() -> Self {
        let fake = Arc::new(FakeReplication {
            proposer_role: watch::Sender::new(ProposerRole::Leader(())),
            live: Mutex::new(Live { live: 3, voters: 3 }),
            flushed_by: Mutex::new(Some(0)),
            hosted: Mutex::new((0..10).map(partition).collect()),
            calls: Mutex::new(Vec::new()),
            called: Notify::new(),
            recorded_bytes: Mutex::default(),
        });
        let queue = Arc::new(Queue::new());
        let stop = Arc::new(Notify::new());
        let proposing = Arc::default();
        let bundler = Bundler {
            queue: Arc::clone(&queue),
            proposing: Arc::clone(&proposing),
            replication: Arc::clone(&fake),
            clock: Clock::fixed(42),
            metrics: ShardMetrics::new(ShardId::new(1)),
        };
        let stopped = Arc::clone(&stop);
        let task = tokio::spawn(async move { bundler.run(stopped.notified()).await });
        Self { fake, queue, proposing, stop, task }
    }

    fn append(&self, to: u32, acks: Acks, min_insync: u8) -> Answered {
        self.append_batch(to, batch(1, 1), acks, min_insync)
    }

    fn append_batch(
        &self,
        to: u32,
        batch: quipu_types::record::ValidatedBatch,
        acks: Acks,
        min_insync: u8,
    ) -> Answered {
        let (responder, answered) = oneshot::channel();
        let begun = Duration::ZERO;
        let responder = Some(responder);
        let waiter = AppendWaiter { acks, min_insync, log_append_time: None, begun, responder };
        let command = Command::Append { partition: partition(to), batch };
        let waiter = Waiter { responder: Responder::Append(waiter), _permit: None };
        let bytes = command.encoded_bytes();
        self.queue
            .push(partition(to), bytes, Waiting { command, waiter }, usize::MAX)
            .expect("the queue has capacity");
        answered
    }

    /// The next proposal.
    async fn call(&self) -> Call {
        let wait = async {
            loop {
                if let Some(call) = self.next_call() {
                    return call;
                }
                self.fake.called.notified().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), wait)
            .await
            .expect("a bundle is proposed within the timeout")
    }

    fn next_call(&self) -> Option<Call> {
        let mut calls = self.fake.calls.lock();
        (!calls.is_empty()).then(|| calls.remove(0))
    }

    fn set_role(&self, to: ProposerRole<()>) {
        self.fake.proposer_role.send_replace(to);
    }
}

type Answered = oneshot::Receiver<Result<Appended, AppendError>>;

async fn answer(answered: Answered) -> Result<Appended, AppendError> {
    tokio::time::timeout(Duration::from_secs(10), answered)
        .await
        .expect("the response arrives within the timeout")
        .expect("sent")
}

fn appended(base: u64) -> Outcome {
    Outcome::Appended(quipu_partition::Appended {
        base_offset: Offset::new(base),
        log_start: Offset::ZERO,
        high_watermark_after: Offset::new(base + 1),
        is_duplicate: false,
        max_timestamp: TimestampMs::new(5),
    })
}

fn applied(index: u64, outcomes: &[Outcome]) -> Reply {
    Ok((LogIndex::new(index), reply::encode(outcomes)))
}

#[tokio::test(start_paused = true)]
async fn a_lone_append_is_proposed_at_once_and_answered_with_its_offset() {
    let bench = Bench::start();
    let waiting = bench.append(1, Acks::Quorum, 2);
    let call = bench.call().await;
    assert_eq!(call.bundle.commands.len(), 1);
    assert_eq!(call.bundle.proposed_at, TimestampMs::new(42));
    call.on_flushed.expect("the flush is measured")();
    call.reply.send(applied(7, &[appended(30)])).unwrap();
    assert_eq!(answer(waiting).await.unwrap().base_offset, Some(Offset::new(30)));
    assert_eq!(
        bench.fake.recorded_bytes.lock().len(),
        1,
        "the latency is recorded, so that transfers can yield to appends"
    );
}

#[tokio::test(start_paused = true)]
async fn commands_queued_behind_bundles_that_cannot_commit_are_rejected() {
    let bench = Bench::start();
    let mut stuck = Vec::new();
    for _ in 0..BUNDLES_IN_FLIGHT_MAX {
        let waiting = bench.append(1, Acks::Quorum, 2);
        stuck.push((waiting, bench.call().await));
    }
    *bench.fake.live.lock() = Live { live: 1, voters: 3 };
    let refused = answer(bench.append(1, Acks::Quorum, 2)).await.unwrap_err();
    let is_expected = matches!(refused, AppendError::NotEnoughReplicas { live: 1, required: 2 });
    assert!(is_expected, "{refused:?}");
    // The in-flight bundles may still commit.
    for (waiting, call) in stuck {
        call.reply.send(applied(7, &[appended(30)])).unwrap();
        assert!(answer(waiting).await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_bundle_fills_while_the_maximum_is_in_flight() {
    let bench = Bench::start();
    let mut calls = Vec::new();
    let mut waiting = Vec::new();
    for _ in 0..BUNDLES_IN_FLIGHT_MAX {
        waiting.push(bench.append(1, Acks::Quorum, 1));
        calls.push(bench.call().await);
    }
    for _ in 0..100 {
        waiting.push(bench.append(2, Acks::Quorum, 1));
    }
    tokio::task::yield_now().await;
    assert!(
        bench.fake.calls.lock().is_empty(),
        "no more than BUNDLES_IN_FLIGHT_MAX bundles are in flight"
    );
    calls.remove(0).reply.send(applied(1, &[appended(0)])).unwrap();
    let filled = bench.call().await;
    assert_eq!(filled.bundle.commands.len(), 100, "all queued commands share one entry");
    filled.reply.send(applied(9, &vec![appended(1); 100])).unwrap();
    for answered in waiting.drain(BUNDLES_IN_FLIGHT_MAX..) {
        answer(answered).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_bundle_keeps_its_size_and_each_command_its_own_outcome() {
    let bench = Bench::start();
    bench.set_role(ProposerRole::LeaderNotReady);
    let large: Vec<Answered> = (0..5)
        .map(|n| bench.append_batch(1, batch_of((1, 0, n), 1, 1, 400 << 10), Acks::Quorum, 1))
        .collect();
    bench.set_role(ProposerRole::Leader(()));
    let refused = AppendRefused::UnknownProducer;
    let mut sizes = Vec::new();
    let mut index = 0;
    while sizes.iter().sum::<usize>() < 5 {
        let call = bench.call().await;
        assert!(call.bundle.encode().len() <= BUNDLE_BYTES_MAX);
        let count = call.bundle.commands.len();
        let outcomes: Vec<Outcome> = (0..count)
            .map(|n| match sizes.iter().sum::<usize>() + n {
                3 => Outcome::Refused(refused),
                4 => Outcome::UnknownPartition,
                n => appended(u64::try_from(n).unwrap()),
            })
            .collect();
        index += 1;
        call.reply.send(applied(index, &outcomes)).unwrap();
        sizes.push(count);
    }
    assert_eq!(sizes, [2, 2, 1]);
    let mut answers = Vec::new();
    for one in large {
        answers.push(answer(one).await.map(|appended| appended.base_offset.unwrap().get()));
    }
    let expected = [
        Ok(0),
        Ok(1),
        Ok(2),
        Err(AppendError::Refused(refused)),
        Err(AppendError::UnknownPartition),
    ];
    assert_eq!(answers, expected);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_proposed_before_the_first_entry_of_the_own_term_is_applied() {
    let bench = Bench::start();
    bench.set_role(ProposerRole::LeaderNotReady);
    let waiting = bench.append(1, Acks::Quorum, 1);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(bench.fake.calls.lock().is_empty());
    bench.set_role(ProposerRole::Leader(()));
    bench.call().await.reply.send(applied(1, &[appended(0)])).unwrap();
    answer(waiting).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_loses_its_majority_before_its_first_entry_commits_refuses_appends() {
    let bench = Bench::start();
    bench.set_role(ProposerRole::LeaderNotReady);
    let before = bench.append(1, Acks::Quorum, 2);
    tokio::task::yield_now().await;
    *bench.fake.live.lock() = Live { live: 1, voters: 3 };
    for waiting in [before, bench.append(1, Acks::Quorum, 2)] {
        let answered = tokio::time::timeout(4 * STUCK_AFTER, answer(waiting)).await;
        let refused = answered.expect("the response arrives within the timeout").unwrap_err();
        let is_named = matches!(refused, AppendError::NotEnoughReplicas { live: 1, required: 2 });
        assert!(is_named, "{refused:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_queued_command_fails_without_effect_and_names_the_leader_when_leadership_is_lost() {
    let bench = Bench::start();
    bench.set_role(ProposerRole::LeaderNotReady);
    let waiting = bench.append(1, Acks::Quorum, 1);
    tokio::task::yield_now().await;
    let leader = Some(NodeId::new(2));
    bench.set_role(ProposerRole::Follower { leader });
    assert_eq!(answer(waiting).await, Err(AppendError::NotLeader { leader }));
}

#[tokio::test(start_paused = true)]
async fn a_proposed_command_has_an_unknown_effect_when_leadership_is_lost() {
    let bench = Bench::start();
    let waiting = bench.append(1, Acks::Quorum, 1);
    bench.call().await.reply.send(Err(ProposalFailure::Lost)).unwrap();
    assert_eq!(answer(waiting).await, Err(AppendError::LeadershipLost));
}

#[tokio::test(start_paused = true)]
async fn too_few_live_replicas_are_refused_before_the_append() {
    let bench = Bench::start();
    *bench.fake.live.lock() = Live { live: 2, voters: 3 };
    let refused = bench.append(1, Acks::Quorum, 3);
    let expected = AppendError::NotEnoughReplicas { live: 2, required: 3 };
    assert_eq!(answer(refused).await, Err(expected));
    assert!(bench.fake.calls.lock().is_empty());
    let taken = bench.append(1, Acks::Quorum, 2);
    bench.call().await.reply.send(applied(1, &[appended(0)])).unwrap();
    answer(taken).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_minority_without_a_leader_says_that_replicas_are_missing() {
    let bench = Bench::start();
    *bench.fake.live.lock() = Live { live: 1, voters: 3 };
    bench.set_role(ProposerRole::Follower { leader: None });
    let expected = AppendError::NotEnoughReplicas { live: 1, required: 2 };
    assert_eq!(answer(bench.append(1, Acks::Quorum, 1)).await, Err(expected));
    let unsafe_append = answer(bench.append(1, Acks::Leader, 1)).await;
    assert_eq!(unsafe_append, Err(AppendError::NotLeader { leader: None }));
}

#[tokio::test(start_paused = true)]
async fn more_replicas_than_a_majority_are_waited_for_after_the_apply() {
    let bench = Bench::start();
    *bench.fake.flushed_by.lock() = Some(2);
    let mut waiting = bench.append(1, Acks::Quorum, 3);
    bench.call().await.reply.send(applied(1, &[appended(0)])).unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(waiting.try_recv().is_err(), "only two of three replicas have flushed the entry");
    *bench.fake.flushed_by.lock() = Some(3);
    assert_eq!(answer(waiting).await.unwrap().base_offset, Some(Offset::ZERO));

    let waiting = bench.append(1, Acks::Quorum, 3);
    *bench.fake.flushed_by.lock() = None;
    bench.call().await.reply.send(applied(2, &[appended(1)])).unwrap();
    assert_eq!(answer(waiting).await, Err(AppendError::LeadershipLost));
}

#[tokio::test(start_paused = true)]
async fn acks_leader_resolve_at_the_leaders_flush_or_at_the_apply_if_that_is_first() {
    let bench = Bench::start();
    let waiting = bench.append(1, Acks::Leader, 1);
    let mut call = bench.call().await;
    call.on_flushed.take().expect("a caller waits for the flush")();
    assert_eq!(answer(waiting).await.unwrap().base_offset, None, "provisional");
    call.reply.send(Err(ProposalFailure::Lost)).unwrap();

    let waiting = bench.append(1, Acks::Leader, 1);
    let call = bench.call().await;
    call.reply.send(applied(2, &[appended(8)])).unwrap();
    assert_eq!(answer(waiting).await.unwrap().base_offset, Some(Offset::new(8)));
    call.on_flushed.expect("the flush callback is set")();
}

#[tokio::test(start_paused = true)]
async fn a_partition_that_is_not_open_yet_is_refused_alone() {
    let bench = Bench::start();
    bench.set_role(ProposerRole::LeaderNotReady);
    let early = bench.append(99, Acks::Quorum, 1);
    let other = bench.append(1, Acks::Quorum, 1);
    bench.set_role(ProposerRole::Leader(()));
    let call = bench.call().await;
    assert_eq!(call.bundle.commands.len(), 1);
    call.reply.send(applied(1, &[appended(0)])).unwrap();
    assert_eq!(answer(early).await, Err(AppendError::PartitionNotReady));
    answer(other).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn control_commands_share_the_queue_and_get_their_outcome() {
    let bench = Bench::start();
    let (sender, outcome) = oneshot::channel();
    let command =
        Command::Control(PartitionControl::Close { partition: partition(4), arrived_by: None });
    let waiter = Waiter { responder: Responder::Control(sender), _permit: None };
    bench
        .queue
        .push(partition(4), 28, Waiting { command, waiter }, usize::MAX)
        .expect("the queue has capacity");
    bench.call().await.reply.send(applied(1, &[Outcome::Closed])).unwrap();
    assert_eq!(outcome.await.unwrap(), Ok(Outcome::Closed));
}

#[tokio::test(start_paused = true)]
async fn imported_batches_are_not_measured_as_appends() {
    let bench = Bench::start();
    bench.set_role(ProposerRole::LeaderNotReady);
    let import = || {
        let batch = batch_of((1, 0, 0), 1, 1, 100 << 10);
        let (by, log_start) = (quipu_types::MoveId::new(1), Offset::ZERO);
        Command::Import { partition: partition(4), by, log_start, batch }
    };
    let (sender, imported) = oneshot::channel();
    let waiter = Waiter { responder: Responder::Control(sender), _permit: None };
    let bytes = import().encoded_bytes();
    let waiting = Waiting { command: import(), waiter };
    bench.queue.push(partition(4), bytes, waiting, usize::MAX).expect("the queue has capacity");
    let appending = bench.append(1, Acks::Quorum, 1);
    bench.set_role(ProposerRole::Leader(()));
    let call = bench.call().await;
    let outcomes: Vec<Outcome> = call
        .bundle
        .commands
        .iter()
        .map(|it| match it {
            Command::Append { .. } | Command::AppendIf { .. } => appended(0),
            Command::Import { .. }
            | Command::Control(_)
            | Command::Group(_)
            | Command::Queue { .. }
            | Command::Transaction { .. } => Outcome::Imported(Progress::default()),
        })
        .collect();
    call.reply.send(applied(1, &outcomes)).unwrap();
    answer(appending).await.unwrap();
    imported.await.unwrap().unwrap();
    let recorded_bytes = bench.fake.recorded_bytes.lock().clone();
    assert!(
        recorded_bytes.len() == 1 && recorded_bytes[0] < 10 << 10,
        "recorded append bytes {recorded_bytes:?}, imported bytes {bytes}"
    );
}

#[tokio::test(start_paused = true)]
async fn stopping_rejects_queued_commands_and_completes_those_in_flight() {
    let bench = Bench::start();
    let in_flight = bench.append(1, Acks::Quorum, 1);
    let call = bench.call().await;
    bench.set_role(ProposerRole::LeaderNotReady);
    let waiting = bench.append(1, Acks::Quorum, 1);
    tokio::task::yield_now().await;
    bench.stop.notify_one();
    assert_eq!(answer(waiting).await, Err(AppendError::Stopping));
    call.reply.send(applied(1, &[appended(3)])).unwrap();
    assert_eq!(answer(in_flight).await.unwrap().base_offset, Some(Offset::new(3)));
    bench.task.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_reply_that_does_not_fit_counts_as_unknown() {
    let bench = Bench::start();
    let waiting = bench.append(1, Acks::Quorum, 1);
    bench.call().await.reply.send(applied(1, &[])).unwrap();
    assert_eq!(answer(waiting).await, Err(AppendError::LeadershipLost));
}

#[tokio::test(start_paused = true)]
async fn a_pause_waits_for_the_bundles_in_flight_and_delays_later_commands() {
    let (bench, second) = (Bench::start(), Duration::from_secs(1));
    let _first = bench.append(1, Acks::Quorum, 2);
    let in_flight = bench.call().await;
    let mut pausing = pin!(bench.proposing.write());
    assert!(tokio::time::timeout(second, &mut pausing).await.is_err());
    let _later = bench.append(1, Acks::Quorum, 2);
    in_flight.reply.send(applied(7, &[appended(0)])).unwrap();
    let paused = pausing.await;
    tokio::time::sleep(second).await;
    assert!(bench.next_call().is_none());
    drop(paused);
    assert_eq!(bench.call().await.bundle.commands.len(), 1);
}
