//! What an operation reports while it runs, and why it fails.

pub type Result<T, E = Error> = std::result::Result<T, E>;

pub(crate) const FOREIGN: &str = "it is not a file of these backups";
pub(crate) const NOT_AUTHENTIC: &str =
    "it fails authentication, so it was changed, renamed, or written without the key";

/// Receives the reports of a long operation.
pub trait Observer: Sync {
    /// Reports that `done` of `total` units are complete. `total` can be an estimate, and can
    /// change between calls.
    fn progress(&self, done: u64, total: u64);
    /// Another activity begins, whose progress counts items.
    fn stage(&self, _activity: &'static str) {}
    /// Something unexpected happened, and the operation continues.
    fn warn(&self, message: &str);
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Storage(#[from] quipu_objects::Error),
    #[error(transparent)]
    Cluster(#[from] quipu_client::Error),
    #[error(
        "{location} has no complete backup; give the location that `quipu backup create` was \
         given, or run that command again if it was interrupted"
    )]
    NoBackup { location: String },
    #[error("{location} has no backup, but a folder in it has: give the location {folder}")]
    BackupInFolder { location: String, folder: String },
    #[error("{location} has no backup of cluster {cluster}; give --cluster with one of: {known}")]
    UnknownCluster { location: String, cluster: String, known: String },
    #[error(
        "{location} has backups of several clusters; see `quipu backup list`, and give --cluster \
         with one of: {known}"
    )]
    SeveralClusters { location: String, known: String },
    #[error("there is no backup at or before {at}; the oldest is of {oldest}")]
    TooEarly { at: String, oldest: String },
    #[error("cannot read {url}: {why}; use the release of Quipu that wrote it, or a later one")]
    Unsupported { url: String, why: String },
    #[error(
        "{url} is damaged: {why}; replace it with an intact copy or delete it, or choose another \
         backup from `quipu backup list` with --at"
    )]
    DamagedManifest { url: String, why: String },
    #[error(
        "{url} is damaged: {why}; without it, this backup would bring back erased events; delete \
         what is left of the file and run `quipu backup create` in its cluster, which writes it \
         again; or add --skip-damaged, and repeat that erasure"
    )]
    DamagedErasure { url: String, why: String },
    #[error(
        "{url} is damaged: {why}; replace it with an intact copy, choose a backup without it \
         with --at, or get everything else with --skip-damaged"
    )]
    DamagedObject { url: String, why: String },
    #[error(
        "backup {backup} lacks {partitions}, which had no leader; choose a complete backup from \
         `quipu backup list` with --at, or get the rest with --skip-damaged"
    )]
    Incomplete { backup: String, partitions: String },
    #[error(
        "nothing was pruned, because the newest backup is damaged ({url}: {why}); run `quipu backup \
         create` first"
    )]
    NewestDamaged { url: String, why: String },
    #[error(
        "{url} was deleted or changed during the backup; check that no other program or rule of the \
         bucket deletes objects there, and run the command again"
    )]
    Vanished { url: String },
    #[error("cannot use {url}: {why}")]
    WrongKey { url: String, why: KeyMismatch },
    #[error("{url} is damaged: {}; replace it with an intact copy", NOT_AUTHENTIC)]
    NotAuthentic { url: String },
    #[error(
        "{url} is missing, and was the newest backup; put it back, choose an earlier backup with \
         --at, or accept the loss by deleting {mark}"
    )]
    MissingManifest { url: String, mark: String },
    #[error("{url} exists already, and is never overwritten; run the command again")]
    Exists { url: String },
    #[error("cannot write {url}: {why}")]
    Unwritable { url: String, why: String },
    #[error("the cluster returned {what}; run `quipu doctor`, and then this command again")]
    InvalidResponse { what: String },
    #[error("interrupted; run the command again to continue")]
    Interrupted,
}

/// How the key of a command differs from that of the backups. Keys are named by their ids.
#[derive(Debug, thiserror::Error)]
pub enum KeyMismatch {
    #[error(
        "these backups need key {needed}, but the key file has key {given}; give the right file \
         with --backup-key-file; they cannot be read without it, so if it is lost, or to change \
         the key, back up to a new location"
    )]
    OtherKey { given: String, needed: String },
    #[error(
        "these backups are encrypted with key {needed}; give its file with --backup-key-file \
         instead of --unencrypted"
    )]
    NoKey { needed: String },
    #[error(
        "these backups are not encrypted; if you created them with a key, they were replaced and \
         must not be restored; otherwise give --unencrypted instead of the key, or back up to a \
         new location"
    )]
    Unencrypted,
}

impl Error {
    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self, Self::Storage(error) if error.kind() == quipu_objects::ErrorKind::TooLarge)
    }

    /// Whether a file does not exist, as when another command has just deleted it.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Storage(error) if error.is_not_found())
    }
}
