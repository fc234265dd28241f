//! `quipu topic …`, `quipu policy …`, `quipu partition …` and `quipu shard …`.

use clap::Subcommand;

/// `quipu topic …`.
#[derive(Debug, Subcommand)]
pub enum TopicVerb {
    /// Creates a topic and waits until it can be written.
    #[command(
        after_help = "Examples:\n  quipu topic create fees --partitions 12 --config retention-time=90d\n  \
            quipu topic create patients --config streams=on    an event store"
    )]
    Create {
        /// Name of the topic: 1 to 249 characters from A-Z a-z 0-9 . _ -
        name: String,
        /// Number of partitions. With more than one, events are ordered only per key. Default: that
        /// of a policy, or else 1, or 12 for a store.
        #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        partitions: Option<u32>,
        /// Number of replicas of each partition. Default: that of a policy, or else 3, or the number
        /// of nodes if there are fewer.
        #[arg(short, long, default_value_t = 0, value_name = "N", hide_default_value = true)]
        replication: u32,
        /// A setting of the topic, such as retention-time=7d or cleanup-policy=compact; may be
        /// repeated. `quipu config reference` lists them all.
        #[arg(short, long = "config", value_name = "KEY=VALUE")]
        config: Vec<String>,
        /// Validate the request, and change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Succeed if the topic already exists.
        #[arg(long)]
        if_not_exists: bool,
    },
    /// Lists topics, with the size of one replica of each.
    #[command(alias = "ls")]
    List,
    /// Shows partitions, leaders, offsets and settings.
    ///
    /// BYTES is the size of a partition's segments on one replica. It includes deleted events until
    /// their whole segment is removed, which happens after a checkpoint.
    Describe {
        /// Name of the topic.
        name: String,
    },
    /// Deletes a topic and all its events.
    Delete {
        /// Name of the topic.
        name: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    /// Changes settings of a topic.
    ///
    /// Asks for confirmation if events would be deleted sooner.
    #[command(after_help = "Example:\n  quipu topic alter fees --config retention-time=30d")]
    Alter {
        /// Name of the topic.
        name: String,
        /// A setting to change; may be repeated.
        #[arg(short, long = "config", value_name = "KEY=VALUE")]
        config: Vec<String>,
        /// A setting to reset to its default; may be repeated.
        #[arg(long, value_name = "KEY")]
        reset: Vec<String>,
        /// Validate the request, and change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    /// Approves a topic that waits for a change ticket, so that it accepts events.
    #[command(
        after_help = "A topic waits if it was created under a policy with require-ticket=true by a \
             principal\nwithout the permission approve. Its creator cannot approve it.\n\n\
             Example:\n  quipu topic approve fees --ticket CHG-123"
    )]
    Approve {
        /// Name of the topic.
        name: String,
        /// The id or URL of the change ticket. It is kept with the topic.
        #[arg(long, value_name = "ID")]
        ticket: String,
    },
    /// Adds partitions to a topic. The number of partitions cannot be reduced again.
    #[command(
        after_help = "Keys map to different partitions afterwards. A key's events stay ordered among \
             those\npublished before the change, and among those published after \
             it.\n\nExample:\n  quipu topic add-partitions fees --to 12 --dry-run"
    )]
    AddPartitions {
        /// Name of the topic.
        name: String,
        /// The new total number of partitions, including the existing ones.
        #[arg(long, value_name = "TOTAL")]
        to: u32,
        /// Validate the request, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Changes the number of replicas of a topic, which stays available.
    #[command(after_help = "Example:\n  quipu topic set-replication fees 5 --dry-run")]
    SetReplication {
        /// Name of the topic.
        name: String,
        /// Number of replicas of each partition.
        replicas: u32,
        /// Validate the request, and change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Return once the change is accepted, without waiting for it to complete.
        #[arg(long)]
        no_wait: bool,
    },
    /// Creates an alias, or replaces its topics.
    ///
    /// Producers write to the last topic, and consumers read all of them.
    #[command(
        after_help = "Running clients follow a change within 30 s. Kafka clients cannot use \
        aliases.\n\nExamples:\n  quipu topic alias complaints complaints.v1\n  \
        quipu topic alias complaints complaints.v1 complaints.v2"
    )]
    Alias {
        /// Name of the alias.
        name: String,
        /// 1 to 16 existing topics, oldest first.
        #[arg(required = true)]
        topics: Vec<String>,
        /// Do not ask for confirmation if topics are removed from the alias.
        #[arg(long, short)]
        yes: bool,
    },
    /// Lists aliases and their topics.
    #[command(after_help = "Example:\n  quipu topic aliases -o json")]
    Aliases,
    /// Removes an alias. Its topics are kept.
    #[command(after_help = "Example:\n  quipu topic unalias complaints --yes")]
    Unalias {
        /// Name of the alias.
        name: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    /// Deletes the oldest events of a partition.
    #[command(after_help = "Example:\n  quipu topic trim fees --partition 0 --before 1000")]
    Trim {
        /// Name of the topic.
        name: String,
        /// Index of the partition.
        #[arg(short, long)]
        partition: u32,
        /// First offset to keep.
        #[arg(long, value_name = "OFFSET", required_unless_present = "all")]
        before: Option<u64>,
        /// Delete all events of the partition.
        #[arg(long, conflicts_with = "before")]
        all: bool,
        /// Also delete events that a queue has not settled.
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}

/// `quipu policy …`.
#[derive(Debug, Subcommand)]
pub enum PolicyVerb {
    /// Creates a policy, or replaces the policy with the same pattern.
    #[command(
        after_help = "For each key, a topic's own setting takes precedence, then the policy with the \
             longest prefix\nbefore its first *, then the default. A policy applies immediately, \
             also to existing topics.\n\nExamples:\n  quipu policy set 'healthtech.*' --config \
             retention-time=90d --dry-run\n  quipu policy set '*' -c retention-time=30d -c \
             retention-bytes=10GiB\n  quipu policy set 'court.*' -c auto-create=true -c partitions=12"
    )]
    Set {
        /// Pattern of the topic names to which the policy applies. Each * matches any sequence of
        /// characters.
        pattern: String,
        /// A setting that the topics inherit: retention-time, retention-bytes, segment-bytes,
        /// segment-time, retention-waits, delay-max, local-retention-time or local-retention-bytes;
        /// or, only for new topics: archive, auto-create, partitions, replication, min-insync or
        /// require-ticket. May be repeated.
        #[arg(short, long = "config", value_name = "KEY=VALUE", required = true)]
        config: Vec<String>,
        /// Validate the request and show how many topics it affects, but change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation if the retention of a topic would be shortened.
        #[arg(long, short)]
        yes: bool,
    },
    /// Lists policies, and how many topics inherit a setting from each.
    #[command(alias = "ls", after_help = "Example:\n  quipu policy list -o json")]
    List,
    /// Deletes a policy.
    ///
    /// Its topics fall back to less specific policies or to the defaults.
    #[command(after_help = "Example:\n  quipu policy delete 'healthtech.*' --dry-run")]
    Delete {
        /// Pattern of the policy.
        pattern: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
        /// Show what would be deleted, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
}

/// `quipu partition …`.
#[derive(Debug, Subcommand)]
pub enum PartitionVerb {
    /// Moves partitions of a topic to another shard. They stay available.
    #[command(
        after_help = "To cancel a move, move the partition to its current shard.\n\nExample:\n  quipu \
         partition move fees 0 3 --to 5"
    )]
    Move {
        /// The topic.
        topic: String,
        /// Partitions, by index.
        #[arg(required = true)]
        partitions: Vec<u32>,
        /// The target shard.
        #[arg(long, value_name = "SHARD")]
        to: u32,
        /// Return once the change is accepted, without waiting for it to complete.
        #[arg(long)]
        no_wait: bool,
        /// Do not ask for confirmation if the partitions would depend on one rack.
        #[arg(long, short)]
        yes: bool,
    },
    /// Shows the role and progress of each replica, and any snapshot transfer.
    #[command(after_help = "Examples:\n  quipu partition describe fees 0\n  \
        quipu partition describe fees 0 -o json")]
    Describe {
        /// Name of the topic.
        topic: String,
        /// Index of the partition.
        partition: u32,
    },
}

/// `quipu shard …`.
#[derive(Debug, Subcommand)]
pub enum ShardVerb {
    /// Moves the replicas of a shard to these nodes.
    #[command(after_help = "Example:\n  quipu shard move 3 --to 4,1,2")]
    Move {
        /// Shard id.
        shard: u32,
        /// Target nodes, with the preferred leader first. Give as many nodes as the shard has
        /// replicas.
        #[arg(long, required = true, value_delimiter = ',', value_name = "NODES")]
        to: Vec<u64>,
        /// Return once the change is accepted, without waiting for it to complete.
        #[arg(long)]
        no_wait: bool,
        /// Do not ask for confirmation if the shard would depend on one rack.
        #[arg(long, short)]
        yes: bool,
    },
    /// Makes a node the leader of a shard.
    ///
    /// The node is also the shard's preferred leader until the next rebalance.
    #[command(after_help = "Example:\n  quipu shard lead 3 --node 2")]
    Lead {
        /// Shard id.
        shard: u32,
        /// The new leader.
        #[arg(long, value_name = "ID")]
        node: u64,
    },
}
