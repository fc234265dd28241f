//! The oracle: the single log that all replicas of a shard must agree on, and the acknowledgements
//! that clients received for its entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use quipu_consensus::{AppliedState, Payload, Reply};
use quipu_shard::{Bundle, Outcome, reply};
use quipu_types::{EntryId, LogIndex, ReplicaId, ShardId, Term};

use super::members::Members;
use super::proposals::Proposals;
use super::replicas::Replicas;
use crate::model::{Applied, Model};

/// The oracle of one shard.
pub(crate) struct Oracle {
    shard: ShardId,
    entries: Vec<Entry>,
    /// The state after each entry, preceded by the empty state.
    states: Vec<After>,
    pub(crate) proposals: Proposals,
    leaders: BTreeMap<Term, ReplicaId>,
    /// The number of entries up to the last acknowledged one.
    acknowledged: usize,
    /// An additional observer of the log. If one is set, proposals are not checked here.
    watch: Option<Box<dyn Watch>>,
    /// Checks the shard's membership changes.
    replicas: Replicas,
}

/// Observes each command in the log exactly once.
pub(crate) trait Watch: Send {
    /// Called when a command is applied for the first time by any replica.
    fn applied(&mut self, step: &Applied<'_>) -> Result<(), String>;
}

#[derive(Clone)]
struct Entry {
    id: EntryId,
    payload: Payload,
}

/// The model's state after some entries.
#[derive(Clone)]
struct After {
    model: Model,
    membership: Bytes,
    outcomes: Arc<Vec<Outcome>>,
}

impl Oracle {
    pub(crate) fn new(shard: ShardId, replicas: Replicas) -> Self {
        let empty =
            After { model: Model::default(), membership: Bytes::new(), outcomes: Arc::default() };
        Self {
            shard,
            entries: Vec::new(),
            states: vec![empty],
            proposals: Proposals::default(),
            leaders: BTreeMap::new(),
            acknowledged: 0,
            watch: None,
            replicas,
        }
    }

    /// Passes every command to `watch`. Proposals are then not checked here.
    pub(crate) fn watched_by(mut self, watch: Box<dyn Watch>) -> Self {
        self.watch = Some(watch);
        self
    }

    /// Continues from the log of another cluster.
    pub(crate) fn copy_from(&mut self, original: &Self) {
        self.entries.clone_from(&original.entries);
        self.states.clone_from(&original.states);
        self.leaders.clone_from(&original.leaders);
    }

    /// The number of entries that at least one replica has applied.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The number of entries up to the last acknowledged one.
    pub(crate) const fn acknowledged(&self) -> usize {
        self.acknowledged
    }

    /// The state after the first `applied` entries.
    pub(crate) fn model(&self, applied: usize) -> &Model {
        &self.states[applied].model
    }

    /// The newest state.
    pub(crate) fn newest(&self) -> &Model {
        &self.states[self.len()].model
    }

    /// The applied state of a checkpoint taken after the first `applied` entries.
    pub(crate) fn applied_state(&self, applied: usize) -> AppliedState {
        let last = applied.checked_sub(1).map(|last| self.entries[last].id);
        AppliedState { applied: last, membership: self.states[applied].membership.clone() }
    }

    /// Returns the number of entries that a checkpoint covers, after checking that it matches this
    /// log.
    pub(crate) fn recognize(&self, state: &AppliedState) -> Result<usize, String> {
        let applied = count(state.applied);
        if applied > self.len() || self.applied_state(applied) != *state {
            let shard = self.shard;
            return Err(format!("shard {shard} has an unknown checkpoint: {state:?}"));
        }
        Ok(applied)
    }

    /// Records that a replica leads in a term.
    pub(crate) fn leads(&mut self, replica: ReplicaId, term: Term) -> Result<(), String> {
        match *self.leaders.entry(term).or_insert(replica) {
            leader if leader == replica => Ok(()),
            leader => {
                let shard = self.shard;
                Err(format!(
                    "replicas {leader} and {replica} both lead shard {shard} in term {term}"
                ))
            }
        }
    }

    /// Checks that the leader of a term was eligible when the term began.
    fn check_leader(&self, id: EntryId) -> Result<(), String> {
        let begins = self.entries.last().is_some_and(|last| last.id.term < id.term);
        let leader = self.leaders.get(&id.term).filter(|_| begins);
        leader.map_or(Ok(()), |leader| self.replicas.check_leader(self.shard, *leader, id))
    }

    /// The membership after all entries; `None` before the Raft group is initialized.
    pub(crate) fn members(&self) -> Result<Option<Members>, String> {
        let stored = &self.states[self.len()].membership;
        let members = stored.get(STORED_BYTES..).filter(|members| !members.is_empty());
        members.map(Members::decode).transpose()
    }

    /// Checks the entry that a replica applies after its first `applied` entries, and the reply
    /// that it returned.
    pub(crate) fn applied(
        &mut self,
        applied: usize,
        id: EntryId,
        payload: &Payload,
        reply: &Reply,
    ) -> Result<(), String> {
        let shard = self.shard;
        if count(Some(id)) != applied + 1 {
            return Err(format!("shard {shard} applies {id} after {applied} entries"));
        }
        match self.entries.get(applied) {
            None => self.extend(id, payload)?,
            Some(entry) if entry.id == id && entry.payload == *payload => {}
            Some(entry) => {
                let (there, was, is) = (entry.id, brief(&entry.payload), brief(payload));
                return Err(format!(
                    "the logs of shard {shard} diverge: another replica applied {was} at {there}, \
                     this replica applies {is} at {id}"
                ));
            }
        }
        self.check_reply(applied, payload, reply)
    }

    fn check_reply(&self, applied: usize, payload: &Payload, found: &Reply) -> Result<(), String> {
        let Payload::Command(_) = payload else { return Ok(()) };
        let outcomes = reply::decode(&found.0).map_err(|error| error.to_string())?;
        let expected = &self.states[applied + 1].outcomes;
        if outcomes == **expected {
            return Ok(());
        }
        let (shard, id) = (self.shard, self.entries[applied].id);
        Err(format!("shard {shard} returns {outcomes:?} for {id}, expected {expected:?}"))
    }

    /// Extends the log. The first replica to apply an entry defines it.
    fn extend(&mut self, id: EntryId, payload: &Payload) -> Result<(), String> {
        let shard = self.shard;
        if self.entries.last().is_some_and(|last| last.id.term > id.term) {
            return Err(format!("the term of shard {shard} decreases at {id}"));
        }
        self.check_leader(id)?;
        let mut next = self.states[self.len()].clone();
        next.outcomes = Arc::default();
        match payload {
            Payload::Command(bytes) => {
                let bundle = Bundle::decode(bytes.clone()).map_err(|error| error.to_string())?;
                next.outcomes = Arc::new(match &mut self.watch {
                    Some(watch) => {
                        next.model.apply_each(id, &bundle, &mut |step| watch.applied(step))?
                    }
                    None => {
                        self.proposals.found(shard, bytes, id)?;
                        next.model.apply(id, &bundle)
                    }
                });
            }
            Payload::Membership(members) => {
                let after = Members::decode(members)?;
                self.replicas.changed(shard, id, self.members()?.as_ref(), &after)?;
                next.membership = stored(id, members);
            }
            Payload::Blank => {}
        }
        let before = &self.states[self.len()].model;
        next.model.check_follows(before).map_err(|error| format!("shard {shard}: {error}"))?;
        self.entries.push(Entry { id, payload: payload.clone() });
        self.states.push(next);
        Ok(())
    }

    /// Records that a proposal was acknowledged at an index.
    pub(crate) fn acknowledge(&mut self, command: &Bytes, id: EntryId) -> Result<(), String> {
        let is_there = self.entries.get(place(id.index)).is_some_and(|entry| {
            entry.id == id && entry.payload == Payload::Command(command.clone())
        });
        self.acknowledged = self.acknowledged.max(count(Some(id)));
        if is_there {
            return Ok(());
        }
        Err(format!(
            "shard {} acknowledges a command at {id}, but its log does not have that command there",
            self.shard
        ))
    }

    /// Checks that everything acknowledged is in the log, and that the replica has applied the
    /// whole log.
    pub(crate) fn check_end(&self, applied: usize) -> Result<(), String> {
        let (shard, all, acknowledged) = (self.shard, self.len(), self.acknowledged);
        if applied == all && acknowledged <= all {
            return self.proposals.check_end(shard);
        }
        Err(format!(
            "at the end of the run, a replica of shard {shard} has applied {applied} of {all} \
             entries, and {acknowledged} were acknowledged"
        ))
    }
}

/// The size of the prefix of a stored membership.
const STORED_BYTES: usize = 17;

/// Encodes a membership as consensus stores it, with the id of the entry that created it.
fn stored(id: EntryId, members: &Bytes) -> Bytes {
    let mut stored = BytesMut::new();
    stored.put_u8(1);
    stored.put_u64_le(id.term.get());
    stored.put_u64_le(id.index.get());
    stored.extend_from_slice(members);
    stored.freeze()
}

fn brief(payload: &Payload) -> String {
    match payload {
        Payload::Command(bytes) => format!("a command {:08x}", crc32c::crc32c(bytes)),
        Payload::Membership(_) => "a membership".to_owned(),
        Payload::Blank => "a blank entry".to_owned(),
    }
}

/// Converts a log index to a list index.
pub(crate) fn place(index: LogIndex) -> usize {
    usize::try_from(index.get()).expect("the value is small")
}

/// The number of entries up to and including `last`.
pub(crate) fn count(last: Option<EntryId>) -> usize {
    last.map_or(0, |id| place(id.index) + 1)
}
