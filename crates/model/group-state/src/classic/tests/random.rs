//! Seeded runs with clients that crash, lose responses and send requests at the wrong time.

use std::collections::BTreeMap;

use quipu_runtime::{Seeds, seeds};

use super::*;
use crate::tests::random::Random;

const CLIENTS: usize = 5;
const TICK: Duration = Duration::from_secs(1);

/// The next step of a client that follows the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Join,
    Sync,
    Heartbeat,
    Wait(RequestId),
}

#[derive(Debug, Default)]
struct Client {
    id: Option<MemberId>,
    step: Step,
    joined: Option<Joined>,
    subscription: u64,
}

struct Run {
    seed: u64,
    random: Random,
    group: Group,
    now: Duration,
    clients: Vec<Client>,
    /// The source of request ids, member ids and assignments.
    counter: u64,
    /// When each request without a response was accepted, and the generation that it named.
    waiting: BTreeMap<RequestId, (Duration, Generation)>,
    /// The leader and the protocol of each generation.
    leaders: BTreeMap<Generation, (MemberId, String)>,
    /// The assignment that members received in each generation.
    assignments: BTreeMap<Generation, Bytes>,
}

impl Run {
    fn new(seed: u64) -> Self {
        Self {
            seed,
            random: Random::new(seed),
            group: Group::default(),
            now: Duration::ZERO,
            clients: (0..CLIENTS).map(|_| Client::default()).collect(),
            counter: 0,
            waiting: BTreeMap::new(),
            leaders: BTreeMap::new(),
            assignments: BTreeMap::new(),
        }
    }

    fn misbehave(&mut self, at: usize) {
        let client = &mut self.clients[at];
        match self.random.below(7) {
            0 => *client = Client::default(),
            1 => client.step = Step::Join,
            2 => client.step = Step::Sync,
            3 => client.step = Step::Heartbeat,
            4 => (client.step, client.subscription) = (Step::Join, self.random.below(4)),
            5 => drop(client.id.as_ref().map(|id| self.group.leave(self.now, (id, None)))),
            _ if self.random.one_in(10) => self.group.fence(self.now),
            _ => (0..self.random.below(15)).for_each(|_| self.tick()),
        }
        self.deliver();
    }

    fn act(&mut self, at: usize) {
        self.counter += 1;
        let (request, client) = (RequestId::new(self.counter), &self.clients[at]);
        let generation = client.joined.as_ref().map(|it| it.generation).unwrap_or_default();
        let accepted = match (client.step, client.joined.clone()) {
            (Step::Wait(_), _) => return,
            (Step::Join, _) | (_, None) => {
                self.group.join(self.now, request, self.join(at), usize::MAX).map(|()| true)
            }
            (Step::Sync, Some(Joined { member, members, .. })) => {
                // Each attempt proposes another assignment, which is the same for all members.
                let assignment = Bytes::from(self.counter.to_string());
                let assignments = members.into_iter().map(|it| (it.id, assignment.clone()));
                let sync = sync_request(member.as_str(), generation.get(), &[]);
                let sync = SyncRequest { assignments: assignments.collect(), ..sync };
                self.group.sync(self.now, request, sync, usize::MAX).map(|()| true)
            }
            (Step::Heartbeat, Some(joined)) => {
                let sender = (&joined.member, None);
                self.group.heartbeat(self.now, sender, generation).map(|()| false)
            }
        };
        match accepted {
            Ok(true) => {
                self.waiting.insert(request, (self.now, generation));
                self.clients[at].step = Step::Wait(request);
            }
            Ok(false) => {}
            Err(rejection) => self.clients[at].recover(rejection),
        }
        self.deliver();
    }

    fn join(&self, at: usize) -> Join {
        let client = &self.clients[at];
        let fresh = id(&format!("m{at}-{}", self.counter));
        let identity = match client.id.clone() {
            Some(id) => Identity::Known(id),
            None if at.is_multiple_of(2) => Identity::Reserve(fresh),
            None => Identity::New(fresh),
        };
        let names: &[&str] = if client.subscription < 2 { &["x", "y"] } else { &["y"] };
        Join {
            // In every second run, two clients are static.
            instance: (self.seed % 2 == 1 && at < 2).then(|| format!("instance-{at}")),
            protocols: protocols(names, &client.subscription.to_string()),
            rebalance_timeout: REBALANCE / u32::try_from(4 * at + 1).unwrap(),
            initial_delay: Duration::from_secs(self.seed % 4),
            ..request(identity)
        }
    }

    fn tick(&mut self) {
        self.now += TICK;
        self.group.expire(self.now);
        self.deliver();
        let is_late = |(since, _): &(Duration, Generation)| self.now - *since >= REBALANCE;
        assert!(!self.waiting.values().any(is_late), "seed {}: a request is stuck", self.seed);
    }

    /// Checks the outputs, and passes them to the clients that still wait for them.
    fn deliver(&mut self) {
        let seed = self.seed;
        for output in self.group.take_outputs() {
            let (Output::Joined(request, _) | Output::Synced(request, _)) = output else {
                continue;
            };
            let waited = self.waiting.remove(&request);
            let (_, generation) = waited.unwrap_or_else(|| panic!("seed {seed}: two responses"));
            let mut lost = Client::default();
            let client = self.clients.iter_mut().find(|it| it.step == Step::Wait(request));
            let client = client.unwrap_or(&mut lost);
            match output {
                Output::Joined(_, Ok(joined)) => {
                    // A static leader has a new id after a restart, which starts like the old one.
                    let (leader, _) = joined.leader.as_str().split_once('-').unwrap();
                    let elected = (id(leader), joined.protocol.clone());
                    let first =
                        self.leaders.entry(joined.generation).or_insert_with(|| elected.clone());
                    assert_eq!(*first, elected, "seed {seed}: two leaders or protocols");
                    (client.id, client.step) = (Some(joined.member.clone()), Step::Sync);
                    client.joined = Some(joined);
                }
                Output::Synced(_, Ok(Synced { assignment, .. })) => {
                    let first =
                        self.assignments.entry(generation).or_insert_with(|| assignment.clone());
                    assert_eq!(*first, assignment, "seed {seed}: two assignments");
                    client.step = Step::Heartbeat;
                }
                Output::Joined(_, Err(why)) | Output::Synced(_, Err(why)) => client.recover(why),
                Output::Removed(..) => {}
            }
        }
    }
}

impl Client {
    fn recover(&mut self, rejection: Rejection) {
        self.step = Step::Join;
        if let Rejection::MemberIdRequired { member } = rejection {
            self.id = Some(member);
        } else if rejection == Rejection::UnknownMember {
            (self.id, self.joined) = (None, None);
        }
    }
}

#[test]
fn a_generation_has_one_assignment_and_no_request_waits_longer_than_the_rebalance_timeout() {
    let is_covered = |assigned: u64, seeds: &Seeds| assigned > seeds.scaled(1_500);
    let mut assigned = 0;
    let mut seeds = seeds(0..300);
    while let Some(seed) = seeds.next_until(is_covered(assigned, &seeds)) {
        let mut run = Run::new(seed);
        for _ in 0..1_000 {
            let at = usize::try_from(run.random.below(CLIENTS as u64)).unwrap();
            match run.random.below(20) {
                0 => run.misbehave(at),
                1 | 2 => run.tick(),
                _ => run.act(at),
            }
        }
        assigned += run.assignments.len() as u64;

        // Once all clients follow the protocol, the group becomes stable with exactly them.
        for _ in 0..3 * REBALANCE.as_secs() {
            (0..CLIENTS).for_each(|at| run.act(at));
            run.tick();
        }
        let state = (run.group.phase(), run.group.member_count(), run.waiting.len());
        assert_eq!(state, (Phase::Stable, CLIENTS, 0), "seed {seed}");
        assert!(!run.assignments[&run.group.generation()].is_empty(), "seed {seed}");

        (0..SESSION.as_secs()).for_each(|_| run.tick());
        assert_eq!((run.group.phase(), run.group.bytes()), (Phase::Empty, 0), "seed {seed}");
    }
    assert!(
        is_covered(assigned, &seeds),
        "only {assigned} rebalances completed while clients misbehaved"
    );
}
