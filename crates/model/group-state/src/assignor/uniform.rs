//! The uniform assignor, which balances across all topics and moves as few partitions as possible.
//!
//! Each member keeps its partitions as long as it still subscribes to their topic. Unassigned
//! partitions go to the least loaded subscriber. Partitions then move one at a time. A move is
//! allowed only to a subscriber that has at least two partitions fewer than the current member.
//! Each move goes from the most loaded member that has an allowed move to the least loaded member
//! that may receive the partition. On a tie, the last partition of the first topic moves.
//!
//! Replicas compute the assignment during apply, so it must be cheap: each partition costs only a
//! few lookups in sorted sets. Topics with the same subscribers are treated as one *topic set*, and
//! the cost of a move is proportional to the number of topic sets.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use quipu_types::{PartitionId, PartitionIndex, TopicId};

use super::Target;
use crate::MemberId;
use crate::member::Member;

/// Limit on the work of balancing one assignment, counted in topic sets examined. A group comes
/// close to the limit only if its members share thousands of topics, each with a different set of
/// subscribers. If the limit is reached, the remaining moves are made at the group's next change.
const BALANCE_WORK_MAX: usize = 1_000_000;

/// A member's partition count across all topics. Members are named by their index in id order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    partitions: usize,
    member: usize,
}

impl Load {
    fn of(member: usize, loads: &[usize]) -> Self {
        Self { partitions: loads[member], member }
    }
}

/// A partition that could move. The greatest value moves first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Movable {
    topic: Reverse<TopicId>,
    slot_index: usize,
}

/// The move of one partition from the member `source` to the member `target`.
struct Move {
    source: usize,
    target: usize,
    /// The index of the partition's topic set in `Balance::shared_sets`.
    shared_index: usize,
}

/// A partition and the member that it is assigned to.
struct Slot {
    partition: PartitionId,
    /// The index of the topic set that contains the partition's topic.
    set_index: usize,
    assignee: Option<usize>,
}

pub(super) fn assign(
    members: &BTreeMap<MemberId, Member>,
    topics: &BTreeMap<TopicId, u32>,
    previous: &Target,
) -> Target {
    let ids: Vec<&MemberId> = members.keys().collect();
    let member_indexes: BTreeMap<&MemberId, usize> =
        ids.iter().enumerate().map(|(member, id)| (*id, member)).collect();
    let subscribers_by_topic = super::subscribers(members.values(), topics);

    let mut set_indexes: BTreeMap<&[usize], usize> = BTreeMap::new();
    let mut loads = vec![0; ids.len()];
    let mut slots = Vec::new();
    // The previous assignment and the partitions visited below are in the same order, so one merge
    // pass is faster than a search for each partition.
    let mut previous = previous.iter().peekable();
    for (topic, subscribers) in &subscribers_by_topic {
        let new_set_index = set_indexes.len();
        let set_index = *set_indexes.entry(subscribers).or_insert(new_set_index);
        for index in 0..topics[topic] {
            let partition = PartitionId::new(*topic, PartitionIndex::new(index));
            while previous.next_if(|(id, _)| **id < partition).is_some() {}
            let assignee = previous
                .next_if(|(id, _)| **id == partition)
                .and_then(|(_, id)| member_indexes.get(id))
                .copied()
                .filter(|member| subscribers.binary_search(member).is_ok());
            if let Some(member) = assignee {
                loads[member] += 1;
            }
            slots.push(Slot { partition, set_index, assignee });
        }
    }

    let mut subscribers_by_set = vec![[].as_slice(); set_indexes.len()];
    for (subscribers, set_index) in set_indexes {
        subscribers_by_set[set_index] = subscribers;
    }

    assign_free_slots(&mut slots, &subscribers_by_set, &mut loads);
    Balance::new(&slots, &subscribers_by_set, loads).even_out(&mut slots);
    slots.iter().filter_map(|slot| Some((slot.partition, ids[slot.assignee?].clone()))).collect()
}

/// Assigns each unassigned partition to the least loaded subscriber. Ties go to the member with the
/// lowest id.
fn assign_free_slots(slots: &mut [Slot], subscribers_by_set: &[&[usize]], loads: &mut [usize]) {
    // Loads only grow here, so a stale heap entry is too small and is corrected when it reaches the
    // top.
    let mut heaps_by_set: BTreeMap<usize, BinaryHeap<Reverse<Load>>> = BTreeMap::new();
    for slot in slots.iter_mut().filter(|slot| slot.assignee.is_none()) {
        let heap = heaps_by_set.entry(slot.set_index).or_insert_with(|| {
            subscribers_by_set[slot.set_index]
                .iter()
                .map(|member| Reverse(Load::of(*member, loads)))
                .collect()
        });
        while let Some(mut top) = heap.peek_mut() {
            let Reverse(Load { partitions, member }) = *top;
            if partitions == loads[member] {
                loads[member] += 1;
                slot.assignee = Some(member);
                break;
            }
            *top = Reverse(Load::of(member, loads));
        }
    }
}

/// A set of topics with the same subscribers.
#[derive(Default)]
struct TopicSet {
    subscribers: BTreeSet<Load>,
    /// The subscribers that have partitions of these topics.
    holders: BTreeSet<Load>,
    movables_by_member: BTreeMap<usize, BinaryHeap<Movable>>,
}

impl TopicSet {
    /// The most loaded holder, if it has at least two partitions more than some subscriber.
    fn overloaded_holder(&self) -> Option<Load> {
        let least = self.subscribers.first()?;
        let most = self.holders.last()?;
        if least.partitions + 2 <= most.partitions { Some(*most) } else { None }
    }
}

struct Balance {
    loads: Vec<usize>,
    /// Only the topic sets with more than one subscriber, in which a partition could move.
    shared_sets: Vec<TopicSet>,
    /// For each member, the indexes in `shared_sets` of the sets that it subscribes to.
    sets_by_member: Vec<Vec<usize>>,
}

impl Balance {
    fn new(slots: &[Slot], subscribers_by_set: &[&[usize]], loads: Vec<usize>) -> Self {
        let mut sets_by_member = vec![Vec::new(); loads.len()];
        let mut shared_sets: Vec<TopicSet> = Vec::new();
        let mut shared_indexes = vec![None; subscribers_by_set.len()];
        for (set_index, subscribers) in subscribers_by_set.iter().enumerate() {
            if subscribers.len() < 2 {
                continue;
            }
            shared_indexes[set_index] = Some(shared_sets.len());
            for member in *subscribers {
                sets_by_member[*member].push(shared_sets.len());
            }
            let subscribers = subscribers.iter().map(|member| Load::of(*member, &loads)).collect();
            shared_sets.push(TopicSet { subscribers, ..TopicSet::default() });
        }

        for (slot_index, slot) in slots.iter().enumerate() {
            if let (Some(shared_index), Some(assignee)) =
                (shared_indexes[slot.set_index], slot.assignee)
            {
                let movable = Movable { topic: Reverse(slot.partition.topic), slot_index };
                shared_sets[shared_index]
                    .movables_by_member
                    .entry(assignee)
                    .or_default()
                    .push(movable);
            }
        }

        for set in &mut shared_sets {
            set.holders =
                set.movables_by_member.keys().map(|member| Load::of(*member, &loads)).collect();
        }
        Self { loads, shared_sets, sets_by_member }
    }

    fn even_out(mut self, slots: &mut [Slot]) {
        let mut sets_examined = 0;
        while let Some(Move { source, target, shared_index }) = self.next_move() {
            let movables_by_member = &mut self.shared_sets[shared_index].movables_by_member;
            let Some(moved) = movables_by_member.get_mut(&source).and_then(BinaryHeap::pop) else {
                return;
            };
            movables_by_member.entry(target).or_default().push(moved);
            slots[moved.slot_index].assignee = Some(target);

            self.set_load(source, self.loads[source] - 1);
            self.set_load(target, self.loads[target] + 1);

            sets_examined += self.shared_sets.len();
            if sets_examined > BALANCE_WORK_MAX {
                return;
            }
        }
    }

    fn next_move(&self) -> Option<Move> {
        let source = self.shared_sets.iter().filter_map(TopicSet::overloaded_holder).max()?.member;

        let choices = self.sets_by_member[source].iter().filter_map(|shared_index| {
            let set = &self.shared_sets[*shared_index];
            let movable = set.movables_by_member.get(&source)?.peek()?;
            let least_load = set.subscribers.first()?;
            Some((*least_load, Reverse(*movable), *shared_index))
        });
        let (least_load, _, shared_index) = choices.min()?;
        Some(Move { source, target: least_load.member, shared_index })
    }

    fn set_load(&mut self, member: usize, partitions: usize) {
        let before = Load::of(member, &self.loads);
        let after = Load { partitions, member };
        self.loads[member] = partitions;

        for shared_index in &self.sets_by_member[member] {
            let set = &mut self.shared_sets[*shared_index];
            set.subscribers.remove(&before);
            set.subscribers.insert(after);
            set.holders.remove(&before);
            if set.movables_by_member.get(&member).is_some_and(|heap| !heap.is_empty()) {
                set.holders.insert(after);
            }
        }
    }
}
