//! The defects that can be injected, and the tests that must detect them.

/// A defect that can be injected into the product (*planted*).
#[derive(Clone, Copy, Debug)]
pub struct Plant {
    /// The name that is passed to `quipu_failpoint::is_planted`.
    pub name: &'static str,
    /// How the product behaves with the defect.
    pub does: &'static str,
    /// The tests that must detect it.
    pub finder: Finder,
    /// Which nodes have it.
    pub nodes: Nodes,
}

/// The tests that detect a defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finder {
    /// The chaos suite, with its faults chosen from this comma-separated list.
    Chaos(&'static str),
    /// The ordinary reads of the shortest chaos run, while no node exits.
    Reads,
    /// The chaos suite, with its workload of transactions.
    Transactions,
    /// The chaos suite, with archived topics and an outage of the bucket.
    Archive,
    /// Tests, given by their target (`lib` for unit tests) and a substring of their names.
    Test(&'static str, &'static str),
}

/// Which nodes have a defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nodes {
    /// All of them.
    Every,
    /// Only the first node, so that replicas diverge.
    One,
}

const KILL: Finder = Finder::Chaos("kill");
const ISOLATED_LEADER: Finder = Finder::Chaos("isolate-leader,pause-leader");
const SEGMENTS: Finder = Finder::Test("processes", "crash_points::segments_and_tables");
const SHARDS: Finder = Finder::Test("processes", "crash_points::shards_survive");
const START: Finder = Finder::Test("processes", "bad_start::");
const REBUILD: Finder = Finder::Test("processes", "rebuild::a_second_damaged_node");
const INPUT: Finder = Finder::Test("processes", "bad_input::every_bad_input_is_rejected");
const MODEL: Finder = Finder::Test("lib", "groups_do_what_the_model_foretells");
const JOURNAL: Finder = Finder::Test("journal", "a_failed_flush_fails_everything_after_it");
const MOVES: Finder = Finder::Test("processes", "partitions_move_between_shards_and_back");
const ARRIVAL: Finder = Finder::Test("lib", "a_partition_continues_in_another_shard");
const DISK: Finder = Finder::Test("journal", "");
const VOTE: Finder = Finder::Test("lib", "a_vote_is_on_the_disk_when_it_is_answered");
const CLOSED: Finder = Finder::Test("cluster", "a_closed_group_stores_nothing_any_more");
const TERM_OF_CHANGE: Finder = Finder::Test("cluster", "members_change_only_in_the_term");
const DEPOSED: Finder = Finder::Test("lib", "a_deposed_leader_settles_nothing");
const MEMBERS: Finder = Finder::Test("seeds", "l1::nothing_that_was_promised_is_lost");
const CLIENTS: Finder = Finder::Test("seeds", "l2::clients_are_given_what_they_are_promised");
const QUEUES: Finder = Finder::Test("seeds", "l2::queues_settle_every_record_once");
const STREAMS: Finder = Finder::Test("seeds", "l2::streams_are_linearizable");

/// Every defect, in order of name.
pub const PLANTS: &[Plant] = &[
    Plant {
        name: "plant.archive.erasure-ignores-uploads",
        does: "a node finishes its part of an erasure while an upload with the key is in flight",
        finder: Finder::Test("processes", "an_erasure_waits_for_the_upload_of_a_deposed_leader"),
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.archive.release-early",
        does: "a replica deletes segments that are not archived yet",
        finder: Finder::Archive,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.backup.without-hold",
        does: "the nodes take their views for a backup one after the other, while writes continue",
        finder: Finder::Test("processes", "point::no_reply_lacks_its_cause"),
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.client.acked-before-commit",
        does: "a member treats a commit as stored as soon as it sends it",
        finder: CLIENTS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.client.commits-unhandled",
        does: "a member commits what it delivered, not what was acknowledged",
        finder: CLIENTS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.client.epoch-reused",
        does: "a producer restarts its sequence under the same epoch after it abandoned a batch",
        finder: CLIENTS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.client.lost-without-effect",
        does: "a producer assumes that the batches of a lost stream were not stored",
        finder: CLIENTS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.client.own-position",
        does: "a member that regains a partition resumes where it was, not where its group is",
        finder: CLIENTS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.client.position-ignored",
        does: "a member starts an assigned partition at its beginning, not at the group's position",
        finder: CLIENTS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.client.releases-early",
        does: "a member releases a revoked partition while its records are being handled",
        finder: CLIENTS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.client.results-swapped",
        does: "a producer matches the results of a request to its batches in reverse order",
        finder: CLIENTS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.client.sent-anew",
        does: "a producer resends a batch of a lost stream under a new sequence",
        finder: CLIENTS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.client.skips-silently",
        does: "a member skips deleted records without reporting it",
        finder: CLIENTS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.commit.before-replication",
        does: "a commit is acknowledged as soon as it is proposed",
        finder: ISOLATED_LEADER,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.commit.unfenced",
        does: "a commit is stored regardless of its sender",
        finder: MODEL,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.dedupe.lost-at-leader-change",
        does: "a new leader has no producer state and accepts any sequence",
        finder: KILL,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.dedupe.lost-in-checkpoint",
        does: "checkpoints and snapshots contain no producer state",
        finder: SEGMENTS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.dedupe.new-offset",
        does: "a retry returns the end of the log instead of its original offset",
        finder: KILL,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.end.beyond-high-watermark",
        does: "the latest offset is one too high",
        finder: Finder::Reads,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.fetch.one-late",
        does: "a fetch begins one record late",
        finder: Finder::Reads,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.fetch.skips-at-boundary",
        does: "a fetch leaves out the last batch of a sealed segment",
        finder: SEGMENTS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.group.epoch-kept",
        does: "a rebalance keeps the group's epoch",
        finder: MODEL,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.group.granted-early",
        does: "a partition is reassigned before its owner has released it",
        finder: MODEL,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.group.works-after-close",
        does: "a closed replica finishes its pending writes after the close",
        finder: CLOSED,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.groups.not-in-snapshot",
        does: "a snapshot contains no consumer groups",
        finder: SHARDS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.journal.damage-cut",
        does: "the journal is truncated at damage in its middle, losing everything after it",
        finder: START,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.journal.flush-error-ignored",
        does: "a failed flush is treated as successful",
        finder: JOURNAL,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.journal.flush-skipped",
        does: "acknowledged data was never flushed",
        finder: DISK,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.members.any-term",
        does: "a membership change decided in an earlier term is carried out",
        finder: TERM_OF_CHANGE,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.members.deposed-settles",
        does: "a deposed leader reports a move as complete",
        finder: DEPOSED,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.members.unconfirmed",
        does: "membership changes are based on the local metadata image, however stale",
        finder: MEMBERS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.move.not-sealed",
        does: "a moving partition accepts writes in its old shard while its last data is copied",
        finder: MOVES,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.move.producers-lost",
        does: "a moved partition loses its producer state",
        finder: ARRIVAL,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.producer.stale-epoch",
        does: "a producer with a stale epoch is accepted",
        finder: INPUT,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.queues.cancel-ignored",
        does: "a queue delivers a delayed record that was cancelled",
        finder: QUEUES,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.queues.due-early",
        does: "a queue delivers a delayed record before its due time",
        finder: QUEUES,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.queues.lock-unchecked",
        does: "a record is settled with a lock that another receiver has replaced",
        finder: QUEUES,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.queues.not-installed",
        does: "a snapshot or a move does not carry the state of queues",
        finder: QUEUES,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.queues.sweep-skips",
        does: "a queue loses the records of a parked key",
        finder: QUEUES,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.queues.sync-unconfirmed",
        does: "a leader creates and removes queues according to metadata that may be stale",
        finder: QUEUES,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.quorum.not-awaited",
        does: "a leader acknowledges quorum writes after only its own flush",
        finder: ISOLATED_LEADER,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.read.without-quorum",
        does: "a read does not confirm with a quorum that this node is still the leader",
        finder: ISOLATED_LEADER,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.rebuild.without-majority",
        does: "a node is given new replicas even if there is no majority without it",
        finder: REBUILD,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.streams.read-unconfirmed",
        does: "a leader reads a stream without confirming that it still leads",
        finder: STREAMS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.streams.slot-unchecked",
        does: "an append is stored although its stream changed after the check",
        finder: STREAMS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.streams.slots-not-installed",
        does: "a snapshot or a move does not carry the slots of streams",
        finder: STREAMS,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.transaction.connection-unchecked",
        does: "a request on an abandoned connection acts on the next transaction",
        finder: Finder::Transactions,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.transaction.entry-unchecked",
        does: "a transactional batch is stored although its transaction is not open there",
        finder: Finder::Transactions,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.transaction.ranges-not-installed",
        does: "a snapshot or a move does not carry the aborted ranges",
        finder: Finder::Transactions,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.transaction.read-too-far",
        does: "a committed read includes the batch at the last stable offset",
        finder: Finder::Transactions,
        nodes: Nodes::Every,
    },
    Plant {
        name: "plant.trim.ignored",
        does: "one node reports records as deleted but keeps them",
        finder: SEGMENTS,
        nodes: Nodes::One,
    },
    Plant {
        name: "plant.vote.before-flush",
        does: "a vote is granted before it is on disk",
        finder: VOTE,
        nodes: Nodes::Every,
    },
];
