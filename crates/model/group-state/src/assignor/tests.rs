use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Instant;

use quipu_runtime::seeds;
use quipu_types::{PartitionId, PartitionIndex, TopicId};

use super::*;
use crate::tests::random::Random;
use crate::{GroupEpoch, Join};

type Members = BTreeMap<MemberId, Member>;
type Topics = BTreeMap<TopicId, u32>;

fn topic(number: u64) -> TopicId {
    TopicId::from_bytes(u128::from(number + 1).to_be_bytes())
}

fn id(number: u64) -> MemberId {
    MemberId::new(&format!("m{number:04}")).unwrap()
}

fn member(number: u64, instance: Option<&str>, resolved: Vec<TopicId>) -> (MemberId, Member) {
    let join = Join {
        member: id(number),
        instance: instance.map(str::to_owned),
        replaces: None,
        client: "sms".to_owned(),
        host: "10.0.0.1".to_owned(),
        topics: Vec::new(),
        patterns: Vec::new(),
        resolved,
        assignor: Assignor::Uniform,
        session_timeout_ms: 45_000,
        processing_timeout_ms: 300_000,
        kafka: None,
    };
    (id(number), Member::new(join, GroupEpoch::new(1)))
}

fn topics(random: &mut Random) -> Topics {
    let count = 1 + random.below(4);
    (0..count).map(|number| (topic(number), u32::try_from(random.below(12)).unwrap())).collect()
}

/// Members with identical subscriptions.
fn alike(count: u64, topics: &Topics) -> Members {
    (0..count).map(|number| member(number, None, topics.keys().copied().collect())).collect()
}

/// Members with random subscriptions.
fn unlike(random: &mut Random, topics: &Topics) -> Members {
    let count = random.below(7);
    let reads = |random: &mut Random| {
        topics.keys().copied().filter(|_| !random.one_in(3)).collect::<Vec<_>>()
    };
    (0..count).map(|number| member(number, None, reads(random))).collect()
}

fn loads(members: &Members, target: &Target) -> BTreeMap<MemberId, usize> {
    let mut loads: BTreeMap<MemberId, usize> = members.keys().map(|id| (id.clone(), 0)).collect();
    target.values().for_each(|id| *loads.get_mut(id).unwrap() += 1);
    loads
}

/// The partitions whose member changed.
fn moved(before: &Target, after: &Target) -> Vec<PartitionId> {
    before.iter().filter(|(id, member)| after.get(id) != Some(member)).map(|(id, _)| *id).collect()
}

fn check_covers(members: &Members, topics: &Topics, target: &Target) {
    let is_read = |topic: &TopicId| members.values().any(|one| one.resolved().contains(topic));
    let read = topics.iter().filter(|(topic, _)| is_read(topic));
    let all = read.flat_map(|(topic, count)| {
        (0..*count).map(|index| PartitionId::new(*topic, PartitionIndex::new(index)))
    });
    assert!(
        all.eq(target.keys().copied()),
        "exactly the partitions of the subscribed topics are assigned"
    );
    for (partition, member) in target {
        assert!(
            members[member].resolved().contains(&partition.topic),
            "partitions are assigned only to subscribers"
        );
    }
}

/// Checks that no partition could move to a subscriber with at least two fewer partitions.
fn check_even(members: &Members, target: &Target) {
    let loads = loads(members, target);
    for (partition, from) in target {
        for (to, _) in members.iter().filter(|(_, one)| one.resolved().contains(&partition.topic)) {
            assert!(loads[from] < loads[to] + 2, "{partition} could move from {from} to {to}");
        }
    }
}

/// A naive implementation of [`Assignor::Uniform`] that scans all members and partitions before
/// each move.
fn plainly(members: &Members, topics: &Topics, previous: &Target) -> Target {
    let readers = |topic: &TopicId| {
        let reads = |(_, member): &(&MemberId, &Member)| member.resolved().contains(topic);
        members.iter().filter(reads).map(|(id, _)| id.clone()).collect::<Vec<_>>()
    };
    let all = topics.iter().flat_map(|(topic, count)| {
        (0..*count).map(|index| PartitionId::new(*topic, PartitionIndex::new(index)))
    });
    let all: Vec<PartitionId> = all.filter(|id| !readers(&id.topic).is_empty()).collect();
    let is_kept =
        |id: &PartitionId| Some(previous.get(id)?).filter(|m| readers(&id.topic).contains(m));
    let mut target: Target =
        all.iter().filter_map(|id| Some((*id, is_kept(id)?.clone()))).collect();
    let least = |target: &Target, topic: &TopicId| {
        let loads = loads(members, target);
        readers(topic).into_iter().map(|id| (loads[&id], id)).min().unwrap()
    };
    for partition in &all {
        if !target.contains_key(partition) {
            let (_, member) = least(&target, &partition.topic);
            target.insert(*partition, member);
        }
    }
    loop {
        let loads = loads(members, &target);
        let moves = target.iter().filter_map(|(partition, from)| {
            let (load, to) = least(&target, &partition.topic);
            let order =
                (Reverse((loads[from], from)), load, to, partition.topic, Reverse(*partition));
            (load + 2 <= loads[from]).then_some(order)
        });
        let Some((_, _, to, _, Reverse(partition))) = moves.min() else { return target };
        target.insert(partition, to);
    }
}

/// The assignment must not change between releases, because a restarting replica re-applies entries
/// that other replicas applied with an earlier release.
#[test]
fn the_assignment_is_the_one_of_single_moves() {
    for seed in seeds(0..600) {
        let random = &mut Random::new(seed);
        let mut target = Target::new();
        for _ in 0..4 {
            let topics = topics(random);
            let count = 1 + random.below(6);
            let members =
                if random.one_in(3) { alike(count, &topics) } else { unlike(random, &topics) };
            let expected = plainly(&members, &topics, &target);
            target = assign(Assignor::Uniform, &members, &topics, &target);
            assert_eq!(target, expected, "seed {seed}");
        }
    }
}

#[test]
fn members_that_read_the_same_differ_by_one_at_most() {
    for seed in seeds(0..3_000) {
        let random = &mut Random::new(seed);
        let (topics, count) = (topics(random), 1 + random.below(8));
        let members = alike(count, &topics);
        let target = assign(Assignor::Uniform, &members, &topics, &Target::new());
        check_covers(&members, &topics, &target);
        let loads = loads(&members, &target);
        let (least, most) = (loads.values().min().unwrap(), loads.values().max().unwrap());
        assert!(most - least <= 1, "seed {seed}: {loads:?}");
    }
}

#[test]
fn no_move_makes_it_more_even_whatever_members_read() {
    check_unlike_members(0..2_000);
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn no_move_makes_it_more_even_in_a_wide_range_of_seeds() {
    check_unlike_members(2_000..20_000);
}

fn check_unlike_members(offsets: std::ops::Range<u64>) {
    for seed in seeds(offsets) {
        let random = &mut Random::new(seed);
        let mut target = Target::new();
        // Each round starts from the previous round's assignment.
        for _ in 0..4 {
            let topics = topics(random);
            let members = unlike(random, &topics);
            target = assign(Assignor::Uniform, &members, &topics, &target);
            check_covers(&members, &topics, &target);
            check_even(&members, &target);
            let again = assign(Assignor::Uniform, &members, &topics, &target);
            assert_eq!(again, target, "seed {seed}: a balanced assignment does not change");
        }
    }
}

#[test]
fn one_member_more_moves_its_share_only() {
    for seed in seeds(0..3_000) {
        let random = &mut Random::new(seed);
        let (topics, count) = (topics(random), 1 + random.below(8));
        let before = assign(Assignor::Uniform, &alike(count, &topics), &topics, &Target::new());
        let members = alike(count + 1, &topics);
        let after = assign(Assignor::Uniform, &members, &topics, &before);
        let moved = moved(&before, &after);
        let share = before.len().div_ceil(members.len());
        assert!(moved.len() <= share, "seed {seed}: {} moved", moved.len());
        let newcomer = id(count);
        assert!(moved.iter().all(|partition| after[partition] == newcomer), "seed {seed}");
    }
}

#[test]
fn one_member_less_moves_its_own_only() {
    for seed in seeds(0..3_000) {
        let random = &mut Random::new(seed);
        let (topics, count) = (topics(random), 2 + random.below(8));
        let mut members = alike(count, &topics);
        let before = assign(Assignor::Uniform, &members, &topics, &Target::new());
        let gone = id(random.below(count));
        members.remove(&gone);
        let after = assign(Assignor::Uniform, &members, &topics, &before);
        assert!(moved(&before, &after).iter().all(|partition| before[partition] == gone));
        check_even(&members, &after);
    }
}

#[test]
fn range_gives_contiguous_blocks_in_order_of_instance() {
    for seed in seeds(0..3_000) {
        let random = &mut Random::new(seed);
        let (topics, count) = (topics(random), 1 + random.below(8));
        let reads: Vec<TopicId> = topics.keys().copied().collect();
        // The order of instances is the reverse of the order of ids.
        let instance = |number: u64| format!("i{:04}", 100 - number);
        let members: Members = (0..count)
            .map(|number| member(number, Some(&instance(number)), reads.clone()))
            .collect();
        let target = assign(Assignor::Range, &members, &topics, &Target::new());
        check_covers(&members, &topics, &target);
        for (topic, partitions) in &topics {
            let blocks = target.iter().filter(|(partition, _)| partition.topic == *topic);
            let order: Vec<&MemberId> = blocks.map(|(_, member)| member).collect();
            assert!(order.is_sorted_by_key(|member| members[*member].sort_key()), "seed {seed}");
            let share = usize::try_from(*partitions).unwrap() / members.len();
            let sizes =
                members.keys().rev().map(|id| order.iter().filter(|one| **one == id).count());
            let sizes: Vec<usize> = sizes.collect();
            assert!(sizes.iter().all(|size| (share..=share + 1).contains(size)), "seed {seed}");
            assert!(
                sizes.is_sorted_by(|one, next| one >= next),
                "the first members get the remainder"
            );
        }
    }
}

#[test]
fn the_assignor_is_the_one_most_ask_for() {
    let member = |assignor| {
        let (_, mut member) = member(0, None, Vec::new());
        member.assignor = assignor;
        member
    };
    let of = |votes: &[Assignor]| {
        let members: Vec<Member> = votes.iter().map(|one| member(*one)).collect();
        chosen(members.iter())
    };
    use Assignor::{Range, Uniform};
    assert_eq!(of(&[]), Uniform);
    assert_eq!(of(&[Range]), Range);
    assert_eq!(of(&[Range, Uniform]), Uniform);
    assert_eq!(of(&[Range, Uniform, Range]), Range);
}

/// Prints the time to assign large groups: from scratch, then with one member fewer, then with each
/// member subscribed to half of the topics.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test measures elapsed time")]
fn large_groups_are_assigned_quickly() {
    for per_topic in [10, 100] {
        let topics: Topics = (0..100).map(|number| (topic(number), per_topic)).collect();
        let mut members = alike(1_000, &topics);
        let mut target = Target::new();
        let mut timed = |what: &str, members: &Members| {
            let start = Instant::now();
            target = assign(Assignor::Uniform, members, &topics, &target);
            println!("1000 members, {} partitions, {what}: {:?}", target.len(), start.elapsed());
        };
        timed("new", &members);
        members.remove(&id(500));
        timed("one member fewer", &members);
        let random = &mut Random::new(7);
        let half = |random: &mut Random| {
            topics.keys().copied().filter(|_| random.one_in(2)).collect::<Vec<_>>()
        };
        let members = (0..1_000).map(|number| member(number, None, half(random))).collect();
        timed("each member reads half of the topics", &members);
    }
    // With as many distinct subscriber sets as topics, the work limit is reached before the
    // assignment is balanced.
    let topics: Topics = (0..10_000).map(|number| (topic(number), 10)).collect();
    let random = &mut Random::new(7);
    let half = |random: &mut Random| {
        topics.keys().copied().filter(|_| random.one_in(2)).collect::<Vec<_>>()
    };
    let mut members: Members = (0..16).map(|number| member(number, None, half(random))).collect();
    let before = assign(Assignor::Uniform, &members, &topics, &Target::new());
    members.extend([member(16, None, half(random))]);
    let start = Instant::now();
    let after = assign(Assignor::Uniform, &members, &topics, &before);
    let (took, moved) = (start.elapsed(), moved(&before, &after).len());
    println!(
        "17 members, {} partitions, different subscribers for each topic: {took:?}, {moved} moved",
        after.len()
    );
}
