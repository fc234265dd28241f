//! `quipu audit …`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `quipu audit …`.
#[derive(Debug, Subcommand)]
pub enum AuditVerb {
    /// Prints the most recent records, oldest first. It does not verify them.
    ///
    /// With `-o json`, each line is a record exactly as it is stored.
    #[command(after_help = "Examples:\n  quipu audit tail\n  \
        quipu audit tail --kind denial --principal sms-service --follow\n  \
        quipu audit tail --action 'delete:*' --since 7d -n 1000 -o json\n  \
        quipu audit tail --file C-991.jsonl")]
    Tail(AuditTailArgs),
    /// Checks that no record was changed, removed or reordered.
    ///
    /// Exits with code 1 if one was.
    ///
    /// The cluster's log is compared with the heads in its metadata. A file is checked without a
    /// cluster. Anyone who can rewrite all records can also recompute their hashes, so only heads
    /// that were kept elsewhere detect that.
    #[command(after_help = "Examples:\n  quipu audit verify\n  \
        quipu audit verify --heads heads.txt -o raw >> heads.txt\n  \
        quipu audit verify --file C-991.jsonl --heads heads.txt\n  \
        quipu audit verify --file C-991.jsonl --against-cluster")]
    Verify(AuditVerifyArgs),
    /// Writes records to a file that can be verified without a cluster.
    ///
    /// `quipu audit verify --file` checks the file. With --correlation, it has the records of who
    /// published, read and committed the events with that correlation id. That needs `subscribe` on
    /// their topics. Exits with code 3 if there is no such event, and with code 7 if it found none
    /// while an open transaction hides records.
    #[command(
        after_help = "Examples:\n  quipu audit export --correlation C-991 -f C-991.jsonl\n  \
        quipu audit export --since 2026-11-01 --until 2026-12-01 -f november.jsonl"
    )]
    Export(AuditExportArgs),
}

/// A period, by the clocks of the nodes.
#[derive(Debug, Args)]
pub struct AuditPeriod {
    /// Only records from this time on: an age (30m, 7d), a date in UTC (2026-11-01) or a time
    /// (2026-11-01T09:00Z).
    #[arg(long, allow_hyphen_values = true, value_name = "TIME")]
    pub since: Option<String>,
    /// Only records from before this time.
    #[arg(long, allow_hyphen_values = true, value_name = "TIME")]
    pub until: Option<String>,
}

/// `quipu audit tail`.
#[derive(Debug, Args)]
pub struct AuditTailArgs {
    /// How many of the most recent matching records to print; 50 by default, at most 100,000.
    #[arg(long, short = 'n', value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(..=100_000))]
    pub count: Option<u32>,
    /// Continue with new records as they arrive.
    #[arg(long, conflicts_with_all = ["file", "until"])]
    pub follow: bool,
    /// The period.
    #[command(flatten)]
    pub period: AuditPeriod,
    /// Only this principal; may end with *.
    #[arg(long, value_name = "NAME")]
    pub principal: Option<String>,
    /// Only this permission, such as publish:fees, this action, such as delete, or this call, such
    /// as DeleteTopic; may end with *.
    #[arg(long, value_name = "ACTION:NAME")]
    pub action: Option<String>,
    /// Only records about this topic, group, queue, user, role or token; may end with *.
    #[arg(long, value_name = "NAME")]
    pub target: Option<String>,
    /// Only this kind of record; may be repeated.
    #[arg(long = "kind", value_name = "KIND", value_parser = [
        "login", "denial", "admin", "access", "publish", "read", "commit", "rewind", "node", "lost",
    ])]
    pub kinds: Vec<String>,
    /// Only this outcome.
    #[arg(long, value_parser = ["ok", "denied", "failed", "unknown"])]
    pub outcome: Option<String>,
    /// Only the records of this node.
    #[arg(long, value_name = "ID")]
    pub node: Option<u64>,
    /// Read an export, or a file from a node's `audit` directory, instead of the cluster.
    // No -f, which users of `tail` would read as --follow.
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
}

/// `quipu audit verify`.
#[derive(Debug, Args)]
pub struct AuditVerifyArgs {
    /// Check an export, or a file from a node's `audit` directory, instead of the cluster.
    #[arg(long, short, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Also compare with every CHAIN:NUMBER:HASH in this text file, such as the saved output of
    /// this command or the heads that the nodes logged; may be repeated.
    #[arg(long, value_name = "FILE")]
    pub heads: Vec<PathBuf>,
    /// Also check that the cluster's log contains the records of the file.
    #[arg(long, requires = "file")]
    pub against_cluster: bool,
}

/// `quipu audit export`.
#[derive(Debug, Args)]
pub struct AuditExportArgs {
    /// Only the records about the events with this correlation id.
    #[arg(long, value_name = "ID")]
    pub correlation: Option<String>,
    /// Search for those events only in this topic; may be repeated. Default: all topics.
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',', requires = "correlation")]
    pub topics: Vec<String>,
    /// The period.
    #[command(flatten)]
    pub period: AuditPeriod,
    /// Write to this new file instead of standard output.
    #[arg(long, short, value_name = "FILE")]
    pub file: Option<PathBuf>,
}
