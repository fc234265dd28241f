//! Trusted wall time for decisions that delete data. A single machine's clock is not trusted.
//!
//! - The trusted time is the time that the clocks of a majority of nodes have reached. Nodes
//!   compare their clocks periodically, and between comparisons the trusted time advances with the
//!   monotonic clock.
//! - If all clocks jump forward, the jump is accepted only after a day. A backward jump is accepted
//!   immediately, because deleting late is harmless.
//! - If two clocks disagree, the clock that is consistent with the previous trusted time is used.
//!   Without such a time, there is no trusted time. A node that ran alone then keeps its own clock
//!   for timestamps, and any other uses the later one, because early timestamps cause early deletion.
//! - Timestamps follow a backward jump of all clocks only after a minute. Records that were
//!   backdated during a brief clock error would be deleted early once the clocks are correct again.
//!   A jump of less than a minute counts as drift and is followed immediately.
//! - A starting node adopts the time that the other nodes trust, or else the time that the node's
//!   previous process recorded on disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use quipu_runtime::{Clock, Deadline};
use quipu_types::health::Problem;
use quipu_types::{NodeId, TimestampMs};

use crate::steady_clock::{DRIFT_MAX, SteadyClock, millis};
use crate::{Node, Payload, calls};

/// Interval between clock comparisons.
const INTERVAL: Duration = Duration::from_secs(10);
/// Interval between comparisons until other nodes have responded.
const INTERVAL_FIRST: Duration = Duration::from_millis(500);
/// Timeout of a clock request. The error of a reading is at most this.
const WAIT: Duration = Duration::from_secs(2);
/// How long another node's clock reading remains valid.
const READING_TTL: Duration = Duration::from_secs(60);
/// How long unreachable nodes can block deletion.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// If the clock shows that more than this has passed since the previous process exited, the clock
/// may be wrong.
const ABSENCE_MAX: Duration = Duration::from_secs(86_400);
/// How long a backward jump of the majority of clocks must last before timestamps follow it.
const BACKDATING_WAIT: Duration = Duration::from_secs(60);

/// Wire value that means that the node has no trusted time yet.
const NOT_TRUSTED: i64 = i64::MIN;

/// The trusted wall time.
#[derive(Debug)]
pub(crate) struct TrustedTime {
    state: Mutex<State>,
    /// How far the majority of clocks was ahead of this node's clock at the last comparison. Unit:
    /// milliseconds.
    ahead_ms: AtomicI64,
    /// The majority's wall time at the origin of the monotonic clock, according to the last
    /// comparison. [`Clock::cluster_ms`] follows it, except during [`BACKDATING_WAIT`]. Unit:
    /// milliseconds.
    origin_ms: AtomicI64,
}

#[derive(Debug)]
struct State {
    steady: SteadyClock,
    others: BTreeMap<NodeId, OtherClock>,
    /// The highest number of other clocks seen in one comparison.
    compared_with: usize,
    /// Since when this node has waited for a trusted time.
    began_at: Duration,
    /// The trusted time of the previous process on this disk when it exited. Unit: milliseconds.
    recorded_time: Option<i64>,
    /// Whether this node has been the only node of its cluster.
    was_alone: bool,
    /// Since when the majority of clocks has been far behind the time used for timestamps.
    behind_since: Option<Duration>,
}

impl State {
    /// Makes timestamps follow the majority's time. A backward jump is followed only after it has
    /// lasted for [`BACKDATING_WAIT`].
    fn update_cluster_time(&mut self, clock: &Clock, compared_at: Duration, majority_ms: i64) {
        let behind_ms = clock.cluster_ms().saturating_sub(majority_ms);
        // Before the first comparison, timestamps follow this node's clock, which may be wrong.
        let is_behind = self.compared_with > 0 && behind_ms > millis(DRIFT_MAX);
        if is_behind {
            let behind_since = *self.behind_since.get_or_insert(compared_at);
            if compared_at.saturating_sub(behind_since) < BACKDATING_WAIT {
                return;
            }
        }

        self.behind_since = None;
        clock.set_cluster_origin_ms(majority_ms.saturating_sub(millis(compared_at)));
    }
}

/// Another node's response to a clock request. Its times are converted to the origin of this node's
/// monotonic clock, so that they do not depend on this node's wall clock, which may jump at any
/// moment. Unit: milliseconds.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    /// The other node's wall time.
    origin_ms: i64,
    /// The other node's trusted time. `None` if it has none yet.
    trusted_origin_ms: Option<i64>,
}

/// Another node's clock.
#[derive(Clone, Copy, Debug)]
struct OtherClock {
    /// The other node's wall time at the origin of this node's monotonic clock. Unit: milliseconds.
    origin_ms: i64,
    /// When the reading was taken, on the monotonic clock.
    compared_at: Duration,
}

impl TrustedTime {
    /// `recorded_time` is the trusted time of the previous process on this disk when it exited.
    pub(crate) fn new(clock: &Clock, recorded_time: Option<TimestampMs>) -> Self {
        let now = clock.wall_ms();
        let began_at = clock.monotonic();
        let recorded_time = recorded_time.map(TimestampMs::get);
        let steady = SteadyClock::starting(began_at, initial_time_ms(recorded_time, now));
        let state = State {
            steady,
            others: BTreeMap::new(),
            compared_with: 0,
            began_at,
            recorded_time,
            was_alone: false,
            behind_since: None,
        };

        let origin_ms = now.saturating_sub(millis(began_at));
        clock.set_cluster_origin_ms(origin_ms);
        Self {
            state: Mutex::new(state),
            ahead_ms: AtomicI64::new(0),
            origin_ms: AtomicI64::new(origin_ms),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The time to use for deletion decisions. Returns `None` if there are other nodes and none of
    /// them has reported its time yet.
    pub(crate) fn now(&self, clock: &Clock, is_alone: bool) -> Option<TimestampMs> {
        let steady = self.steady(clock, is_alone)?;
        Some(steady.min(self.majority_time(clock)))
    }

    /// A time that advances with the monotonic clock, regardless of changes to wall clocks.
    fn steady(&self, clock: &Clock, is_alone: bool) -> Option<TimestampMs> {
        let mut state = self.state();
        let monotonic = clock.monotonic();
        let is_waiting = !is_alone && state.compared_with == 0;
        if is_waiting && monotonic.saturating_sub(state.began_at) < UNREACHABLE_TIMEOUT {
            return None;
        }
        Some(state.steady.trusted_now(monotonic, self.majority_time(clock).get()))
    }

    /// The current time according to the majority of clocks. Falls back to this node's clock if too
    /// few other clocks have been read.
    fn majority_time(&self, clock: &Clock) -> TimestampMs {
        let origin_ms = self.origin_ms.load(Ordering::Relaxed);
        TimestampMs::new(origin_ms.saturating_add(millis(clock.monotonic())))
    }

    /// The problem with this node's clock, if there is one.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let others_ahead_ms = self.ahead_ms.load(Ordering::Relaxed);
        if u128::from(others_ahead_ms.unsigned_abs()) <= DRIFT_MAX.as_millis() {
            return None;
        }
        Some(Problem::ClockDiffers { ahead_s: -(others_ahead_ms / 1_000) })
    }

    /// The pause before the next comparison with `others` nodes, `elapsed` after the first attempt.
    fn interval(&self, others: usize, elapsed: Duration) -> Duration {
        let state = self.state();
        let has_response = state.compared_with > 0 || !state.others.is_empty();
        // Stop waiting for nodes that remain unreachable, and for clocks that keep disagreeing.
        let is_done = state.compared_with >= others || (has_response && elapsed > READING_TTL);
        if is_done { INTERVAL } else { INTERVAL_FIRST }
    }

    /// Records that this is the only node of its cluster, so that it follows its own clock.
    fn record_alone(&self) {
        let mut state = self.state();
        state.compared_with = 0;
        state.was_alone = true;
    }

    /// Records the readings of other nodes' clocks.
    fn record_readings(&self, clock: &Clock, readings: Vec<(NodeId, ClockReading)>) {
        let mut state = self.state();
        let compared_at = clock.monotonic();
        let wall_ms = clock.wall_ms();

        state.others.retain(|_, other| compared_at.saturating_sub(other.compared_at) < READING_TTL);
        for (node, reading) in &readings {
            state.others.insert(*node, OtherClock { origin_ms: reading.origin_ms, compared_at });
        }

        let clocks: Vec<i64> = state
            .others
            .values()
            .map(|other| other.origin_ms.saturating_add(millis(compared_at)))
            .chain([wall_ms])
            .collect();
        let previous_ms = self.majority_time(clock).get();
        let majority_ms = if state.compared_with == 0 {
            let first =
                self.compare_first(clock, &mut state, &readings, clocks, compared_at, wall_ms);
            let Some(majority_ms) = first else { return };
            majority_ms
        } else if state.others.is_empty() {
            // This node cannot reach any other node. Keep the previous time and do not fall back to
            // the local clock, because the local clock may be the one that is wrong.
            previous_ms
        } else {
            median(clocks, Some(previous_ms)).unwrap_or(wall_ms)
        };

        state.update_cluster_time(clock, compared_at, majority_ms);

        state.compared_with = state.compared_with.max(readings.len());
        self.store_majority_time(compared_at, wall_ms, majority_ms);
    }

    /// Returns the majority's time in the first comparison, or `None` if it is unknown which half
    /// of the clocks is wrong. The next comparison is then the first again.
    fn compare_first(
        &self,
        clock: &Clock,
        state: &mut State,
        readings: &[(NodeId, ClockReading)],
        clocks: Vec<i64>,
        compared_at: Duration,
        wall_ms: i64,
    ) -> Option<i64> {
        // Prefer the other nodes' trusted time to their wall clocks, because those clocks have been
        // read only once. If the other nodes have also just started, they have no trusted time, and
        // all clocks may show the same wrong time. In that case use the time recorded on this disk.
        let elapsed_ms = millis(compared_at.saturating_sub(state.began_at));
        let recorded_time =
            state.recorded_time.map(|recorded_time| recorded_time.saturating_add(elapsed_ms));
        let trusted_times = readings
            .iter()
            .filter_map(|(_, reading)| reading.trusted_origin_ms)
            .map(|origin_ms| origin_ms.saturating_add(millis(compared_at)))
            .collect();
        let trusted_ms = median(trusted_times, recorded_time);
        let reference_ms = trusted_ms.or(recorded_time);

        let (_, later_ms) = middle(clocks.clone())?;
        let majority_ms = median(clocks, reference_ms)?;
        if reference_ms.is_none() && later_ms.saturating_sub(majority_ms) > millis(DRIFT_MAX) {
            state.began_at = compared_at;
            self.store_majority_time(compared_at, wall_ms, majority_ms);
            let timestamp_ms = if state.was_alone { wall_ms } else { later_ms };
            let origin_ms = timestamp_ms.saturating_sub(millis(compared_at));
            clock.set_cluster_origin_ms(origin_ms);
            return None;
        }

        if !readings.is_empty() {
            let initial_ms =
                trusted_ms.unwrap_or_else(|| initial_time_ms(recorded_time, majority_ms));
            state.steady = SteadyClock::starting(compared_at, initial_ms);
        }
        Some(majority_ms)
    }

    /// Stores the majority's time at the monotonic instant `compared_at`, when this clock showed
    /// `wall_ms`.
    fn store_majority_time(&self, compared_at: Duration, wall_ms: i64, majority_ms: i64) {
        self.ahead_ms.store(majority_ms.saturating_sub(wall_ms), Ordering::Relaxed);
        self.origin_ms.store(majority_ms.saturating_sub(millis(compared_at)), Ordering::Relaxed);
    }
}

/// When another node read its clock, in a call that started at `requested_at` and ends now. Unit:
/// milliseconds on the monotonic clock.
///
/// It is the moment of the call at which the two clocks differ least. With the middle of the call, a
/// slow request would make a correct clock seem ahead, and delayed records would be early. If this
/// node's clock is far ahead, it says nothing about that moment. The end of the call is used then,
/// because it never makes the other clock seem ahead.
fn read_at(clock: &Clock, requested_at: Duration, their_wall_ms: i64) -> i64 {
    let (start_ms, end_ms) = (millis(requested_at), millis(clock.monotonic()));
    let ago_ms = clock.wall_ms().saturating_sub(their_wall_ms).max(0);
    let equal_at_ms = end_ms.saturating_sub(ago_ms);

    let is_far_ahead = start_ms.saturating_sub(equal_at_ms) > millis(WAIT);
    if is_far_ahead { end_ms } else { equal_at_ms.max(start_ms) }
}

/// The initial trusted time: normally `now_ms`. If `now_ms` is far from the time that the previous
/// process recorded, the clocks may be wrong, so the recorded time is used.
fn initial_time_ms(recorded_time: Option<i64>, now_ms: i64) -> i64 {
    if let Some(recorded_time) = recorded_time
        && u128::from(now_ms.abs_diff(recorded_time)) > ABSENCE_MAX.as_millis()
    {
        return recorded_time;
    }
    now_ms
}

/// Returns the median of the times. With an even count, this is normally the earlier of the two
/// middle values. The later value is used instead if the earlier one is far from the `expected`
/// time and the later one is closer to it. This prevents a single slow clock from determining the
/// result while a node is down.
fn median(times: Vec<i64>, expected: Option<i64>) -> Option<i64> {
    let (earlier, later) = middle(times)?;
    let prefers_later = expected.is_some_and(|expected| {
        let distance = earlier.abs_diff(expected);
        u128::from(distance) > DRIFT_MAX.as_millis() && later.abs_diff(expected) < distance
    });
    Some(if prefers_later { later } else { earlier })
}

/// The two middle values of the times. With an odd count, they are the same.
fn middle(mut times: Vec<i64>) -> Option<(i64, i64)> {
    if times.is_empty() {
        return None;
    }
    times.sort_unstable();
    Some((times[(times.len() - 1) / 2], times[times.len() / 2]))
}

impl Node {
    /// Compares clocks until cancelled: periodically, and whenever a node joins or leaves.
    pub async fn compare_clocks(self: Arc<Self>) {
        let mut images = self.metadata.watch();
        loop {
            let nodes: Vec<NodeId> = images.borrow().nodes.keys().copied().collect();
            tokio::select! {
                biased;
                Ok(_) = images.wait_for(|image| !image.nodes.keys().eq(&nodes)) => {}
                () = self.compare_clocks_of(&nodes) => {}
            }
        }
    }

    /// Compares the clocks of the given nodes until cancelled.
    async fn compare_clocks_of(&self, nodes: &[NodeId]) {
        let began_at = self.clock.monotonic();
        let others: Vec<NodeId> = nodes.iter().copied().filter(|node| *node != self.id).collect();
        let count = others.len();
        if self.is_alone() {
            self.trusted_time.record_alone();
        }

        loop {
            let readings = join_all(others.iter().map(|node| self.query_clock(*node))).await;
            self.trusted_time
                .record_readings(&self.clock, readings.into_iter().flatten().collect());
            let elapsed = self.clock.monotonic().saturating_sub(began_at);
            tokio::time::sleep(self.trusted_time.interval(count, elapsed)).await;
        }
    }

    /// The time according to the clocks of most nodes. Used for timestamps.
    #[must_use]
    pub fn cluster_time(&self) -> TimestampMs {
        TimestampMs::new(self.clock.cluster_ms())
    }

    /// The problem with this node's clock, if there is one.
    #[must_use]
    pub fn clock_problem(&self) -> Option<Problem> {
        self.trusted_time.problem()
    }

    /// How far this node's clock was ahead of most nodes' clocks at the last comparison, in
    /// milliseconds. Negative if it was behind.
    #[must_use]
    pub fn clock_offset_ms(&self) -> i64 {
        self.trusted_time.ahead_ms.load(Ordering::Relaxed).saturating_neg()
    }

    /// The time to use for deletion decisions, if a trusted time is available.
    #[must_use]
    pub fn trusted_time(&self) -> Option<TimestampMs> {
        self.trusted_time.now(&self.clock, self.is_alone())
    }

    /// Whether [`Self::cluster_time`] agrees with the trusted time.
    pub fn is_clock_trusted(&self) -> bool {
        let now_ms = self.clock.cluster_ms();
        self.trusted_time().is_some_and(|trusted_time| {
            u128::from(now_ms.abs_diff(trusted_time.get())) <= DRIFT_MAX.as_millis()
        })
    }

    /// The response to [`calls::CLOCK`]: this node's wall clock and its trusted time.
    pub(crate) fn clock_response(&self) -> Bytes {
        let is_alone = self.is_alone();
        let steady = self.trusted_time.steady(&self.clock, is_alone);
        let steady_ms = steady.map_or(NOT_TRUSTED, TimestampMs::get);
        (self.clock.wall_ms(), steady_ms).encode()
    }

    fn is_alone(&self) -> bool {
        let image = self.image();
        image.nodes.keys().eq([&self.id]) && image.pending_founders() == 0
    }

    /// Queries another node's clock and compares it with this node's.
    async fn query_clock(&self, node: NodeId) -> Option<(NodeId, ClockReading)> {
        let clock = &self.clock;
        let requested_at = clock.monotonic();
        let deadline = Deadline::after(clock, WAIT);
        // A node that does not respond is left out of this comparison.
        let response =
            self.consensus.call(node, calls::CLOCK, Bytes::new(), deadline).await.ok()?;
        let (their_wall_ms, their_trusted_ms) = <(i64, i64)>::decode(response)?;

        let read_at_ms = read_at(clock, requested_at, their_wall_ms);
        let reading = ClockReading {
            origin_ms: their_wall_ms.saturating_sub(read_at_ms),
            trusted_origin_ms: (their_trusted_ms != NOT_TRUSTED)
                .then(|| their_trusted_ms.saturating_sub(read_at_ms)),
        };
        Some((node, reading))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steady_clock::JUMP_TRUSTED_AFTER;

    const NOW_MS: i64 = 1_000 * DAY_MS;
    const DAY_MS: i64 = 86_400_000;

    /// The response of another node that has just started, and whose clock is `ahead_ms` ahead.
    fn reading(clock: &Clock, id: u64, ahead_ms: i64) -> (NodeId, ClockReading) {
        let origin_ms = clock.wall_ms() + ahead_ms - millis(clock.monotonic());
        (NodeId::new(id), ClockReading { origin_ms, trusted_origin_ms: None })
    }

    fn days(time: Option<TimestampMs>) -> Option<i64> {
        time.map(|time| time.get() / DAY_MS)
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_call_does_not_make_equal_clocks_differ() {
        let clock = Clock::fixed(NOW_MS);
        let requested_at = clock.monotonic();
        tokio::time::advance(Duration::from_secs(1)).await;
        let read = [-100, -1_100, DAY_MS].map(|it| read_at(&clock, requested_at, NOW_MS + it));
        assert_eq!(read.map(|it| it - millis(requested_at)), [900, 0, 1_000]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_call_from_a_wrong_clock_does_not_make_a_correct_clock_seem_ahead() {
        for wrong_ms in [5_000, DAY_MS, -DAY_MS] {
            let clock = Clock::fixed(NOW_MS + wrong_ms);
            let requested_at = clock.monotonic();
            tokio::time::advance(WAIT).await;
            assert_eq!(read_at(&clock, requested_at, NOW_MS), millis(clock.monotonic()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn two_new_nodes_whose_clocks_keep_disagreeing_compare_them_less_often() {
        let clock = Clock::fixed(NOW_MS);
        let time = TrustedTime::new(&clock, None);
        let late = 2 * READING_TTL;
        assert_eq!(time.interval(1, late), INTERVAL_FIRST, "no node has responded");
        time.record_readings(&clock, vec![reading(&clock, 2, 30 * DAY_MS)]);
        assert_eq!(time.now(&clock, false), None, "either clock may be wrong");
        assert_eq!(time.interval(1, INTERVAL), INTERVAL_FIRST);
        assert_eq!(time.interval(1, late), INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_is_wrong_since_the_start_is_outvoted() {
        for wrong in [30, -30] {
            let clock = Clock::fixed(NOW_MS + wrong * DAY_MS);
            let time = TrustedTime::new(&clock, None);
            assert_eq!(time.now(&clock, false), None, "no node has reported its time yet");
            time.record_readings(
                &clock,
                vec![reading(&clock, 2, -wrong * DAY_MS), reading(&clock, 3, -wrong * DAY_MS)],
            );
            assert_eq!(days(time.now(&clock, false)), Some(1_000));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn events_are_stamped_with_the_time_that_most_clocks_show() {
        let clock = Clock::fixed(NOW_MS - 30 * DAY_MS);
        let time = TrustedTime::new(&clock, None);
        assert_eq!(clock.cluster_ms() / DAY_MS, 970, "no other node was seen");
        assert_eq!(time.problem(), None);
        time.record_readings(&clock, vec![reading(&clock, 2, 30 * DAY_MS)]);
        time.record_readings(
            &clock,
            vec![reading(&clock, 2, 30 * DAY_MS), reading(&clock, 3, 30 * DAY_MS)],
        );
        assert_eq!(clock.cluster_ms() / DAY_MS, 1_000);
        assert_eq!(time.problem(), Some(Problem::ClockDiffers { ahead_s: -30 * DAY_MS / 1_000 }));
    }

    #[tokio::test(start_paused = true)]
    async fn two_new_nodes_whose_clocks_disagree_delete_and_backdate_nothing() {
        for (own, other) in [(1_000, 970), (970, 1_000), (1_000, 1_030), (1_030, 1_000)] {
            let clock = Clock::fixed(own * DAY_MS);
            let time = TrustedTime::new(&clock, None);
            let of = |node, day| reading(&clock, node, (day - own) * DAY_MS);
            let days_used = || (days(time.now(&clock, false)), clock.cluster_ms() / DAY_MS);
            time.record_readings(&clock, vec![of(2, other)]);
            assert_eq!(days_used(), (None, own.max(other)));
            time.record_readings(&clock, vec![of(2, other), of(3, 1_000)]);
            assert_eq!(days_used(), (Some(1_000), 1_000), "the third clock decides");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_ran_alone_does_not_follow_the_wrong_clock_of_a_second_node() {
        for (recorded_time, trusted) in
            [(None, None), (Some(TimestampMs::new(NOW_MS)), Some(1_020))]
        {
            for wrong in [30, -30] {
                let clock = Clock::fixed(NOW_MS);
                let time = TrustedTime::new(&clock, recorded_time);
                time.record_alone();
                tokio::time::advance(Duration::from_secs(20 * 86_400)).await;
                clock.set_wall_ms(1_020 * DAY_MS);
                time.record_readings(&clock, vec![reading(&clock, 2, wrong * DAY_MS)]);
                assert_eq!(days(time.now(&clock, false)), trusted);
                assert_eq!(clock.cluster_ms() / DAY_MS, 1_020);
            }
        }
    }

    /// Other nodes would adopt that time when they start.
    #[tokio::test(start_paused = true)]
    async fn the_fast_clock_of_the_first_node_does_not_become_the_trusted_time() {
        let clock = Clock::fixed(1_030 * DAY_MS);
        let time = TrustedTime::new(&clock, None);
        let correct = |node| reading(&clock, node, -30 * DAY_MS);
        time.record_alone();
        time.record_readings(&clock, vec![correct(2)]);
        assert_eq!(time.steady(&clock, false), None);
        time.record_readings(&clock, vec![correct(2), correct(3)]);
        assert_eq!(days(time.steady(&clock, false)), Some(1_000));
        assert_eq!(clock.cluster_ms() / DAY_MS, 1_000);
    }

    #[tokio::test(start_paused = true)]
    async fn clocks_far_from_the_recorded_time_are_trusted_after_a_day() {
        let clock = Clock::fixed(NOW_MS + 40 * DAY_MS);
        let time = TrustedTime::new(&clock, Some(TimestampMs::new(NOW_MS)));
        let alike = || vec![reading(&clock, 2, 0), reading(&clock, 3, 0)];
        time.record_readings(&clock, alike());
        assert_eq!(days(time.now(&clock, false)), Some(1_000));
        tokio::time::advance(JUMP_TRUSTED_AFTER + Duration::from_secs(1)).await;
        time.record_readings(&clock, alike());
        assert_eq!(days(time.now(&clock, false)), Some(1_040));
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_node_trusts_a_clock_far_from_the_recorded_time_after_a_day() {
        let clock = Clock::fixed(NOW_MS + 30 * DAY_MS);
        let time = TrustedTime::new(&clock, Some(TimestampMs::new(NOW_MS)));
        assert_eq!(days(time.now(&clock, true)), Some(1_000));
        tokio::time::advance(JUMP_TRUSTED_AFTER + Duration::from_secs(1)).await;
        time.record_readings(&clock, Vec::new());
        assert_eq!(days(time.now(&clock, true)), Some(1_030));
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_node_that_was_down_for_a_night_trusts_its_clock_immediately() {
        let clock = Clock::fixed(NOW_MS);
        let recorded_time = TimestampMs::new(NOW_MS - DAY_MS / 2);
        let time = TrustedTime::new(&clock, Some(recorded_time));
        assert_eq!(time.now(&clock, true), Some(TimestampMs::new(NOW_MS)));
    }

    /// If the node trusted clocks that are an hour ahead, it would delete events a second after
    /// they are stored.
    #[tokio::test(start_paused = true)]
    async fn a_node_that_starts_while_all_clocks_are_ahead_deletes_nothing_early() {
        const HOUR_MS: i64 = 3_600_000;
        for trusted_ahead_ms in [Some(-HOUR_MS), None] {
            let clock = Clock::fixed(NOW_MS + HOUR_MS);
            let time = TrustedTime::new(&clock, Some(TimestampMs::new(NOW_MS)));
            let origin_ms = reading(&clock, 2, 0).1.origin_ms;
            let trusted_origin_ms = trusted_ahead_ms.map(|ahead_ms| origin_ms + ahead_ms);
            let ahead = ClockReading { origin_ms, trusted_origin_ms };
            time.record_readings(&clock, vec![(NodeId::new(2), ahead), (NodeId::new(3), ahead)]);
            if trusted_ahead_ms.is_some() {
                assert_eq!(
                    time.now(&clock, false),
                    Some(TimestampMs::new(NOW_MS)),
                    "the node adopts the trusted time of the other nodes"
                );
            }
            clock.set_wall_ms(NOW_MS);
            time.record_readings(&clock, vec![reading(&clock, 2, 0), reading(&clock, 3, 0)]);
            assert_eq!(time.now(&clock, false), Some(TimestampMs::new(NOW_MS)), "corrected");
        }
    }

    /// If the time of that clock were recorded on disk, all nodes would adopt it at their next
    /// start, and retention would stop.
    #[tokio::test(start_paused = true)]
    async fn one_clock_that_is_behind_does_not_prevail_while_the_third_node_is_down() {
        const BEHIND_MS: i64 = 2 * 3_600_000;
        for (own_ms, other_ahead_ms) in [(NOW_MS, -BEHIND_MS), (NOW_MS - BEHIND_MS, BEHIND_MS)] {
            let clock = Clock::fixed(own_ms);
            let time = TrustedTime::new(&clock, Some(TimestampMs::new(NOW_MS - 5_000)));
            for when in ["at the start", "later"] {
                time.record_readings(&clock, vec![reading(&clock, 2, other_ahead_ms)]);
                assert_eq!(time.now(&clock, false), Some(TimestampMs::new(NOW_MS)), "{when}");
            }
            tokio::time::advance(READING_TTL).await;
            time.record_readings(&clock, Vec::new());
            let later = TimestampMs::new(NOW_MS + millis(READING_TTL));
            assert_eq!(time.now(&clock, false), Some(later), "both other nodes are unreachable");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_jumps_between_two_comparisons_changes_no_timestamp() {
        let clock = Clock::fixed(NOW_MS);
        let time = TrustedTime::new(&clock, None);
        time.record_readings(&clock, vec![reading(&clock, 2, 0), reading(&clock, 3, 0)]);
        clock.set_wall_ms(NOW_MS - DAY_MS);
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(clock.cluster_ms(), NOW_MS + 5_000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_jumps_during_a_comparison_changes_no_timestamp() {
        let clock = Clock::fixed(NOW_MS);
        let time = TrustedTime::new(&clock, None);
        let readings = vec![reading(&clock, 2, 0), reading(&clock, 3, 0)];
        clock.set_wall_ms(NOW_MS - DAY_MS);
        time.record_readings(&clock, readings);
        assert_eq!(clock.cluster_ms(), NOW_MS);
    }

    #[tokio::test(start_paused = true)]
    async fn timestamps_follow_a_backward_jump_of_all_clocks_only_if_it_lasts() {
        let clock = Clock::fixed(NOW_MS);
        let time = TrustedTime::new(&clock, None);
        let day_of_timestamps = |day_of_clocks| {
            clock.set_wall_ms(day_of_clocks * DAY_MS);
            time.record_readings(&clock, vec![reading(&clock, 2, 0), reading(&clock, 3, 0)]);
            clock.cluster_ms() / DAY_MS
        };
        assert_eq!(day_of_timestamps(1_000), 1_000);
        assert_eq!(day_of_timestamps(900), 1_000);
        assert_eq!(day_of_timestamps(1_000), 1_000);
        tokio::time::advance(BACKDATING_WAIT).await;
        assert_eq!(day_of_timestamps(900), 1_000, "the wait starts again");
        tokio::time::advance(BACKDATING_WAIT).await;
        assert_eq!(day_of_timestamps(900), 900);
        assert_eq!(day_of_timestamps(1_100), 1_100, "a forward jump is followed immediately");
    }

    #[tokio::test(start_paused = true)]
    async fn unreachable_nodes_block_deletion_for_only_an_hour() {
        let clock = Clock::fixed(NOW_MS);
        let time = TrustedTime::new(&clock, None);
        assert_eq!(time.now(&clock, false), None);
        tokio::time::advance(UNREACHABLE_TIMEOUT).await;
        assert!(time.now(&clock, false).is_some());
    }
}
