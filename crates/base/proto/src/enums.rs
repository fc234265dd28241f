//! Converts the enums of the API to those of `quipu-types`, and to the names that users see.

use std::fmt;

use quipu_types::Enforcement;
use quipu_types::queue::{EntryState, Handling, ReviseOutcome, SettleOutcome, Verb, Verdict};
use serde::{Serialize, Serializer};

use crate::v1::revise_queue_request::Verb as WireVerb;
use crate::v1::revise_queue_response::Outcome as WireReviseOutcome;
use crate::v1::settle_response::Outcome as WireOutcome;
use crate::v1::settlement::Verdict as WireVerdict;
use crate::v1::wait_settled_response::Handling as WireHandling;
use crate::v1::{
    Enforcement as WireEnforcement, GroupState, NodeState, QueueEntryState, ReplicaRole,
    TransactionState,
};

macro_rules! same_variants {
    ($own:ident, $wire:ident: $($variant:ident),+) => {
        impl $wire {
            /// The number on the wire.
            #[must_use]
            pub const fn encode(value: $own) -> i32 {
                match value { $($own::$variant => Self::$variant as i32,)+ }
            }

            /// Returns `None` if the number is unspecified, or unknown to this release.
            #[must_use]
            pub fn decode(number: i32) -> Option<$own> {
                [$($own::$variant),+].into_iter().find(|it| Self::encode(*it) == number)
            }
        }
    };
}

same_variants!(Verdict, WireVerdict: Ack, Nack, Defer, Renew, Reject);
same_variants!(SettleOutcome, WireOutcome: Done, AlreadySettled, LockLost, Exhausted);
same_variants!(Handling, WireHandling: Handled, NotHandled, Pending, Unknown);
same_variants!(EntryState, QueueEntryState: Ready, Locked, Delayed, Retrying, Blocked, Backlog);
same_variants!(Verb, WireVerb: Drop, DeadLetter, Run);
same_variants!(ReviseOutcome, WireReviseOutcome: Done, AlreadySettled, Locked, NotWaiting);
same_variants!(Enforcement, WireEnforcement: Off, Accept, Require);

/// Implements `Display` and `Serialize` with these names.
macro_rules! names {
    ($wire:ident { $($variant:ident => $name:literal,)+ }) => {
        impl fmt::Display for $wire {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(match self { $(Self::$variant => $name,)+ })
            }
        }

        impl Serialize for $wire {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }
    };
}

names!(NodeState {
    Active => "active",
    Drained => "drained",
    Decommissioning => "decommissioning",
});
names!(ReplicaRole {
    Unspecified => "unknown",
    Leader => "leader",
    Follower => "follower",
    Learner => "learner",
    Candidate => "candidate",
    Stopped => "stopped",
});
names!(GroupState {
    Unspecified => "unknown",
    Empty => "empty",
    Stable => "stable",
    Reconciling => "reconciling",
});
names!(TransactionState {
    Unspecified => "unknown",
    Open => "open",
    Committing => "committing",
    Aborting => "aborting",
});
names!(QueueEntryState {
    Unspecified => "unknown",
    Ready => "ready",
    Locked => "locked",
    Delayed => "delayed",
    Retrying => "retrying",
    Blocked => "blocked",
    Backlog => "backlog",
});

/// Serializes a field of the enum `E`, which prost stores as a number, by its name.
pub(crate) fn serialize_name<E, S>(number: &i32, serializer: S) -> Result<S::Ok, S::Error>
where
    E: TryFrom<i32> + Default + Serialize,
    S: Serializer,
{
    // A number from a later release is treated as unspecified, as by the field's getter.
    E::try_from(*number).unwrap_or_default().serialize(serializer)
}

#[cfg(test)]
mod tests {
    use crate::v1::{GroupState, GroupSummary};

    #[test]
    fn a_state_is_serialized_by_its_name() {
        for (state, name) in [(i32::from(GroupState::Stable), "stable"), (99, "unknown")] {
            let group = GroupSummary { state, ..GroupSummary::default() };
            assert_eq!(serde_json::to_value(group).unwrap()["state"], name);
        }
    }
}
