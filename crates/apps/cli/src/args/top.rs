//! Arguments of `quipu top`.

use clap::Args;

/// `quipu top`.
#[derive(Debug, Args)]
pub struct TopArgs {
    /// Refresh interval.
    #[arg(long, default_value = "2s", value_name = "DURATION")]
    pub interval: String,
    /// Take two samples one interval apart, print the activity between them, and exit.
    #[arg(long)]
    pub once: bool,
}
