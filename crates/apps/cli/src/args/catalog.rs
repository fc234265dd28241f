//! Arguments of `quipu catalog`.

use std::path::PathBuf;

use clap::Subcommand;

/// `quipu catalog`.
#[derive(Debug, Subcommand)]
pub enum CatalogVerb {
    /// Writes the event types with their schemas, topics, publishers and handlers.
    ///
    /// The files are asyncapi.json (AsyncAPI 3.1), catalog.md and index.html. They contain only the
    /// topics and subjects that you may describe.
    #[command(after_help = "Examples:\n  quipu catalog build --out site/\n  \
        quipu catalog build --out site/ --title 'Court events' --since 7d")]
    Build {
        /// The directory for the files. It is created if it is missing, and the three files are
        /// replaced.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// The title of the catalogue.
        #[arg(long, default_value = "Event catalogue")]
        title: String,
        /// Only publishers and handlers that have announced themselves from this day on: an age
        /// (7d), a date in UTC (2026-11-01), or all.
        #[arg(long, allow_hyphen_values = true, default_value = "30d", value_name = "TIME")]
        since: String,
    },
}
