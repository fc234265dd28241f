//! The files of one cluster in a location.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use jiff::Timestamp;
use quipu_objects::Entry;
use quipu_types::erasure::{ErasedTopic, Erasure};
use quipu_types::{ClusterId, TimestampMs};
use serde::Serialize;

use crate::error::{Error, FOREIGN, NOT_AUTHENTIC, Result};
use crate::manifest::{ErasureId, InvalidManifest, Manifest, Object, is_run};
use crate::marks::subject_of;
use crate::reader::MISSING;
use crate::vault::Vault;
use crate::verify::Summary;

/// Maximum size of a JSON file, such as a manifest, after decompression. This is enough for a
/// manifest with four million objects.
const DOCUMENT_BYTES_MAX: usize = 1 << 30;
/// Maximum number of subfolders that are searched for backups if the location itself has none. Each
/// costs one request, and the result only improves the error message.
const SEARCHED_FOLDERS_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Folder {
    Backups,
    Unfinished,
    Erasures,
    Data,
    /// An empty file for each data object in which `verify` found damage.
    Damaged,
    /// An empty file with the name of the newest backup.
    Latest,
}

impl Folder {
    const fn name_and_suffix(self) -> (&'static str, &'static str) {
        match self {
            Self::Backups => ("backups", ".json.zst"),
            Self::Unfinished => ("unfinished", ".json.zst"),
            Self::Erasures => ("erasures", ".json.zst"),
            Self::Data => ("data", ""),
            Self::Damaged => ("damaged", ".mark"),
            Self::Latest => ("latest", ".mark"),
        }
    }

    /// The name in `CLUSTER/FOLDER/NAME.SUFFIX`, if a command could have written that file.
    fn name_in(self, path: &str) -> Option<&str> {
        let (_, suffix) = self.name_and_suffix();
        let name = path.splitn(3, '/').nth(2)?.strip_suffix(suffix)?;
        let is_number = |text: &str| text.parse::<i64>().is_ok();
        let is_valid = match self {
            Self::Backups => time_in(name).is_some(),
            Self::Unfinished => is_run(run_of(name)) && name.split('.').skip(1).all(is_number),
            Self::Erasures => name
                .split_once('-')
                .is_some_and(|(id, started)| is_number(id) && is_number(started)),
            Self::Data => Object::run_in(name).is_some(),
            Self::Damaged => Object::run_in(subject_of(name)).is_some(),
            Self::Latest => time_in(subject_of(name)).is_some(),
        };
        is_valid.then_some(name)
    }
}

/// The backups of one cluster. A backup is identified by its time.
#[derive(Clone, Debug)]
pub struct Repository {
    pub(crate) objects: Vault,
    pub(crate) cluster: ClusterId,
}

impl Repository {
    /// Every cluster that has a complete backup in a location, with any key.
    pub async fn all(objects: &Vault) -> Result<Vec<Self>> {
        let mut repositories = Vec::new();
        for folder in objects.folders("").await? {
            let Ok(cluster) = folder.parse() else { continue };
            let repository = Self { objects: objects.clone(), cluster };
            match repository.backups().await {
                Ok(backups) if backups.is_empty() => {}
                Ok(_) | Err(Error::WrongKey { .. }) => repositories.push(repository),
                Err(error) => return Err(error),
            }
        }
        Ok(repositories)
    }

    /// Opens the backups of `cluster`, or of the only cluster in a location.
    pub async fn open(objects: Vault, cluster: Option<ClusterId>) -> Result<Self> {
        let mut repositories = Self::all(&objects).await?;
        let chosen = match (cluster, repositories.len()) {
            (_, 0) => return Err(Self::no_backup(&objects).await),
            (None, count) => (count == 1).then_some(0),
            (Some(id), _) => repositories.iter().position(|it| it.cluster == id),
        };
        if let Some(index) = chosen {
            return Ok(repositories.remove(index));
        }

        let mut descriptions = Vec::new();
        for repository in &repositories {
            let state = Box::pin(repository.describe_newest()).await?;
            descriptions.push(format!("{} ({state})", repository.cluster));
        }

        let location = objects.to_string();
        let known = descriptions.join(", ");
        Err(match cluster {
            None => Error::SeveralClusters { location, known },
            Some(id) => Error::UnknownCluster { location, cluster: id.to_string(), known },
        })
    }

    /// Includes the size, because the newest backup in a location may be that of an empty cluster.
    async fn describe_newest(&self) -> Result<String> {
        let newest = match self.choose(Some(TimestampMs::new(i64::MAX))).await {
            Err(Error::WrongKey { .. }) => return Ok("the key does not match".to_owned()),
            result => result?,
        };
        let time = time_text(newest);
        let Ok(manifest) = self.manifest(newest).await else {
            return Ok(format!("last backup {time}, which cannot be read"));
        };
        let Summary { topics, bytes, .. } = Summary::from(&manifest);
        Ok(format!("last backup {time}, with {topics} topic(s) and {bytes} bytes"))
    }

    /// The error for a location without backups. It names a folder of the location that has some.
    pub async fn no_backup(objects: &Vault) -> Error {
        let location = objects.to_string();
        // The search only improves the message, so a folder that cannot be listed counts as empty.
        let folders = async |prefix: String| objects.folders(&prefix).await.unwrap_or_default();
        for folder in folders(String::new()).await.into_iter().take(SEARCHED_FOLDERS_MAX) {
            let mut subfolders = folders(folder.clone()).await.into_iter();
            if let Some(cluster) = subfolders.find(|it| it.parse::<ClusterId>().is_ok())
                && folders(format!("{folder}/{cluster}")).await.iter().any(|it| it == "backups")
            {
                return Error::BackupInFolder { location, folder: objects.folder_url(&folder) };
            }
        }
        Error::NoBackup { location }
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The complete backups, oldest first. Every operation starts here, so this checks the key.
    pub async fn backups(&self) -> Result<Vec<TimestampMs>> {
        self.check_key().await?;
        let latest = Box::pin(self.latest_mark()).await?.map(|(time, _)| time);

        let mut backups = Vec::new();
        for name in self.list(Folder::Backups).await?.into_keys() {
            let Some(time) = time_in(&name) else { continue };
            // A finished backup has a mark, which distinguishes its damaged manifest from a forgery.
            if latest.is_some_and(|latest| time > latest)
                && let Err(Error::DamagedManifest { why, .. }) = Box::pin(self.manifest(time)).await
            {
                self.report_ignored(Folder::Backups, &name, &why);
            } else {
                backups.push(time);
            }
        }
        Ok(backups)
    }

    pub(crate) async fn check_key(&self) -> Result<()> {
        fn is_manifest(path: &str) -> bool {
            Folder::Backups.name_in(path).is_some()
        }

        let (folder, _) = Folder::Backups.name_and_suffix();
        self.objects.check_key(&format!("{}/{folder}", self.cluster), is_manifest).await
    }

    /// The newest backup at or before `at`, or the newest of all.
    pub async fn choose(&self, at: Option<TimestampMs>) -> Result<TimestampMs> {
        if at.is_none() {
            self.check_latest().await?;
        }

        let backups = self.backups().await?;
        if let Some(backup) = backups.iter().rfind(|time| at.is_none_or(|at| **time <= at)) {
            return Ok(*backup);
        }

        if let Some(at) = at
            && let Some(oldest) = backups.first()
        {
            return Err(Error::TooEarly { at: time_text(at), oldest: time_text(*oldest) });
        }
        Err(Error::NoBackup { location: self.objects.to_string() })
    }

    /// Reads a manifest, and checks that its objects cover every partition.
    pub async fn manifest(&self, backup: TimestampMs) -> Result<Manifest> {
        self.load(Folder::Backups, &backup_name(backup)).await
    }

    /// The saved erasures whose records may still be in the objects of a backup.
    pub async fn later_erasures(&self, manifest: &Manifest) -> Result<Arc<[Erasure]>> {
        Ok(self.read_erasures(manifest, false).await?.0)
    }

    /// Like [`Self::later_erasures`]. Also returns the URLs of the files that it has skipped.
    pub async fn read_erasures(
        &self,
        manifest: &Manifest,
        skips_damaged: bool,
    ) -> Result<(Arc<[Erasure]>, Vec<String>)> {
        let mut erasures = Vec::new();
        let mut skipped = Vec::new();
        for name in self.later_erasure_names(manifest).await? {
            match self.read_erasure(&name).await {
                Err(Error::DamagedErasure { url, .. }) if skips_damaged => skipped.push(url),
                result => erasures.push(with_earlier_topics(result?, manifest)),
            }
        }
        Ok((erasures.into(), skipped))
    }

    async fn read_erasure(&self, name: &str) -> Result<Erasure> {
        let erasure = match self.read_document(Folder::Erasures, name).await {
            Err(error) if error.is_not_found() => Err(MISSING.to_owned()),
            result => parse_erasure(&result?),
        };
        erasure.map_err(|why| Error::DamagedErasure { url: self.url(Folder::Erasures, name), why })
    }

    /// Reads a manifest or a progress file.
    pub(crate) async fn load(&self, folder: Folder, name: &str) -> Result<Manifest> {
        let file = self.read_document(folder, name).await?;
        let url = self.url(folder, name);
        self.parse_manifest(folder, name, &file).map_err(|error| match error {
            InvalidManifest::Version(_) => Error::Unsupported { url, why: error.to_string() },
            InvalidManifest::Malformed(why) => Error::DamagedManifest { url, why },
        })
    }

    /// Parses a file, and checks that it belongs under this name.
    fn parse_manifest(
        &self,
        folder: Folder,
        name: &str,
        file: &Bytes,
    ) -> Result<Manifest, InvalidManifest> {
        let json = decompress(file).map_err(InvalidManifest::Malformed)?;
        let manifest = Manifest::from_json(&json)?;

        let is_renamed = folder == Folder::Backups && backup_name(manifest.taken_at) != name;
        if manifest.cluster_id != self.cluster || is_renamed {
            return Err(InvalidManifest::Malformed(format!(
                "it was moved or renamed, and describes cluster {} at {}",
                manifest.cluster_id,
                time_text(manifest.taken_at)
            )));
        }
        if folder == Folder::Backups {
            manifest.check_complete()?;
        }
        Ok(manifest)
    }

    /// Reads a file of compressed JSON.
    async fn read_document(&self, folder: Folder, name: &str) -> Result<Bytes> {
        let result = self.objects.get(&self.path(folder, name), DOCUMENT_BYTES_MAX as u64).await;
        let why = match &result {
            Err(Error::NotAuthentic { .. }) => NOT_AUTHENTIC.to_owned(),
            Err(error) if error.is_too_large() => {
                format!("it has more than {DOCUMENT_BYTES_MAX} bytes")
            }
            Ok(_) | Err(_) => return result,
        };

        let url = self.url(folder, name);
        if folder == Folder::Erasures {
            return Err(Error::DamagedErasure { url, why });
        }
        Err(Error::DamagedManifest { url, why })
    }

    /// Encodes a document immediately, so that the caller need not hold a lock while it is written.
    pub(crate) fn save<T: Serialize>(
        &self,
        folder: Folder,
        name: &str,
        document: &T,
    ) -> impl Future<Output = Result<()>> + use<'_, T> {
        let json = serde_json::to_vec(document).expect("all keys of maps are strings");
        let content = match json.len() {
            ..=DOCUMENT_BYTES_MAX => {
                quipu_compression::compress_file(&json).map_err(|error| error.to_string())
            }
            bytes => Err(format!(
                "it has {bytes} bytes, and the limit is {DOCUMENT_BYTES_MAX}; omit topics with \
                 --exclude"
            )),
        };

        let path = self.path(folder, name);
        let url = self.url(folder, name);
        async move {
            let content = content.map_err(|why| Error::Unwritable { url, why })?;
            self.objects.put(&path, content).await
        }
    }

    /// The files of a folder, by their names without folder and suffix. Reports foreign names.
    pub(crate) async fn list(&self, folder: Folder) -> Result<BTreeMap<String, Entry>> {
        let (name, _) = folder.name_and_suffix();
        let prefix = format!("{}/{name}/", self.cluster);
        let mut listing = self.objects.list(&prefix);
        let mut files = BTreeMap::new();

        while let Some(mut entry) = listing.try_next().await? {
            let path = std::mem::take(&mut entry.name);
            if let Some(name) = folder.name_in(&path) {
                files.insert(name.to_owned(), entry);
            } else {
                self.objects.report_ignored(&path, FOREIGN);
            }
        }
        Ok(files)
    }

    /// The progress files. Each has the time of its run's last save, so that they expire together.
    pub(crate) async fn progress_files(&self) -> Result<BTreeMap<String, Entry>> {
        let mut files = self.list(Folder::Unfinished).await?;
        let mut last_saves = BTreeMap::new();
        for (name, entry) in &files {
            let last_save = last_saves.entry(run_of(name).to_owned()).or_insert(entry.modified);
            *last_save = entry.modified.max(*last_save);
        }
        for (name, entry) in &mut files {
            entry.modified = last_saves[run_of(name)];
        }
        Ok(files)
    }

    pub(crate) async fn delete(&self, folder: Folder, name: &str) -> Result<()> {
        self.objects.delete(&self.path(folder, name)).await
    }

    pub(crate) fn report_ignored(&self, folder: Folder, name: &str, why: &str) {
        self.objects.report_ignored(&self.path(folder, name), why);
    }

    pub(crate) fn path(&self, folder: Folder, name: &str) -> String {
        let (folder, suffix) = folder.name_and_suffix();
        format!("{}/{folder}/{name}{suffix}", self.cluster)
    }

    pub(crate) fn url(&self, folder: Folder, name: &str) -> String {
        self.objects.url(&self.path(folder, name))
    }
}

fn decompress(file: &Bytes) -> Result<Bytes, String> {
    quipu_compression::decompress_file(file, DOCUMENT_BYTES_MAX).map_err(|error| error.to_string())
}

fn parse_erasure(file: &Bytes) -> Result<Erasure, String> {
    serde_json::from_slice(&decompress(file)?).map_err(|error| error.to_string())
}

/// Extends an erasure that started after a backup to the backup's topics with the same names.
///
/// An erasure names topics by id, and a restored topic gets a new id. Without this step, restoring
/// the backup a second time would bring back the keys that were erased in between.
fn with_earlier_topics(mut erasure: Erasure, manifest: &Manifest) -> Erasure {
    if erasure.started > manifest.taken_at {
        for name in Vec::from_iter(erasure.topics.values().map(|it| it.name.clone())) {
            let Some(saved) = manifest.topic(name.as_str()) else { continue };
            let ends = saved.partitions.iter().map(|partition| partition.end).collect();
            erasure.topics.entry(saved.id).or_insert(ErasedTopic { name, ends, archive: None });
        }
    }
    erasure
}

/// A time as RFC 3339, with milliseconds.
pub(crate) fn time_text(time: TimestampMs) -> String {
    Timestamp::from_millisecond(time.get())
        .map_or_else(|_| time.to_string(), |time| format!("{time:.3}"))
}

/// The file name of the backup taken at `time`. It has no colons, because some file systems do not
/// allow them.
pub(crate) fn backup_name(time: TimestampMs) -> String {
    time_text(time).replace(':', "-")
}

pub(crate) fn erasure_name(erasure: ErasureId) -> String {
    format!("{}-{}", erasure.id, erasure.started.get())
}

/// The run of the progress file `RUN` or `RUN.NUMBER`.
pub(crate) fn run_of(name: &str) -> &str {
    name.split_once('.').map_or(name, |(run, _)| run)
}

/// The inverse of [`backup_name`]. Returns `None` for any other name.
pub(crate) fn time_in(name: &str) -> Option<TimestampMs> {
    let (day, time_of_day) = name.split_once('T')?;
    let timestamp: Timestamp = format!("{day}T{}", time_of_day.replace('-', ":")).parse().ok()?;
    let time = TimestampMs::new(timestamp.as_millisecond());
    if backup_name(time) == name { Some(time) } else { None }
}
