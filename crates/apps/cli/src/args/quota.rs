//! `quipu quota …`.

use clap::{Args, Subcommand};
use quipu_access::Limit;

/// `quipu quota …`.
#[derive(Debug, Subcommand)]
pub enum QuotaVerb {
    /// Creates a quota, or replaces all its limits. Each node enforces them separately.
    #[command(
        after_help = "No quota applies to nodes, to the users in auth.admins, or to clients \
        without credentials.\n\nExamples:\n  quipu quota set --user fees --publish 10MiB/s \
        --connections 100\n  quipu quota set --tenant acme --fetch 50MiB/s\n  \
        quipu quota set --default --requests 1000/s"
    )]
    Set {
        /// The callers to which it applies.
        #[command(flatten)]
        target: QuotaTargetArgs,
        /// Its limits.
        #[command(flatten)]
        limits: QuotaLimitArgs,
    },
    /// Lists quotas.
    #[command(alias = "ls", after_help = "Example:\n  quipu quota list -o json")]
    List,
    /// Deletes a quota. A user then has the default quota, if there is one.
    #[command(after_help = "Example:\n  quipu quota delete --user fees")]
    Delete(QuotaTargetArgs),
}

/// The callers to which a quota applies.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct QuotaTargetArgs {
    /// One principal, such as fees or corp/ana, over all its connections.
    #[arg(long)]
    pub user: Option<String>,
    /// All principals of a tenant together. Their own quotas apply too.
    #[arg(long)]
    pub tenant: Option<String>,
    /// Each principal separately, for the limits that its own quota does not set.
    #[arg(long)]
    pub default: bool,
}

/// The limits of a quota.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct QuotaLimitArgs {
    /// Bytes per second that may be published, such as 10MiB/s.
    #[arg(long, value_name = "RATE", value_parser = |text: &str| Limit::Publish.parse(text))]
    pub publish: Option<u64>,
    /// Bytes per second that may be fetched, such as 50MiB/s.
    #[arg(long, value_name = "RATE", value_parser = |text: &str| Limit::Fetch.parse(text))]
    pub fetch: Option<u64>,
    /// Requests per second, such as 1000/s. Metadata, heartbeats and the positions of groups are not
    /// counted.
    #[arg(long, value_name = "RATE", value_parser = |text: &str| Limit::Requests.parse(text))]
    pub requests: Option<u64>,
    /// Open connections. One client opens up to three to each node.
    #[arg(long, value_name = "N", value_parser = |text: &str| Limit::Connections.parse(text))]
    pub connections: Option<u64>,
}
