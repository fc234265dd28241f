//! Tracks what a replica is known to have on disk, across restarts of its node.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use quipu_journal::{RaftGroupJournal, RaftGroupState};
use quipu_types::{EntryId, ReplicaId, ShardId};

use super::forgotten::Forgotten;

/// The durable state of one node. It is created once, and every start is checked against it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Durable {
    shards: BTreeMap<ShardId, DurableShard>,
}

#[derive(Clone, Debug, Default)]
struct DurableShard {
    /// The replica that this state belongs to.
    replica: Option<ReplicaId>,
    vote: Option<Bytes>,
    /// The vote that the last start found.
    vote_at_start: Option<Bytes>,
    purged: Option<EntryId>,
    /// The number of entries that a checkpoint covers.
    checkpoint: usize,
    /// The last entry, used to detect truncations.
    last: Option<EntryId>,
    forgotten: Forgotten,
}

impl Durable {
    fn shard(&mut self, shard: ShardId) -> &mut DurableShard {
        self.shards.entry(shard).or_default()
    }

    /// Records that a replica is about to start. Returns whether it is a different replica than the
    /// one that last ran for this shard. A new replica must start without any data.
    pub(crate) fn belongs_to(&mut self, shard: ShardId, replica: ReplicaId) -> bool {
        let own = self.shard(shard);
        let is_new = own.replica != Some(replica);
        if is_new {
            *own = DurableShard { replica: Some(replica), ..DurableShard::default() };
        }
        is_new
    }

    /// Records that everything submitted to the journal is on disk. Returns whether entries were
    /// truncated since the last call.
    pub(crate) fn flushed(&mut self, journal: &RaftGroupJournal) -> bool {
        let RaftGroupState { vote, purged, last, .. } = journal.state();
        let own = self.shard(journal.shard());
        let stands = |was: EntryId| purged >= Some(was) || journal.entry_id(was.index) == Some(was);
        let is_cut = own.last.is_some_and(|was| !stands(was));
        (own.vote, own.purged, own.last) = (vote, purged, last);
        is_cut
    }

    /// Records that a checkpoint is on disk.
    pub(crate) fn checkpointed(&mut self, shard: ShardId, entries: usize) {
        self.shard(shard).checkpoint = entries;
    }

    /// The vote that the previous start found.
    pub(crate) fn old_vote(&mut self, shard: ShardId) -> Option<Bytes> {
        self.shard(shard).vote_at_start.clone()
    }

    /// The entries that truncations removed, for a planted fault.
    pub(crate) fn forgotten(&mut self, shard: ShardId) -> &mut Forgotten {
        &mut self.shard(shard).forgotten
    }

    /// Checks that a new replica finds no data.
    pub(crate) fn check_fresh(found: &RaftGroupJournal, entries: usize) -> Result<(), String> {
        let state = found.state();
        if state == RaftGroupState::default() && entries == 0 {
            return Ok(());
        }
        let shard = found.shard();
        Err(format!(
            "a new replica of shard {shard} starts on another replica's data: {entries} entries, \
             {state:?}"
        ))
    }

    /// Checks that a start finds all the state that was durable.
    pub(crate) fn check(&mut self, found: &RaftGroupJournal, entries: usize) -> Result<(), String> {
        let shard = found.shard();
        let own = self.shard(shard);
        let state = found.state();
        if vote_order(state.vote.as_ref()) < vote_order(own.vote.as_ref()) {
            let was = own.vote.as_deref();
            return Err(format!("shard {shard} lost its vote {was:02x?}: {state:?}"));
        }
        if state.purged < own.purged || entries < own.checkpoint {
            return Err(format!(
                "the durable state of shard {shard} regressed from {own:?} to {entries} \
                 checkpointed entries and {state:?}"
            ));
        }
        own.vote_at_start = state.vote;
        own.last = state.last;
        Ok(())
    }
}

/// Decodes a stored vote (`consensus::vote`) into a key that orders votes. Within a term, a vote
/// for a replica that has won the election sorts above any other vote. The reason is that a
/// candidate that voted for itself may later follow another replica that won the same term.
fn vote_order(vote: Option<&Bytes>) -> Option<(u64, u8, u64)> {
    let mut fields = vote?.slice(1..);
    let (term, replica, is_won) = (fields.get_u64_le(), fields.get_u64_le(), fields.get_u8());
    Some((term, is_won, replica))
}
