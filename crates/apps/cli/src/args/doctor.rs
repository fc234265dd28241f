//! Arguments of `quipu doctor`.

use std::path::PathBuf;

use clap::Args;

/// `quipu doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Check the data directory of a stopped node instead of a cluster. The directory is not
    /// modified.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Read every stored event and verify its checksum. This takes as long as reading the whole
    /// disk.
    #[arg(long, requires = "dir")]
    pub thorough: bool,
    /// Time between the two samples that are compared to detect stalled progress.
    #[arg(long, default_value = "2s", value_name = "DURATION", conflicts_with = "dir")]
    pub interval: String,
}
