//! `quipu group …`.

use clap::{Args, Subcommand};

/// `quipu group …`.
#[derive(Debug, Subcommand)]
pub enum GroupVerb {
    /// Lists the consumer groups.
    #[command(alias = "ls")]
    List,
    /// Shows members, positions and lag of a group.
    Describe {
        /// Name of the group.
        group: String,
    },
    /// Shows the members of a group and the time since their last heartbeats.
    Members {
        /// Name of the group.
        group: String,
    },
    /// Shows the lag of a group, in records and in time.
    ///
    /// The lag is the number of offsets from the group's position (or from the first retained
    /// record, if that is later) to the end of the partition. It is an upper bound on the number of
    /// unread records. A compacted topic may have fewer, because some of these offsets no longer
    /// have a record. With -o raw, only the total is printed.
    #[command(after_help = "Example:\n  quipu group lag sms --watch")]
    Lag {
        /// Name of the group.
        group: String,
        /// Refresh the output at this interval until interrupted.
        #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "2s")]
        watch: Option<String>,
    },
    /// Lists stalled partitions with the reason for each, oldest unread record first.
    Stuck {
        /// Name of the group. Default: all groups.
        group: Option<String>,
    },
    /// Resets a group's positions.
    #[command(after_help = "Examples:\n  quipu group reset sms --to start --dry-run\n  \
        quipu group reset sms --topic fees --to @-1h --fence")]
    Reset(ResetArgs),
    /// Deletes a group's positions in a topic that it no longer reads.
    ///
    /// The group then has no lag in that topic. It may have members, if none of them subscribes to
    /// the topic. The command needs the same permissions as `quipu group reset`.
    #[command(after_help = "Example:\n  quipu group forget sms --topic fees.v1")]
    Forget {
        /// Name of the group.
        group: String,
        /// The topic.
        #[arg(long)]
        topic: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    /// Deletes a group and its positions.
    Delete {
        /// Name of the group.
        group: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}

/// `quipu group reset`.
#[derive(Debug, Args)]
pub struct ResetArgs {
    /// Name of the group.
    pub group: String,
    /// The new position in each partition: start, end, an offset (42), its last n records (-10), a
    /// time (@2026-01-01T00:00Z) or a relative time (@-1h).
    #[arg(long, allow_hyphen_values = true, value_name = "POSITION")]
    pub to: String,
    /// Only this topic; may be repeated. Default: all topics in which the group has a position.
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',')]
    pub topics: Vec<String>,
    /// Only this partition; may be repeated.
    #[arg(short, long = "partition", value_name = "PARTITION", value_delimiter = ',')]
    pub partitions: Vec<u32>,
    /// Reset even if the group has members. They are removed, rejoin, and continue from the new
    /// positions.
    #[arg(long)]
    pub fence: bool,
    /// Show old and new positions and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

impl ResetArgs {
    /// Whether the reset applies to a partition.
    #[must_use]
    pub fn selects_partition(&self, partition: u32) -> bool {
        self.partitions.is_empty() || self.partitions.contains(&partition)
    }
}
