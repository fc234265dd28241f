//! Arguments of `quipu backup`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use quipu_backup::restore::OFFSET_GAP_MAX;
use quipu_types::ClusterId;

/// `quipu backup`.
#[derive(Debug, Subcommand)]
pub enum BackupVerb {
    /// Writes a new key for backups to a file that only you can read.
    ///
    /// Keep a copy in another place: no backup can be restored without its key.
    #[command(after_help = "Example:\n  quipu backup keygen backup.key")]
    Keygen {
        /// The file to write, which must not exist.
        file: PathBuf,
    },
    /// Saves one instant of the running cluster.
    ///
    /// A backup has events, positions, queues, schemas and users. The command copies only what
    /// earlier backups in the location lack, and continues an interrupted run. If partitions have
    /// no leader, it saves the rest, lists them, and exits with code 7.
    #[command(after_help = "Examples:\n  quipu backup create /mnt/backups\n  \
        quipu backup create s3://acme/quipu --keep 7d --keep-daily 30 --exclude 'metrics.*'")]
    Create {
        /// A directory, or s3://BUCKET/PREFIX with the credentials in the AWS_* variables.
        location: String,
        #[command(flatten)]
        key: BackupKey,
        /// Save only the settings of these topics, without events and positions. `*` matches any
        /// text. May be repeated.
        #[arg(long, value_name = "PATTERN")]
        exclude: Vec<String>,
        #[command(flatten)]
        keep: KeepArgs,
    },
    /// Lists the backups in a location. Needs no cluster.
    #[command(alias = "ls", after_help = "Example:\n  quipu backup list s3://acme/quipu")]
    List(BackupLocation),
    /// Checks that all objects of a backup exist with their sizes.
    ///
    /// Needs no cluster. Exits with code 1 if the backup is damaged or incomplete.
    #[command(after_help = "Example:\n  quipu backup verify s3://acme/quipu --thorough")]
    Verify {
        #[command(flatten)]
        source: BackupLocation,
        /// Check the newest backup at or before this time, such as 2026-12-28T14:05Z, or 2h for two
        /// hours ago. Default: the newest.
        #[arg(long, allow_hyphen_values = true, value_name = "TIME")]
        at: Option<String>,
        /// Also read every object, and check its hash and its batches. The next backup copies the
        /// events of damaged objects again.
        #[arg(long)]
        thorough: bool,
    },
    /// Restores a backup into an empty cluster, or one topic into a live cluster.
    ///
    /// The cluster may have any size, and offsets stay the same. The command shows its plan first.
    /// Run it again to continue an interrupted restore.
    #[command(after_help = "Examples:\n  quipu backup restore s3://acme/quipu --dry-run\n  \
        quipu backup restore s3://acme/quipu --at 2026-12-28T14:05Z\n  \
        quipu backup restore /mnt/backups --topic fees --as fees-old --retention 90d")]
    Restore(RestoreArgs),
    /// Deletes old backups, and the objects that only they need.
    ///
    /// The newest backup and the newest complete one are always kept. Needs no cluster, and may
    /// run while a backup is created.
    #[command(after_help = "Example:\n  \
        quipu backup prune s3://acme/quipu --keep 7d --keep-daily 30 --dry-run")]
    #[command(group(ArgGroup::new("rule").args(["keep", "keep_daily"]).multiple(true).required(true)))]
    Prune {
        #[command(flatten)]
        source: BackupLocation,
        #[command(flatten)]
        keep: KeepArgs,
        /// Show what would be deleted, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
}

/// Where backups are read from.
#[derive(Debug, Args)]
pub struct BackupLocation {
    /// A directory, or s3://BUCKET/PREFIX with the credentials in the AWS_* variables.
    pub location: String,
    /// The cluster that was backed up, if the location has backups of several.
    #[arg(long, value_name = "ID")]
    pub cluster: Option<ClusterId>,
    #[command(flatten)]
    pub key: BackupKey,
}

/// The key of the backups in a location.
#[derive(Debug, Args)]
pub struct BackupKey {
    /// The key that encrypts and authenticates the backups, from `quipu backup keygen`.
    #[arg(long, env = "QUIPU_BACKUP_KEY_FILE", value_name = "FILE")]
    pub backup_key_file: Option<PathBuf>,
    /// Use backups without a key. Anyone with access to the location can read and forge them.
    #[arg(long, conflicts_with = "backup_key_file")]
    pub unencrypted: bool,
}

/// `quipu backup restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    pub source: BackupLocation,
    /// Use the newest backup at or before this time, such as 2026-12-28T14:05Z, or 2h for two hours
    /// ago. Default: that of an unfinished restore, or else the newest.
    #[arg(long, allow_hyphen_values = true, value_name = "TIME")]
    pub at: Option<String>,
    /// Restore only this topic, from the newest backup that has it.
    #[arg(long)]
    pub topic: Option<String>,
    /// Give the topic another name. It then has no positions and no queues.
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub name: Option<String>,
    /// Raise the retention of --topic, or of all topics with expired events, to a duration or to
    /// `unlimited`; or leave it `unchanged`. Required if more than half of a topic has expired.
    #[arg(long, value_name = "DURATION")]
    pub retention: Option<String>,
    /// Leave this many offsets unused after the end of each partition, so that a consumer with a
    /// later offset continues at the first new event. Choose more than any partition has received
    /// since the backup. Default: 1000000000 plus 100000 per second of the backup's age, or 0 with
    /// --as.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=OFFSET_GAP_MAX))]
    pub offset_gap: Option<u64>,
    /// Restore everything that is intact, list the missing offsets, and exit with code 7 if there
    /// are any. This reads the whole backup first.
    #[arg(long)]
    pub skip_damaged: bool,
    /// Restore the topic even if the cluster lacks schemas of the backup.
    #[arg(long, requires = "topic")]
    pub ignore_schemas: bool,
    /// Show the plan, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

/// Which backups a prune keeps.
#[derive(Debug, Args)]
pub struct KeepArgs {
    /// Keep the backups that cover this time, such as 7d. A time without backups counts as at most
    /// a day. Delete the others, except those of --keep-daily.
    #[arg(long, value_name = "DURATION")]
    pub keep: Option<String>,
    /// Keep the last backup of each of this many days (UTC) that have one. Delete the others,
    /// except those of --keep.
    #[arg(long, value_name = "DAYS")]
    pub keep_daily: Option<u32>,
    /// Delete an object that no backup needs only when it is this old. Default: 24h.
    #[arg(long, value_name = "DURATION")]
    pub grace: Option<String>,
}
