//! Seeded runs of Kafka clients, with lost, delayed and repeated messages, and with failovers.

use quipu_group_state::{GroupState, LeaveReason};
use quipu_runtime::Rng;

use super::*;

const MEMBERS: [&str; 4] = ["a", "b", "c", "d"];
/// How often franz-go repeats a rejected request before it handles the error.
const RETRIES: u32 = 3;

type Partitions = BTreeSet<PartitionId>;

enum Message {
    Request(Box<KafkaHeartbeat>),
    Response(Step),
    NotCoordinator,
    Fenced,
}

/// Behaves like Java's client, or like franz-go.
#[derive(Default)]
struct Client {
    is_franz: bool,
    connection: Option<ConnectionId>,
    in_flight: Option<Message>,
    epoch: i32,
    /// The last assignment that it received.
    target: Partitions,
    /// The assignment for which its callbacks are running.
    next: Option<Partitions>,
    /// The last assignment for which its callbacks have returned.
    current: Partitions,
    must_acknowledge: bool,
    has_failed: bool,
    /// Whether its last request had a list.
    has_listed: bool,
    rejections: u32,
}

impl Client {
    fn new(is_franz: bool) -> Self {
        Self { is_franz, connection: Some(ConnectionId::unique()), ..Self::default() }
    }

    /// Starts or finishes the callbacks for an assignment.
    fn reconcile(&mut self) {
        if let Some(next) = self.next.take() {
            self.current = next;
            self.must_acknowledge = true;
        } else if !self.must_acknowledge && self.target != self.current {
            self.next = Some(self.target.clone());
        }
    }

    fn send(&mut self, member: &str, topic: TopicId) {
        let is_full = self.epoch == JOIN || self.has_failed;
        let is_busy = self.is_franz && self.next.is_some();
        self.has_listed = (is_full || self.must_acknowledge) && !is_busy;
        self.must_acknowledge = false;
        self.has_failed = false;

        let indexes: Vec<u32> = self.current.iter().map(|it| it.index.get()).collect();
        self.in_flight = Some(Message::Request(Box::new(KafkaHeartbeat {
            member: member.to_owned(),
            epoch: self.epoch,
            connection: self.connection,
            rebalance_timeout_ms: if is_full { 300_000 } else { -1 },
            held: self.has_listed.then(|| BTreeMap::from([(topic, indexes)])),
            ..Default::default()
        })));
    }

    fn receive(&mut self, step: Step) {
        self.rejections = 0;
        self.epoch = wire_epoch(step.epoch).unwrap();
        if let Some(assigned) = step.assigned {
            self.target = assigned.into_iter().collect();
        }
    }

    fn fail(&mut self) {
        self.rejections += 1;
        self.has_failed |= !self.is_franz || self.has_listed || self.rejections > RETRIES;
    }
}

struct World {
    bench: Bench,
    clients: [Client; 4],
    handovers: [Handover; 4],
    /// The last request that each client has abandoned with its connection.
    strays: [Option<KafkaHeartbeat>; 4],
    /// Releases that are proposed, but not committed.
    releases: Vec<Confirmation>,
}

impl World {
    fn new() -> Self {
        Self {
            bench: Bench::new(4),
            clients: [false, true, false, true].map(Client::new),
            handovers: Default::default(),
            strays: Default::default(),
            releases: Vec::new(),
        }
    }

    fn serve(&mut self, who: usize, beat: &KafkaHeartbeat) -> Message {
        if beat.epoch == JOIN {
            self.bench.join(MEMBERS[who]);
            self.handovers[who] = Handover::default();
        }
        let group = self.bench.group();
        let Ok(member) = sender(group, beat) else { return Message::Fenced };
        let Some(mut step) = self.handovers[who].step(group, member, beat) else {
            return Message::NotCoordinator;
        };
        self.releases.extend(step.release.take());
        Message::Response(step)
    }

    /// Sends a client's request, serves it, or delivers its response.
    fn advance(&mut self, who: usize) {
        let client = &mut self.clients[who];
        match client.in_flight.take() {
            None => client.send(MEMBERS[who], self.bench.topic),
            Some(Message::Request(beat)) => {
                let response = self.serve(who, &beat);
                self.clients[who].in_flight = Some(response);
            }
            Some(Message::Response(step)) => client.receive(step),
            Some(Message::NotCoordinator) => client.fail(),
            Some(Message::Fenced) => *client = Client::new(client.is_franz),
        }
    }

    fn disconnect(&mut self, who: usize) {
        let client = &mut self.clients[who];
        client.connection = Some(ConnectionId::unique());
        let Some(lost) = client.in_flight.take() else { return };
        client.fail();
        if let Message::Request(beat) = lost {
            self.strays[who] = Some(*beat);
        }
    }

    fn commit_releases(&mut self) {
        if !self.releases.is_empty() {
            let confirmations = std::mem::take(&mut self.releases);
            self.bench.apply(Command::Confirm { group: name(), confirmations });
        }
    }

    /// The client leaves. Its next heartbeat joins with the same id.
    fn leave(&mut self, who: usize) {
        self.clients[who] = Client::new(self.clients[who].is_franz);
        let member = id(MEMBERS[who]);
        let leave = Leave { member, reason: LeaveReason::Asked, temporary: false, joined: None };
        self.bench.change(Vec::new(), vec![leave], Vec::new());
    }

    fn act(&mut self, rng: &mut Rng) {
        let who = usize::try_from(rng.below(4)).unwrap();
        match rng.below(100) {
            0 => {
                self.handovers = Default::default();
                self.releases.clear();
            }
            1..=2 if who > 0 => self.leave(who),
            3 if self.bench.partitions < 8 => {
                self.bench.partitions += 1;
                self.bench.update(Vec::new(), Vec::new());
            }
            4..=9 => self.disconnect(who),
            10..=13 => {
                if let Some(beat) = self.strays[who].clone() {
                    self.serve(who, &beat);
                }
            }
            14..=21 => self.commit_releases(),
            22..=37 => self.clients[who].reconcile(),
            _ => self.advance(who),
        }
    }

    /// Checks that each client reads only what it owns, so that no partition has two readers.
    fn check(&self, seed: u64) {
        let group = self.bench.group();
        for (member, client) in MEMBERS.into_iter().zip(&self.clients) {
            for partition in client.current.iter().chain(client.next.iter().flatten()) {
                let owner = group.owner(*partition).map(|owner| owner.member.as_str());
                assert_eq!(owner, Some(member), "seed {seed}: {partition:?}");
            }
        }
    }

    /// Lets each client complete a heartbeat without faults.
    fn run_round(&mut self) {
        for who in 0..MEMBERS.len() {
            for _ in 0..3 {
                self.advance(who);
            }
            self.clients[who].reconcile();
        }
        self.commit_releases();
    }

    fn has_converged(&self) -> bool {
        let group = self.bench.group();
        let read: usize = self.clients.iter().map(|client| client.current.len()).sum();
        group.state() == GroupState::Stable
            && read == group.owners().count()
            && self.clients.iter().all(|client| Ok(client.epoch) == wire_epoch(group.epoch()))
    }
}

#[test]
fn no_partition_has_two_readers_and_the_group_converges_without_a_timeout() {
    for seed in 0..200 {
        let mut rng = Rng::seeded(seed);
        let mut world = World::new();
        for _ in 0..600 {
            world.act(&mut rng);
            world.check(seed);
        }

        let has_converged = (0..3 * UNLISTED_MAX).any(|_| {
            world.run_round();
            world.check(seed);
            world.has_converged()
        });
        assert!(has_converged, "seed {seed}: {:?}", world.bench.group());
    }
}
