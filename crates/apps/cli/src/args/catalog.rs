//! Arguments of `quipu catalog`.

use std::path::PathBuf;

use clap::Subcommand;

/// `quipu catalog`.
#[derive(Debug, Subcommand)]
pub enum CatalogVerb {
    /// Writes the event types with their schemas, topics, publishers and handlers to three files:
    /// asyncapi.json (AsyncAPI 3.1), catalog.md and index.html. They contain only the topics and
    /// subjects that you may describe.
    #[command(after_help = "Examples:\n  quipu catalog build --out site/\n  \
        quipu catalog build --out site/ --title 'Court events' --days 7")]
    Build {
        /// The directory for the files. It is created if it is missing, and the three files are
        /// replaced.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// The title of the catalogue.
        #[arg(long, default_value = "Event catalogue")]
        title: String,
        /// Omit a publisher or handler that has not announced itself for more than this many days.
        #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..))]
        days: u16,
    },
}
