//! `quipu erase …`.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use quipu_types::ClusterId;

use super::backup::BackupKey;

/// `quipu erase …`.
#[derive(Debug, Subcommand)]
pub enum EraseVerb {
    /// Permanently removes all events with these keys from every replica.
    ///
    /// Offsets do not change.
    ///
    /// It includes the dead-letter topics, and the snapshots of a store. Exits with code 6 while
    /// another erasure is in progress. With -o raw, only the erasure's number is printed.
    #[command(after_help = "Examples:\n  \
        quipu erase start --key C-1041 --topic 'customers.*' --ticket REQ-88 --wait\n  \
        quipu erase start --keys-file keys.txt --topic orders --topic invoices --dry-run")]
    Start(EraseArgs),
    /// Shows the progress of an erasure, or its receipt.
    #[command(
        after_help = "Examples:\n  quipu erase show 17 --wait\n  quipu erase show 17 -o json"
    )]
    Show {
        /// The number of the erasure.
        id: u64,
        /// Wait until the erasure is complete, and then settle the erased dead letters.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        save: SaveErasureArgs,
    },
    /// Lists the last erasures.
    #[command(alias = "ls")]
    List,
}

/// `quipu erase start`.
#[derive(Debug, Args)]
pub struct EraseArgs {
    /// A key to erase. Repeat it for up to 1,000 keys.
    #[arg(short, long = "key", value_name = "KEY", required_unless_present = "keys_file")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub keys: Vec<String>,
    /// A file with one key per line, which keeps the keys out of the shell's history.
    #[arg(long, value_name = "FILE")]
    pub keys_file: Option<PathBuf>,
    /// The keys are given in hexadecimal, because they are not text.
    #[arg(long)]
    pub hex: bool,
    /// A topic, an alias, or a pattern with `*`; may be repeated.
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',', required = true)]
    pub topics: Vec<String>,
    /// A reference for the receipt and the audit log, such as REQ-88.
    #[arg(long, value_name = "ID")]
    pub ticket: Option<String>,
    /// Wait until the erasure is complete, and then settle the erased dead letters.
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub save: SaveErasureArgs,
    /// Only check the request, and list its topics.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

/// Where an erasure is saved.
#[derive(Debug, Args)]
pub struct SaveErasureArgs {
    /// Save the erasure in this backup location now, so that no restore brings the events back.
    /// May be repeated.
    #[arg(long, value_name = "LOCATION")]
    pub backup: Vec<String>,
    /// Also save it for the backups of this cluster, from which the current one was restored. May be
    /// repeated.
    #[arg(long, value_name = "ID", requires = "backup")]
    pub former_cluster: Vec<ClusterId>,
    #[command(flatten)]
    pub key: BackupKey,
}
