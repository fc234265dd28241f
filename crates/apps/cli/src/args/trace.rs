//! `quipu trace` and `quipu find`.

use clap::Args;

/// `quipu trace`.
#[derive(Debug, Args)]
pub struct TraceArgs {
    /// The correlation id. Unless a publisher sets one, it is the id of the chain's first event.
    pub correlation_id: String,
    /// Where to search.
    #[command(flatten)]
    pub search: SearchArgs,
}

/// `quipu find`.
#[derive(Debug, Args)]
pub struct FindArgs {
    /// The id of the event. An event that states none has the id topic/partition@offset.
    #[arg(long)]
    pub id: String,
    /// Where to search.
    #[command(flatten)]
    pub search: SearchArgs,
}

/// The scope of a search.
#[derive(Debug, Args)]
pub struct SearchArgs {
    /// Only events from this time on: an age (30m, 7d), a date in UTC (2026-11-01), a time
    /// (2026-11-01T09:00Z), or all.
    #[arg(long, allow_hyphen_values = true, default_value = "24h", value_name = "TIME")]
    pub since: String,
    /// Only this topic, with the dead letters of its events; may be repeated. Default: all topics.
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',')]
    pub topics: Vec<String>,
    /// Stop if more than this many records match; 1,000 by default, at most 100,000.
    #[arg(short = 'n', long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub count: Option<u32>,
    /// How long to wait for the leader of a partition before the search continues without it.
    #[arg(long, default_value = "30s", value_name = "DURATION")]
    pub timeout: String,
}
