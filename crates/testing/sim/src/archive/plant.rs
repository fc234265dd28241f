//! Deliberately planted faults, which verify that the simulator detects them.

use std::fmt;

use clap::ValueEnum;

/// A bug in the program or a misbehaving bucket, which some seed must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Plant {
    /// A replica deletes segments that are not archived yet.
    ReleaseEarly,
    /// A write is acknowledged before it is stored.
    LateWriteIsAcknowledged,
    /// A deletion is acknowledged, but the object stays.
    DeletionIsLost,
    /// A copy of the cluster does not see the original's new owner tokens.
    TokensAreHidden,
}

impl fmt::Display for Plant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no variant is hidden");
        f.write_str(value.get_name())
    }
}
