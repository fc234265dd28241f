//! Arguments of `quipu recover`.

use std::path::PathBuf;

use clap::Args;

/// `quipu recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Data directory of a remaining, stopped node; repeat for each one. Nodes whose directories
    /// are not given are removed permanently.
    #[arg(long, required = true, value_name = "DIR")]
    pub dir: Vec<PathBuf>,
    /// Only report what the nodes hold and what may be missing.
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
    /// Recover a directory whose journal/ is empty because the separate journal disk was lost.
    /// Recovery continues from the last checkpoint. First make sure that the disk is not just
    /// unmounted.
    #[arg(long)]
    pub without_journal: bool,
    /// Write the events that remain in a damaged journal, but can no longer be served, to this new
    /// file. The format is the same as for `quipu replay -o json`.
    #[arg(long, value_name = "FILE")]
    pub save_events: Option<PathBuf>,
    /// Continue even if something accepts connections at the address of a node that is to be
    /// removed.
    #[arg(long)]
    pub ignore_reachable: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}
