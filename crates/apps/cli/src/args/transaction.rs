//! `quipu transaction …`.

use clap::Subcommand;

/// `quipu transaction …`.
#[derive(Debug, Subcommand)]
pub enum TransactionVerb {
    /// Lists the unfinished transactions, with their age, partitions and groups.
    ///
    /// An open transaction delays the readers of the partitions that it has written to. With -o raw,
    /// only the transactional ids are printed.
    #[command(alias = "ls", after_help = "Example:\n  quipu transaction list -o json")]
    List,
    /// Aborts the open transaction of a transactional id, as its timeout would.
    ///
    /// Its records and positions never take effect, its producer gets an error, and the readers that
    /// it delayed continue. Do not abort a transaction of Flink that belongs to a completed
    /// checkpoint, because Flink does not write its records again. The command needs the permission
    /// `reset` on the id.
    #[command(after_help = "Example:\n  quipu transaction abort billing-0")]
    Abort {
        /// The transactional id.
        id: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}
