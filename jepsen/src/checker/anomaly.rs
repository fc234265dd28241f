//! All anomalies that the checker can report.

use std::fmt;

use serde::{Serialize, Serializer};

/// Defines the anomalies, each with a code, a name and a one-sentence summary.
macro_rules! anomalies {
    ($($variant:ident = $code:literal, $name:literal, $summary:literal;)+) => {
        /// A violation of a guarantee.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Anomaly {
            $(#[doc = $summary] $variant,)+
        }

        impl Anomaly {
            /// Every anomaly, in order of code.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// The short code, for example `A1`.
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self { $(Self::$variant => $code,)+ }
            }

            /// The name, for example `inconsistent-offsets`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            /// A one-sentence description.
            #[must_use]
            pub const fn summary(self) -> &'static str {
                match self { $(Self::$variant => $summary,)+ }
            }
        }
    };
}

anomalies! {
    InconsistentOffsets = "A1", "inconsistent-offsets", "Two different values were observed at one offset.";
    Duplicate = "A2", "duplicate", "One value is stored at two offsets.";
    AbortedRead = "A3", "aborted-read", "A value was read although its append was rejected or its transaction was aborted.";
    LostWrite = "A4", "lost-write", "An acknowledged value is missing although later values were read.";
    Unseen = "A5", "unseen", "An acknowledged value at the end of the log was never read.";
    IntPollSkip = "A6", "int-poll-skip", "A poll skipped offsets between two of its records.";
    IntNonmonotonicPoll = "A7", "int-nonmonotonic-poll", "Within one poll, an offset decreased or was repeated.";
    PollSkip = "A8", "poll-skip", "A process skipped offsets between two polls.";
    NonmonotonicPoll = "A9", "nonmonotonic-poll", "Between two polls of one process, an offset decreased or was repeated.";
    IntNonmonotonicSend = "A11", "int-nonmonotonic-send", "The records of one append are stored in a different order than they were sent.";
    NonmonotonicSend = "A12", "nonmonotonic-send", "Two appends of one process are stored in a different order than they were sent.";
    OpenRead = "A13", "precommitted-read", "A committed reader read a record of an open transaction.";
    CycleWrites = "A14-G0", "G0", "The order of appends contains a cycle.";
    CycleWritesProcess = "A14-G0-process", "G0-process", "As G0, but also using the order of calls within each process.";
    CycleReads = "A14-G1c", "G1c", "The reads of records between transactions contain a cycle.";
    CycleReadsProcess = "A14-G1c-process", "G1c-process", "The order of appends, the reads of their values and the calls within each process \
         contains a cycle.";
    CycleWritesRealtime = "A14-G0-realtime", "G0-realtime", "As G0, but also using the real-time order of calls that did not overlap.";
    CycleReadsRealtime = "A14-G1c-realtime", "G1c-realtime", "The order of appends, the reads of their values and the calls that did not overlap in \
         real time contains a cycle.";
    CopiedTwice = "A15", "copied-twice", "Two committed transactions copied the same input.";
    ReadLag = "A16", "worst-realtime-lag", "Long after the faults ended, a read was staler than the limit allows.";
    Hole = "B1", "dense-offsets", "An offset below the end of the log holds no record.";
    Phantom = "B2", "phantom", "A value was read that no client ever sent.";
    Payload = "B3", "payload", "A record was read with different bytes than were sent.";
    WrongPartition = "B4", "wrong-partition", "A value was read from a partition it was not sent to.";
    AppendOrder = "B5", "real-time-append-order", "Two appends that did not overlap in time are stored in reverse order.";
    LateAppendOrder = "B6", "real-time-order-of-unclear-appends", "An append with an unknown outcome is stored before an append that completed before the \
         former started.";
    UnstablePrefix = "B7", "prefix-stability", "Two reads of one offset differ.";
    ReplicasDiffer = "B8", "replica-equality", "Replicas differ after healing.";
    StateWentBack = "B9", "white-box-monotonicity", "A replica's state regressed, or a term had two leaders.";
    NoProgress = "B10", "progress", "Too few appends were acknowledged although a majority was healthy.";
    TwoClusters = "B11", "two-clusters", "Nodes with the same bootstrap list belonged to different clusters.";
    TermsWithoutElections = "B12", "terms-without-elections", "A term increased faster than elections can increase it.";
    Stalled = "B13", "stalled", "A workload completed nothing for half of the time in which the cluster was slow or the bucket failed.";
    LeaderAckLost = "K1", "leader-ack-lost", "A record acknowledged by its leader was lost although the leader did not change.";
    ReadWindow = "L2", "read-window", "A fetch did not start at the requested offset, or read past the high watermark.";
    EndMisplaced = "L3", "end-misplaced", "The end of the log was below what was acknowledged, or above what was sent.";
    EndDecreased = "L4", "end-decreased", "The end offset of the log decreased.";
    FutureRead = "L5", "future-read", "A read returned an offset before the append of a record at or below that offset was \
         invoked.";
    UndonePastPivot = "F1", "undone-past-pivot", "An instance had both the effect of its pivot and a compensation.";
    FalseState = "F2", "false-state", "The final state of an instance claims more or less than its effects.";
    Unfinished = "F3", "unfinished", "Long after healing, an instance was unfinished or missing from the list.";
    EffectKeyChanged = "F4", "effect-key-changed", "Two attempts at one step had different effect keys.";
    TwoOwners = "G1", "two-owners", "A partition had two owners.";
    EpochDecreased = "G2", "group-epoch-decreased", "The epoch of a group decreased.";
    StaleCommit = "G3", "stale-commit", "A commit took effect although its member no longer owned the partition.";
    CommitRegister = "G4", "commit-register", "A committed position was lost, or decreased without a commit.";
    PhantomCommit = "G5", "phantom-commit", "A position was reported that no client committed.";
    SkippedDelivery = "G6", "at-least-once", "A group skipped records without delivering them.";
    RedeliveryOutside = "G7", "redelivery-outside-window", "A record below the committed position was delivered again.";
    EarlyAutoCommit = "G8", "early-auto-commit", "A commit covered records that were still being handled.";
    GroupNotHealed = "G9", "group-not-healed", "A group did not recover in time, or a static member was not treated as static.";
    CommitLostInFault = "G10", "commit-lost-in-fault", "A committed position did not survive a fault.";
    RepeatedSequence = "P1", "repeated-sequence", "A producer's sequence number is in the log twice.";
    SequenceGap = "P2", "sequence-gap", "A producer's sequence numbers do not increase by one along the log.";
    RetryMoved = "P3", "retry-answer", "A retry of a recent batch did not get the original offset.";
    ProducerForgotten = "P4", "producer-forgotten", "A producer's correct next sequence number was rejected, because its state was lost.";
    FencedAppend = "P5", "fenced-append", "A record of an older producer epoch is stored after a record of a newer epoch.";
    GapAccepted = "P6", "gap-accepted", "An append that skipped sequence numbers was accepted.";
    SharedProducerId = "P7", "shared-producer-id", "A producer id was issued twice.";
    RecordLost = "Q1", "record-lost", "A record of a queue was neither acked nor kept as a dead letter.";
    DeliveredAfterAck = "Q2", "delivered-after-ack", "A queue delivered a record again after confirming its ack.";
    AckedAndDead = "Q3", "acked-and-dead", "A record of a queue has a dead letter although a handler's ack was confirmed.";
    KeyOrder = "Q4", "key-order", "A queue delivered a record while an earlier record of its key was unsettled.";
    Early = "Q5", "early", "A queue delivered a delayed record before its due time.";
    WithdrawnDelivered = "Q6", "withdrawn-delivered", "A queue delivered a record that was cancelled or dropped.";
    LogStartWentBack = "R1", "log-start-went-back", "The log start decreased.";
    DeletedTooEarly = "R2", "deleted-too-early", "Records were deleted although no rule allowed their deletion.";
    BelowStart = "R3", "read-below-start", "A read below the log start got a wrong response, or a read inside the log got an \
         out-of-range error.";
    Resurrection = "R4", "resurrection", "Deleted records reappeared.";
    SizeBound = "R5", "size-bound", "A log stayed above its size limit.";
    ClockJumpDeletes = "R6", "clock-jump-deletes", "A jump of the wall clock deleted records that had not expired.";
    TopicLifecycle = "R7", "topic-lifecycle", "A deleted topic served a request, or its data or id reappeared.";
    KeptTooLong = "R8", "kept-too-long", "Records were kept long after their age limit.";
    RevisionHole = "S1", "revision-hole", "The log of a stream skips a revision.";
    RevisionTwice = "S2", "revision-twice", "The log of a stream repeats a revision or an event.";
    AppendLost = "S3", "append-lost", "An event that was acknowledged or read is not at its revision in the final log.";
    FalseConflict = "S4", "false-conflict", "An append failed with a conflict although its condition held, or although it was stored.";
    StaleRead = "S5", "stale-read", "A read of a stream lacks an event that was acknowledged or read before.";
    ConflictMissed = "S6", "conflict-missed", "An append was stored although its stream was not at the expected revision.";
    Torn = "T1", "torn", "Only some of the records and the position of a transaction took effect.";
    CommitLost = "T2", "commit-lost", "A transaction that was acknowledged or read is not in the final logs.";
    FencedCommit = "T3", "fenced-commit", "A producer committed after another instance had taken its transactional id.";
    Hanging = "T4", "hanging", "Long after healing, a transaction still blocked committed readers or a position.";
    SlowedDown = "U1", "slowed-down", "While some clients misbehaved or the bucket failed, another client had less than half its normal throughput.";
    HeldUp = "U2", "held-up", "While some clients misbehaved or the bucket failed, a short call of another client took too long.";
    ReleasedEarly = "V1", "released-early", "A replica deleted retained records that were not archived.";
    LocalReadRefused = "V2", "local-read-refused", "A fetch of a record on the node's disk failed because the bucket was unavailable.";
    Unhandled = "W1", "unhandled", "An acknowledged event was neither handled by a service nor kept as a dead letter.";
    LateWork = "W2", "late-work", "A service handled an event too late although no fault affected a node.";
    SilentWait = "W3", "silent-wait", "A service stalled without logging the reason.";
    TooManyAttempts = "W4", "too-many-attempts", "An event was attempted more often than its retry limit allows.";
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.code(), self.name())
    }
}

impl Serialize for Anomaly {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.code())
    }
}
