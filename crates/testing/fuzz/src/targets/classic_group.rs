//! Requests of Kafka's classic group protocol in any order, and the consumer protocol inside them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quipu_group_state::MemberId;
use quipu_group_state::classic::{
    Generation, Group, Identity, Join, Output, Phase, Protocol, RequestId, SyncRequest, consumer,
};
use quipu_types::{PartitionIndex, TopicName};

use crate::input::{joined, parts};
use crate::{Seed, Verdict};

const CLIENTS: usize = 4;
const STEPS_MAX: usize = 200;
/// The longest rebalance timeout and the longest session timeout of the clients.
const TIMEOUT_MAX: Duration = Duration::from_secs(20);
/// Enough for five members, so that inputs reach the limit.
const BYTES_MAX: usize = 21 << 10;

// The operations. Each step of an input has three bytes: an operation, a client and an argument.
const JOIN_NEW: u8 = 0;
const RESERVE: u8 = 1;
const REJOIN: u8 = 2;
const SYNC: u8 = 3;
const HEARTBEAT: u8 = 4;
const COMMIT: u8 = 5;
const LEAVE: u8 = 6;
const WAIT: u8 = 7;
const FENCE: u8 = 8;

// Flags in the byte of the client.
/// The request has an instance id. Two clients share each id, so that they fence each other.
const STATIC: u8 = 4;
/// The client cannot skip the assignment, and leaves by its instance id alone.
const VARIANT: u8 = 8;

/// The input has two parts: bytes of the consumer protocol, and the steps. It is accepted if a
/// member receives an assignment.
pub(crate) fn run(input: &[u8]) -> Verdict {
    let [embedded, steps] = parts(input);
    check_consumer_protocol(embedded);
    let mut run = Run::default();
    for step in steps.as_chunks().0.iter().take(STEPS_MAX) {
        run.step(*step);
    }
    // Without further requests, the rebalance ends, and then all sessions expire.
    run.wait(3 * TIMEOUT_MAX.as_secs());
    assert_eq!((run.group.phase(), run.group.bytes()), (Phase::Empty, 0));
    Verdict::when(!run.assignments.is_empty())
}

fn check_consumer_protocol(bytes: &[u8]) {
    if let Some(topics) = consumer::subscribed_topics(bytes) {
        assert_eq!(consumer::subscribed_topics(&consumer::subscription(&topics)), Some(topics));
    }
    if let Some(assigned) = consumer::assigned_partitions(bytes) {
        assert_eq!(consumer::assigned_partitions(&consumer::assignment(&assigned)), Some(assigned));
    }
}

#[derive(Default)]
struct Run {
    group: Group,
    now: Duration,
    /// The number of steps so far, from which request ids, member ids and assignments are derived.
    count: u64,
    /// The step in which each client got its current member id.
    clients: [u64; CLIENTS],
    /// When each request without a response was accepted, and the generation that it named.
    waiting: BTreeMap<RequestId, (Duration, Generation)>,
    /// The instance id with which each static member was created.
    instances: BTreeMap<MemberId, String>,
    /// The leader (its instance id, if it is static) and the protocol of each generation.
    leaders: BTreeMap<Generation, (String, String)>,
    /// The assignment that members received in each generation.
    assignments: BTreeMap<Generation, Bytes>,
}

impl Run {
    fn step(&mut self, [operation, client, argument]: [u8; 3]) {
        self.count += 1;
        let instance = (client & STATIC != 0).then_some(["red", "blue"][usize::from(client % 2)]);
        let is_variant = client & VARIANT != 0;
        let (operation, client) = (operation % (FENCE + 1), usize::from(client) % CLIENTS);
        if matches!(operation, JOIN_NEW | RESERVE) {
            self.clients[client] = self.count;
            self.instances.extend(instance.map(|it| (member_id(self.count), it.to_owned())));
        }
        let member = member_id(self.clients[client]);
        let is_stale = argument >= 0xC0;
        let generation = Generation::new(self.group.generation().get() - i32::from(is_stale));
        let (sender, client) = ((&member, instance), (instance, !is_variant));
        match operation {
            JOIN_NEW => self.join(Identity::New(member), client, argument),
            RESERVE => self.join(Identity::Reserve(member), client, argument),
            REJOIN => self.join(Identity::Known(member), client, argument),
            SYNC => self.sync(member, instance, generation),
            HEARTBEAT => {
                let is_accepted = self.group.heartbeat(self.now, sender, generation).is_ok();
                assert!(!(is_accepted && is_stale), "a heartbeat of an old generation");
            }
            COMMIT => {
                let is_accepted = self.group.check_commit(self.now, sender, generation).is_ok();
                assert!(!(is_accepted && is_stale), "an offset commit of an old generation");
            }
            LEAVE => match instance.filter(|_| is_variant) {
                Some(instance) => drop(self.group.remove_instance(self.now, instance)),
                None => drop(self.group.leave(self.now, sender)),
            },
            WAIT => self.wait((argument % 32).into()),
            _ => self.group.fence(self.now),
        }
        self.check_outputs();
    }

    /// The bits of `argument` select the protocols, their metadata and the timeouts.
    fn join(&mut self, identity: Identity, client: (Option<&str>, bool), argument: u8) {
        let (instance, can_skip_assignment) = client;
        let has = |bit: u8| argument & (1 << bit) != 0;
        let names: &[&str] =
            [&["x", "y"][..], &["y", "x"], &["x"], &["y"]][usize::from(argument % 4)];
        let metadata = Bytes::from(vec![0; if has(2) { 3_000 } else { 1 }]);
        let protocol =
            |name: &&str| Protocol { name: (*name).to_owned(), metadata: metadata.clone() };
        let join = Join {
            identity,
            instance: instance.map(str::to_owned),
            can_skip_assignment,
            client: "billing".to_owned(),
            host: "127.0.0.1".to_owned(),
            session_timeout: if has(3) { Duration::from_secs(6) } else { TIMEOUT_MAX },
            rebalance_timeout: if has(4) { Duration::from_secs(2) } else { TIMEOUT_MAX },
            initial_delay: Duration::from_secs(if has(5) { 3 } else { 0 }),
            protocol_type: if has(6) && has(7) { "connect" } else { "consumer" }.to_owned(),
            protocols: names.iter().map(protocol).collect(),
        };
        let request = RequestId::new(self.count);
        if self.group.join(self.now, request, join, BYTES_MAX).is_ok() {
            self.waiting.insert(request, (self.now, Generation::default()));
        }
    }

    /// Every request proposes a new assignment, which is the same for all members.
    fn sync(&mut self, member: MemberId, instance: Option<&str>, generation: Generation) {
        let assignment = Bytes::from(self.count.to_string());
        let members = self.group.describe(self.now).members.into_iter();
        let assignments = members.map(|member| (member.id, assignment.clone())).collect();
        let (instance, protocol_type, protocol) = (instance.map(str::to_owned), None, None);
        let sync =
            SyncRequest { member, instance, generation, protocol_type, protocol, assignments };
        let request = RequestId::new(self.count);
        if self.group.sync(self.now, request, sync, BYTES_MAX).is_ok() {
            self.waiting.insert(request, (self.now, generation));
        }
    }

    fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.group.expire(self.now);
            self.check_outputs();
        }
    }

    fn check_outputs(&mut self) {
        for output in self.group.take_outputs() {
            let (Output::Joined(request, _) | Output::Synced(request, _)) = output else {
                continue;
            };
            let (_, generation) =
                self.waiting.remove(&request).expect("a request has one response");
            if let Output::Joined(_, Ok(joined)) = output {
                assert_eq!(joined.members.is_empty(), joined.member != joined.leader);
                let instance = self.instances.get(&joined.leader).cloned();
                let elected = (instance.unwrap_or_else(|| joined.leader.into()), joined.protocol);
                let first =
                    self.leaders.entry(joined.generation).or_insert_with(|| elected.clone());
                assert_eq!(*first, elected, "a generation has one leader and one protocol");
            } else if let Output::Synced(_, Ok(synced)) = output {
                let first = self.assignments.entry(generation);
                let first = first.or_insert_with(|| synced.assignment.clone());
                assert_eq!(*first, synced.assignment, "a generation has one assignment");
            }
        }
        let is_late = self.waiting.values().any(|(since, _)| self.now - *since > TIMEOUT_MAX);
        assert!(!is_late, "a request has waited longer than the rebalance timeout");
        assert!(self.group.bytes() <= BYTES_MAX);
        let members = self.group.describe(self.now).members;
        let instances: Vec<_> = members.into_iter().filter_map(|it| it.instance).collect();
        assert_eq!(BTreeSet::from_iter(&instances).len(), instances.len(), "an id has one holder");
    }
}

fn member_id(step: u64) -> MemberId {
    MemberId::new(&format!("member-{step}")).expect("a valid id")
}

pub(crate) fn seeds() -> Vec<Seed> {
    let topic = TopicName::new("fees").expect("a valid name");
    let subscription = consumer::subscription(std::slice::from_ref(&topic));
    let assignment = consumer::assignment(&[(topic, vec![PartitionIndex::new(3)])].into());
    let first = [[RESERVE, 0, 0], [REJOIN, 0, 0], [SYNC, 0, 0], [HEARTBEAT, 0, 0], [COMMIT, 0, 0]];
    let second = [[JOIN_NEW, 1, 9], [REJOIN, 0, 0], [SYNC, 1, 0], [SYNC, 0, 0]];
    let leaves = [[LEAVE, 0, 0], [HEARTBEAT, 1, 0], [REJOIN, 1, 9], [SYNC, 1, 0]];
    let expires = [[WAIT, 0, 7], [REJOIN, 0, 4], [SYNC, 0, 0], [FENCE, 0, 0]];
    let delayed = [[JOIN_NEW, 0, 32], [JOIN_NEW, 1, 33], [JOIN_NEW, 2, 35], [WAIT, 0, 3]];
    let (red, other_red) = (STATIC, STATIC | 2);
    let restarts = [[JOIN_NEW, red, 0], [SYNC, red, 0], [JOIN_NEW, other_red, 0], [COMMIT, red, 0]];
    let absent = [[JOIN_NEW, 1, 16], [WAIT, 0, 9], [LEAVE, red | VARIANT, 0], [SYNC, 1, 0]];
    let input =
        |embedded: &[u8], steps: &[&[[u8; 3]]]| joined(&[embedded, steps.concat().as_flattened()]);
    vec![
        ("ok-one-member", input(&subscription, &[&first])),
        ("ok-leader-leaves", input(&assignment, &[&first, &second, &leaves])),
        ("ok-follower-expires", input(&subscription, &[&first, &second, &expires])),
        ("ok-static-member", input(&subscription, &[&restarts, &absent])),
        ("ok-initial-delay", input(&assignment, &[&delayed, &[[SYNC, 2, 0], [SYNC, 0, 0]]])),
    ]
}
