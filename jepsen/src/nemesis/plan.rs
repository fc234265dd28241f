//! The fault schedule. It depends only on the seed, so that a run can be repeated.

use std::time::Duration;

use quipu_runtime::Rng;

use super::Kind;

/// No fault starts before this time, so that the load can ramp up.
const CALM_FIRST_MS: u64 = 2_000;
/// No fault starts within this time before the end.
const CALM_LAST_MS: u64 = 4_000;
/// The time before the first of the faults that run in turn. Leaderships move to their preferred
/// nodes in it, which would otherwise count as elections.
const SETTLING: Duration = Duration::from_secs(15);
/// The pause after each of the faults that run in turn.
const TURN_PAUSE: Duration = Duration::from_secs(5);
/// The time before the first fault of the bucket, in which the first segments are released.
const BUCKET_CALM_FIRST: Duration = Duration::from_secs(20);
/// A fault of the bucket outlasts both a segment and the deadline of a read from the bucket.
const BUCKET_FAULT: Duration = Duration::from_secs(20);
/// The pause after a fault of the bucket, in which uploads and releases catch up.
const BUCKET_PAUSE: Duration = Duration::from_secs(12);

/// A scheduled fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The kind of fault.
    pub kind: Kind,
    /// When it begins.
    pub at: Duration,
    /// When it is healed.
    pub until: Duration,
    /// Seed for the fault's random choices.
    pub seed: u64,
}

/// The scheduled faults, in order of their start time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    steps: Vec<Step>,
}

impl Plan {
    /// Generates a plan. A quarter of the pauses between faults are long, and one fault in four
    /// starts while the previous one is still active. Faults of the bucket overlap with all others.
    #[must_use]
    pub fn draw(seed: u64, time: Duration, kinds: &[Kind]) -> Self {
        let (of_bucket, kinds): (Vec<Kind>, Vec<Kind>) =
            kinds.iter().partition(|kind| kind.is_of_bucket());
        let mut rng = Rng::seeded(seed);
        let mut steps: Vec<Step> = Vec::new();
        let end = u64::try_from(time.as_millis()).unwrap_or(u64::MAX).saturating_sub(CALM_LAST_MS);
        let mut at = CALM_FIRST_MS + rng.below(2_000);
        let (mut bag, mut busy): (Vec<Kind>, u64) = (Vec::new(), 0);
        while at < end && !kinds.is_empty() {
            if bag.is_empty() {
                bag.clone_from(&kinds);
            }
            let kind = bag.swap_remove(index(&mut rng, bag.len()));
            let until = (at + lasts_ms(kind, &mut rng)).min(end + CALM_LAST_MS / 2);
            let step = Step { kind, at: ms(at), until: ms(until), seed: rng.next_u64() };
            let follows = steps.iter().any(|before| before.until > step.at);
            steps.push(step);
            let overlaps = !follows && !kind.is_for_all() && rng.below(4) == 0;
            busy = busy.max(until);
            at = if overlaps { at + (until - at) / 2 } else { busy + pause_ms(&mut rng) };
        }
        let alone: Vec<Step> = steps.clone();
        steps.retain(|step| fits(step, &alone));

        steps.extend(bucket_steps(&mut rng, time, &of_bucket));
        steps.sort_by_key(|step| step.at);
        Self { steps }
    }

    /// Divides the time among the faults, which run once each and never overlap.
    #[must_use]
    pub fn in_turn(seed: u64, time: Duration, kinds: &[Kind]) -> Self {
        // With slow flushes, one transaction takes more than a minute.
        let shares = |kind: Kind| -> u32 { if kind == Kind::SlowFlushes { 4 } else { 1 } };
        let all_shares: u32 = kinds.iter().copied().map(shares).sum();
        let pauses: Duration = kinds.iter().map(|_| TURN_PAUSE).sum();
        let available = time.saturating_sub(SETTLING + pauses);

        let mut steps = Vec::new();
        let mut at = SETTLING;
        for &kind in kinds {
            let until = at + available * shares(kind) / all_shares;
            steps.push(Step { kind, at, until, seed });
            at = until + TURN_PAUSE;
        }
        Self { steps }
    }

    /// Adds a fault in which clocks are wrong from the start of the nodes and stay wrong for half
    /// of the run. Other clock faults are removed from that period.
    #[must_use]
    pub fn with_wrong_clocks(mut self, seed: u64, time: Duration) -> Self {
        let kind = Kind::ClockAtStart;
        let first = Step { kind, at: Duration::ZERO, until: time / 2, seed };
        self.steps.retain(|step| step.kind.family() != kind.family() || step.at > first.until);
        self.steps.insert(0, first);
        self
    }

    /// Removes the faults that could restart a node or move its replicas after this time.
    #[must_use]
    pub fn without_restarts_after(mut self, at: Duration) -> Self {
        self.steps.retain(|step| step.until <= at || step.kind.keeps_processes());
        self
    }

    /// The faults, in order of their start time.
    #[must_use]
    pub fn steps(&self) -> &[Step] {
        &self.steps
    }
}

/// Schedules the faults of the bucket in turn, starting with a random one.
fn bucket_steps(rng: &mut Rng, time: Duration, kinds: &[Kind]) -> Vec<Step> {
    let first = index(rng, kinds.len());
    let mut steps = Vec::new();
    let mut at = BUCKET_CALM_FIRST;
    for &kind in kinds.iter().cycle().skip(first) {
        let until = at + BUCKET_FAULT;
        if until >= time {
            break;
        }
        steps.push(Step { kind, at, until, seed: rng.next_u64() });
        at = until + BUCKET_PAUSE;
    }
    steps
}

/// Whether a step may run. A cluster-wide fault must not overlap with any other, and two faults of
/// the same family must not overlap.
fn fits(step: &Step, all: &[Step]) -> bool {
    let before = all.iter().filter(|other| other.at < step.at && other.until > step.at);
    let mut rivals = before.map(|other| other.kind);
    !rivals.any(|rival| {
        step.kind.is_for_all() || rival.is_for_all() || rival.family() == step.kind.family()
    })
}

fn lasts_ms(kind: Kind, rng: &mut Rng) -> u64 {
    let (least, most) = match kind {
        Kind::KillOne | Kind::KillLeader | Kind::KillAll => (500, 5_000),
        Kind::PowerOne | Kind::PowerAll | Kind::Rolling => (500, 2_000),
        Kind::LostWrites | Kind::LostWritesAll => (500, 2_000),
        Kind::TornWrites | Kind::TornWritesAll => (500, 2_000),
        // These faults take longer to carry out.
        Kind::Swapped => (3_000, 6_000),
        Kind::PartKill => (8_000, 12_000),
        Kind::Wiped | Kind::ClockStrobe => (12_000, 15_000),
        Kind::Copied | Kind::Restored | Kind::RestoredAll => (5_000, 8_000),
        Kind::Flood | Kind::Restarts => (12_000, 20_000),
        // These faults must outlast the services' session timeout or, for `Unread`, the time for
        // which a node keeps unread responses.
        Kind::Asleep | Kind::Vanished => (22_000, 28_000),
        Kind::Unread => (42_000, 50_000),
        Kind::RotJournal | Kind::RotSegment | Kind::RotIndex | Kind::RotTable => (7_000, 14_000),
        // Longer than an election, which takes two seconds at most.
        _ => (3_000, 8_000),
    };
    least + rng.below(most - least)
}

fn pause_ms(rng: &mut Rng) -> u64 {
    let least = if rng.below(4) == 0 { 5_000 } else { 1_000 };
    least + rng.below(2_000)
}

fn index(rng: &mut Rng, len: usize) -> usize {
    let bound = u64::try_from(len).unwrap_or(u64::MAX);
    usize::try_from(rng.below(bound)).expect("the index is below the length")
}

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: Duration = Duration::from_secs(300);

    fn all() -> Vec<Kind> {
        Kind::all().filter(|kind| !kind.is_slowness() && !kind.is_of_bucket()).collect()
    }

    #[test]
    fn one_seed_gives_one_plan_and_another_seed_another() {
        assert_eq!(Plan::draw(7, TIME, &all()), Plan::draw(7, TIME, &all()));
        assert_ne!(Plan::draw(7, TIME, &all()), Plan::draw(8, TIME, &all()));
    }

    #[test]
    fn plans_end_in_time_and_cluster_wide_faults_do_not_overlap() {
        for seed in 0..200 {
            let plan = Plan::draw(seed, TIME, &all());
            let steps = plan.steps();
            assert!(steps.len() >= 15, "seed {seed}: {} faults", steps.len());
            assert!(steps[0].at >= ms(CALM_FIRST_MS));
            for (place, step) in steps.iter().enumerate() {
                assert!(step.at < step.until && step.until < TIME, "seed {seed}: {step:?}");
                let overlapping =
                    steps[..place].iter().filter(|before| before.until > step.at).count();
                assert!(overlapping <= 1, "seed {seed}: more than two faults overlap");
                assert!(overlapping == 0 || !step.kind.is_for_all(), "seed {seed}: {step:?}");
            }
        }
    }

    #[test]
    fn every_fault_has_its_turn_and_some_overlap() {
        // Several turns each, because a cluster-wide fault is dropped if it would overlap.
        let plan = Plan::draw(1, Duration::from_secs(3600), &all());
        for kind in all() {
            assert!(plan.steps().iter().any(|step| step.kind == kind), "{kind} is never scheduled");
        }
        assert!(plan.steps().windows(2).any(|pair| pair[0].until > pair[1].at));
    }

    #[test]
    fn clocks_that_are_wrong_from_the_start_are_left_alone_for_half_of_the_time() {
        let plan = Plan::draw(5, TIME, &all()).with_wrong_clocks(5, TIME);
        assert_eq!((plan.steps()[0].kind, plan.steps()[0].at), (Kind::ClockAtStart, ms(0)));
        let clocks = plan.steps().iter().skip(1).filter(|step| step.kind.family() == "clock");
        assert!(clocks.clone().all(|step| step.at > TIME / 2), "{plan:?}");
        assert!(clocks.count() > 0, "{plan:?}");
    }

    #[test]
    fn pauses_continue_after_the_restarts_have_ended() {
        let kinds = Kind::parse("kill-one,pause-one").unwrap();
        let plan = Plan::draw(1, TIME, &kinds).without_restarts_after(TIME / 2);
        let last_end = |kind: Kind| {
            let steps = plan.steps().iter().filter(|step| step.kind == kind);
            steps.map(|step| step.until).max().unwrap()
        };
        assert!(last_end(Kind::KillOne) <= TIME / 2, "{plan:?}");
        assert!(last_end(Kind::PauseOne) > TIME / 2, "{plan:?}");
    }

    #[test]
    fn faults_in_turn_share_the_time_and_slow_flushes_get_most() {
        let plan = Plan::in_turn(1, Duration::from_secs(420), &Kind::parse("slowness").unwrap());
        let spans = plan.steps().iter().map(|step| (step.at.as_secs(), step.until.as_secs()));
        assert_eq!(Vec::from_iter(spans), [(15, 80), (85, 150), (155, 415)]);
    }

    #[test]
    fn three_minutes_have_every_fault_of_the_bucket_in_addition_to_the_others() {
        let draw = |list: &str| Plan::draw(1, ms(180_000), &Kind::parse(list).unwrap()).steps;
        let mut steps = draw("bucket,kill");
        assert!(steps.is_sorted_by_key(|step| step.at));

        for kind in Kind::parse("bucket").unwrap() {
            assert!(steps.iter().any(|step| step.kind == kind), "{kind} is never scheduled");
        }
        steps.retain(|step| !step.kind.is_of_bucket());
        assert_eq!(steps, draw("kill"));
    }

    #[test]
    fn without_faults_or_time_nothing_happens() {
        assert!(Plan::draw(1, TIME, &[]).steps().is_empty());
        assert!(Plan::draw(1, Duration::from_secs(5), &all()).steps().is_empty());
    }
}
