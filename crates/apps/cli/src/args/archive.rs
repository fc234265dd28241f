//! `quipu archive …`.

use clap::Subcommand;

/// `quipu archive …`.
#[derive(Debug, Subcommand)]
pub enum ArchiveVerb {
    /// Checks that the archive has every object that the partitions need.
    ///
    /// The leaders do the checks, with their own credentials. Exits with code 1 if an object is
    /// missing or damaged, and with code 7 if a partition could not be checked. With -o raw, only
    /// the URLs of the damaged objects are printed.
    #[command(after_help = "Examples:\n  \
        quipu archive verify\n  \
        quipu archive verify fees --thorough")]
    Verify {
        /// The topics to check. By default, all that are or were archived.
        #[arg(value_name = "TOPIC")]
        topics: Vec<String>,
        /// Download every object and check its batches, instead of only its size.
        #[arg(long)]
        thorough: bool,
    },
    /// Makes this cluster the only owner of its archive.
    ///
    /// A cluster deletes nothing from its archive after `quipu recover`, or after a copy of its
    /// disks was started. This command lists the objects that the cluster does not use, and allows
    /// it to delete them permanently. It fails while another cluster still uses the archive.
    #[command(after_help = "Examples:\n  \
        quipu archive claim --dry-run\n  \
        quipu archive claim")]
    Claim {
        /// Only list what would be deleted.
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}
