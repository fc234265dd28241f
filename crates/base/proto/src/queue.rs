//! Converts the values of queue calls, which the client, the listener and the test broker all need.

use quipu_types::TopicId;
use quipu_types::queue::{Handling, QueueRecord, SettleOutcome, Verdict};

use crate::v1;
use crate::v1::settle_response::Outcome as WireOutcome;
use crate::v1::settlement::Verdict as WireVerdict;
use crate::v1::wait_settled_response::Handling as WireHandling;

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

impl v1::Queue {
    /// Describes the queue `name` of a topic.
    #[must_use]
    pub fn new(
        topic: &str,
        topic_id: TopicId,
        partitions: u32,
        name: &str,
        record: &QueueRecord,
    ) -> Self {
        Self {
            topic: topic.to_owned(),
            topic_id: topic_id.to_bytes().to_vec().into(),
            name: name.to_owned(),
            queue_id: record.id.get(),
            settings: record.settings.to_map(),
            partitions,
            is_state_hidden: false,
        }
    }
}
