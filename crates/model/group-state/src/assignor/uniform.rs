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

/// A member's partition count across all topics, and its index in id order.
type Load = (usize, usize);
/// A partition's topic and its index in the list of all partitions. The greatest value moves first.
type Movable = (Reverse<TopicId>, usize);

/// A partition and the member that it is assigned to.
struct Slot {
    partition: PartitionId,
    /// The index of the topic set that contains the partition's topic.
    alike: usize,
    reader: Option<usize>,
}

pub(super) fn assign(
    members: &BTreeMap<MemberId, Member>,
    topics: &BTreeMap<TopicId, u32>,
    previous: &Target,
) -> Target {
    let ids: Vec<&MemberId> = members.keys().collect();
    let numbers: BTreeMap<&MemberId, usize> =
        ids.iter().enumerate().map(|(number, id)| (*id, number)).collect();
    let readers = super::readers(members.values(), topics);

    let mut alike: BTreeMap<&[usize], usize> = BTreeMap::new();
    let mut loads = vec![0; ids.len()];
    let mut slots = Vec::new();
    // The previous assignment and the partitions visited below are in the same order, so one merge
    // pass is faster than a search for each partition.
    let mut previous = previous.iter().peekable();
    for (topic, readers) in &readers {
        let next = alike.len();
        let alike = *alike.entry(readers).or_insert(next);
        for index in 0..topics[topic] {
            let partition = PartitionId::new(*topic, PartitionIndex::new(index));
            while previous.next_if(|(id, _)| **id < partition).is_some() {}
            let before = previous.next_if(|(id, _)| **id == partition);
            let before = before.and_then(|(_, member)| numbers.get(member)).copied();
            let reader = before.filter(|number| readers.binary_search(number).is_ok());
            if let Some(number) = reader {
                loads[number] += 1;
            }
            slots.push(Slot { partition, alike, reader });
        }
    }

    let mut sets = vec![[].as_slice(); alike.len()];
    for (readers, number) in alike {
        sets[number] = readers;
    }

    hand_out(&mut slots, &sets, &mut loads);
    Balance::new(&slots, &sets, loads).even_out(&mut slots);
    let read = slots.iter().filter_map(|slot| Some((slot.partition, ids[slot.reader?].clone())));
    read.collect()
}

/// Assigns each unassigned partition to the least loaded subscriber. Ties go to the member with the
/// lowest id.
fn hand_out(slots: &mut [Slot], sets: &[&[usize]], loads: &mut [usize]) {
    // Loads only grow here, so a stale heap entry is too small and is corrected when it reaches the
    // top.
    let mut least: BTreeMap<usize, BinaryHeap<Reverse<Load>>> = BTreeMap::new();
    for slot in slots.iter_mut().filter(|slot| slot.reader.is_none()) {
        let readers = || sets[slot.alike].iter().map(|number| Reverse((loads[*number], *number)));
        let least = least.entry(slot.alike).or_insert_with(|| readers().collect());
        while let Some(mut first) = least.peek_mut() {
            let Reverse((load, number)) = *first;
            if load == loads[number] {
                loads[number] += 1;
                slot.reader = Some(number);
                break;
            }
            *first = Reverse((loads[number], number));
        }
    }
}

/// A set of topics with the same subscribers.
#[derive(Default)]
struct TopicSet {
    readers: BTreeSet<Load>,
    /// The subscribers that have partitions of these topics.
    holders: BTreeSet<Load>,
    has: BTreeMap<usize, BinaryHeap<Movable>>,
}

struct Balance {
    loads: Vec<usize>,
    /// Only the topic sets with more than one subscriber, in which a partition could move.
    shared: Vec<TopicSet>,
    /// For each member, the indexes in `shared` of the sets that it subscribes to.
    reads: Vec<Vec<usize>>,
}

impl Balance {
    fn new(slots: &[Slot], sets: &[&[usize]], loads: Vec<usize>) -> Self {
        let mut reads = vec![Vec::new(); loads.len()];
        let mut shared: Vec<TopicSet> = Vec::new();
        let mut places = vec![None; sets.len()];
        for (place, readers) in places.iter_mut().zip(sets).filter(|(_, set)| set.len() > 1) {
            *place = Some(shared.len());
            for number in *readers {
                reads[*number].push(shared.len());
            }
            let readers = readers.iter().map(|number| (loads[*number], *number)).collect();
            shared.push(TopicSet { readers, ..TopicSet::default() });
        }

        for (at, slot) in slots.iter().enumerate() {
            if let (Some(place), Some(reader)) = (places[slot.alike], slot.reader) {
                let movable = (Reverse(slot.partition.topic), at);
                shared[place].has.entry(reader).or_default().push(movable);
            }
        }

        for alike in &mut shared {
            alike.holders = alike.has.keys().map(|number| (loads[*number], *number)).collect();
        }
        Self { loads, shared, reads }
    }

    fn even_out(mut self, slots: &mut [Slot]) {
        let mut looks = 0;
        while let Some((from, to, place)) = self.next_move() {
            let has = &mut self.shared[place].has;
            let Some(moved) = has.get_mut(&from).and_then(BinaryHeap::pop) else { return };
            has.entry(to).or_default().push(moved);
            slots[moved.1].reader = Some(to);

            self.set_load(from, self.loads[from] - 1);
            self.set_load(to, self.loads[to] + 1);

            looks += self.shared.len();
            if looks > BALANCE_WORK_MAX {
                return;
            }
        }
    }

    /// The next move, as (source member, target member, topic set).
    fn next_move(&self) -> Option<(usize, usize, usize)> {
        let fullest = self.shared.iter().filter_map(|alike| {
            let least = alike.readers.first()?;
            let most = alike.holders.last()?;
            (least.0 + 2 <= most.0).then_some(*most)
        });
        let (_, from) = fullest.max()?;

        let choices = self.reads[from].iter().filter_map(|place| {
            let alike = &self.shared[*place];
            let movable = alike.has.get(&from)?.peek()?;
            Some((*alike.readers.first()?, Reverse(*movable), *place))
        });
        choices.min().map(|((_, to), _, place)| (from, to, place))
    }

    fn set_load(&mut self, number: usize, load: usize) {
        let before = (std::mem::replace(&mut self.loads[number], load), number);
        for place in &self.reads[number] {
            let alike = &mut self.shared[*place];
            alike.readers.remove(&before);
            alike.readers.insert((load, number));
            alike.holders.remove(&before);
            if alike.has.get(&number).is_some_and(|has| !has.is_empty()) {
                alike.holders.insert((load, number));
            }
        }
    }
}
