//! Event counts, which show that a run exercised the system. A run that does nothing finds no bugs.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;

/// A kind of event worth counting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Event {
    /// An entry was applied.
    Applied,
    /// A proposal was acknowledged.
    Acknowledged,
    /// A proposal's outcome stayed unknown.
    Unknown,
    /// A proposal was rejected without effect.
    Refused,
    /// A proposal with an unknown outcome was retried.
    Repeated,
    /// A read was served.
    Read,
    /// A replica became leader.
    Elected,
    /// Leadership was transferred.
    HandedOver,
    /// A checkpoint was written.
    Checkpointed,
    /// The journal purged entries behind a checkpoint.
    Purged,
    /// A snapshot was installed.
    Installed,
    /// A replica dropped entries that another leader replaced.
    Truncated,
    /// A process was killed.
    Killed,
    /// A node shut down cleanly.
    Stopped,
    /// A node's power was cut.
    PowerCut,
    /// All nodes lost power at the same time.
    Blackout,
    /// A process exited because its disk failed.
    DiskFailed,
    /// The network was partitioned between nodes.
    Partitioned,
    /// A connection broke.
    Disconnected,
    /// A node was paused.
    Paused,
    /// A node's disk was slow.
    Slowed,
    /// A replica was compared with the model, byte for byte.
    Compared,
    /// A replica move was started.
    MoveBegun,
    /// A move was reverted, so an outgoing replica stays.
    MovedBack,
    /// A node became leader with an image that had missed the cancellation of a move.
    Misled,
    /// A move completed: a shard's Raft group has the membership that the metadata specifies.
    MoveDone,
    /// A replica became a voter for the first time.
    ReplicaAdded,
    /// A node became a metadata voter in a cluster that started with a single node.
    MetadataVoterAdded,
    /// A replica was removed from its Raft group.
    ReplicaRemoved,
    /// A node that had hosted a shard before got a new replica of it.
    ReplicaReplaced,
    /// A snapshot was installed on an empty replica.
    FreshFed,
    /// A node stopped while an empty replica on it was receiving a snapshot.
    FeedCutShort,
    /// All data of a former replica was deleted.
    Evicted,
    /// A record was acknowledged to its producer.
    Stored,
    /// A retry was acknowledged for a record that an earlier attempt had stored.
    Duplicate,
    /// A producer abandoned a record without knowing whether it is stored.
    InDoubt,
    /// A producer started a new sequence on a partition, for example with a new id or epoch.
    Identified,
    /// A member joined its group as a new member.
    Joined,
    /// A partition was assigned to a member.
    Taken,
    /// A member released a partition that was revoked.
    LetGo,
    /// A partition moved from one member to another after the old owner confirmed its release.
    HandedOn,
    /// The coordinator took a partition from a member without a confirmed release, because the
    /// member left, expired or was replaced.
    TakenAway,
    /// A member's application was notified that it had lost a partition without a revocation.
    Lost,
    /// A member could not reach any node for a while.
    CutOff,
    /// A member died.
    Died,
    /// A member stalled.
    Stalled,
    /// A member left.
    LeftGroup,
    /// A record was handled.
    Handled,
    /// A record was handled again.
    HandledAgain,
    /// Positions of a member were committed.
    Committed,
    /// A commit was refused, as a whole or for one partition.
    CommitRefused,
    /// A commit of a dead member arrived.
    LateCommit,
    /// Positions of a group were looked up.
    LookedUp,
    /// Retention deleted records by age or by log size.
    Retired,
    /// Records were deleted on request.
    Deleted,
    /// Records were deleted before a group had read them, and the group was notified.
    Skipped,
    /// A machine's wall clock jumped.
    Jumped,
    /// A verdict on a record of a queue took effect.
    Settled,
    /// A verdict arrived after its lock was lost or its record had left the queue.
    SettledLate,
    /// A record of a parked key got its entry.
    Swept,
    /// A delayed record was delivered for the first time.
    CameDue,
    /// A cancellation was stored.
    Cancelled,
    /// An operator dropped, dead-lettered or ran a record.
    Revised,
    /// A reset moved the cursor of a queue back.
    QueueReset,
    /// A queue was purged in one partition.
    QueuePurged,
    /// A partition moved to another shard.
    Adopted,
    /// An append to a stream was acknowledged.
    StreamAppended,
    /// A repeated append to a stream was recognised.
    StreamDuplicate,
    /// A stream was not at the expected revision.
    StreamConflict,
    /// A stream was read.
    StreamRead,
    /// Apply refused an append because its check was outdated.
    SlotChanged,
    /// A batch that its leader had compressed was appended.
    Compressed,
    /// A section named a new object.
    Uploaded,
    /// An object was replaced by one without its trimmed records.
    Rewritten,
    /// A section named a new catalog.
    CatalogNamed,
    /// A replica released segments.
    Released,
    /// Released records were read.
    ColdRead,
    /// A snapshot omitted records that its replica lacked, because they are archived.
    SnapshotSkipped,
    /// A partition move omitted archived records.
    MoveSkipped,
    /// A partition move was cancelled after its seal.
    Unsealed,
    /// A trimmed or replaced object was deleted.
    ObjectSwept,
    /// An object that was never named was deleted.
    OrphanSwept,
    /// An old catalog was deleted.
    CatalogSwept,
    /// An object of a deleted topic was deleted.
    TopicSwept,
    /// A request to the bucket failed.
    RequestFailed,
    /// An object was written or deleted after that request had failed.
    ChangedLate,
    /// The bucket repeated a write or a deletion.
    ChangedTwice,
    /// A cluster and a started copy of its disks both reported their conflict.
    CopyDetected,
}

/// Counts of events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Census(BTreeMap<Event, u64>);

impl Census {
    pub(crate) fn add(&mut self, event: Event) {
        *self.0.entry(event).or_default() += 1;
    }

    /// How often an event happened.
    #[must_use]
    pub fn of(&self, event: Event) -> u64 {
        self.0.get(&event).copied().unwrap_or(0)
    }

    /// Adds another run's counts.
    pub fn merge(&mut self, other: &Self) {
        for (event, count) in &other.0 {
            *self.0.entry(*event).or_default() += count;
        }
    }
}

/// Formats the counts as `applied=120 read=7`, in the order of [`Event`].
impl fmt::Display for Census {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, (event, count)) in self.0.iter().enumerate() {
            let name = event.to_possible_value().expect("no variant is hidden");
            let gap = if place == 0 { "" } else { " " };
            write!(f, "{gap}{}={count}", name.get_name())?;
        }
        Ok(())
    }
}

impl FromStr for Census {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut census = Self::default();
        for word in text.split_whitespace() {
            let (name, count) =
                word.split_once('=').ok_or_else(|| format!("{word}: expected NAME=COUNT"))?;
            let event = Event::from_str(name, false)?;
            census.0.insert(
                event,
                count.parse().map_err(|_| format!("{word}: the count is not a number"))?,
            );
        }
        Ok(census)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_add_up_and_round_trip_through_text() {
        let mut census = Census::default();
        census.add(Event::Applied);
        census.add(Event::PowerCut);
        census.merge(&census.clone());
        assert_eq!(census.to_string(), "applied=2 power-cut=2");
        assert_eq!(census.to_string().parse(), Ok(census));
        assert!("applied=many".parse::<Census>().is_err());
        assert!("nothing=1".parse::<Census>().is_err());
    }
}
