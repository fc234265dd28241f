//! The files of one cluster in a location.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use jiff::Timestamp;
use quipu_objects::{Entry, Objects};
use quipu_types::erasure::{ErasedTopic, Erasure};
use quipu_types::{ClusterId, TimestampMs};
use serde::Serialize;

use crate::error::{Error, Result};
use crate::manifest::{ErasureId, InvalidManifest, Manifest};

/// The size of a manifest without compression. This is enough for four million objects.
const DOCUMENT_BYTES_MAX: usize = 1 << 30;
/// How many folders of a location without backups are searched for them, with one request each.
const SEARCHED_FOLDERS_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Folder {
    Backups,
    Unfinished,
    Erasures,
    Data,
    /// An empty file for each data object in which `verify` found damage.
    Damaged,
}

impl Folder {
    const fn name_and_suffix(self) -> (&'static str, &'static str) {
        match self {
            Self::Backups => ("backups", ".json.zst"),
            Self::Unfinished => ("unfinished", ".json.zst"),
            Self::Erasures => ("erasures", ".json.zst"),
            Self::Data => ("data", ""),
            Self::Damaged => ("damaged", ".mark"),
        }
    }
}

/// The backups of one cluster. A backup is identified by its time.
#[derive(Clone, Debug)]
pub struct Repository {
    pub(crate) objects: Objects,
    pub(crate) cluster: ClusterId,
}

impl Repository {
    /// Every cluster that has a complete backup in a location.
    pub async fn all(objects: &Objects) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for folder in objects.folders("").await? {
            let Ok(cluster) = folder.parse() else { continue };
            let repository = Self { objects: objects.clone(), cluster };
            if !repository.backups().await?.is_empty() {
                all.push(repository);
            }
        }
        Ok(all)
    }

    /// Opens the backups of `cluster`, or of the only cluster in a location.
    pub async fn open(objects: Objects, cluster: Option<ClusterId>) -> Result<Self> {
        let mut all = Self::all(&objects).await?;
        let mut known = Vec::new();
        for it in &all {
            let newest = it.choose(None).await?;
            known.push(format!("{} (last backup {})", it.cluster, time_text(newest)));
        }

        let location = objects.to_string();
        let known = known.join(", ");
        match (cluster, all.len()) {
            (_, 0) => Err(Self::no_backup(&objects).await),
            (None, 1) => Ok(all.remove(0)),
            (None, _) => Err(Error::SeveralClusters { location, known }),
            (Some(id), _) => all
                .into_iter()
                .find(|it| it.cluster == id)
                .ok_or_else(|| Error::UnknownCluster { location, cluster: id.to_string(), known }),
        }
    }

    /// The error for a location without backups. It names a folder of the location that has some.
    pub async fn no_backup(objects: &Objects) -> Error {
        let location = objects.to_string();
        let folders = async |prefix: String| objects.folders(&prefix).await.unwrap_or_default();
        for folder in folders(String::new()).await.into_iter().take(SEARCHED_FOLDERS_MAX) {
            let mut inner = folders(folder.clone()).await.into_iter();
            if let Some(cluster) = inner.find(|it| it.parse::<ClusterId>().is_ok())
                && folders(format!("{folder}/{cluster}")).await.iter().any(|it| it == "backups")
            {
                return Error::BackupInFolder { location, folder: objects.url(&folder) };
            }
        }
        Error::NoBackup { location }
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The complete backups, oldest first.
    pub async fn backups(&self) -> Result<Vec<TimestampMs>> {
        Ok(self.list(Folder::Backups).await?.keys().filter_map(|name| time_in(name)).collect())
    }

    /// The newest backup at or before `at`, or the newest of all.
    pub async fn choose(&self, at: Option<TimestampMs>) -> Result<TimestampMs> {
        let backups = self.backups().await?;
        let chosen = backups.iter().rfind(|time| at.is_none_or(|at| **time <= at));
        chosen.copied().ok_or_else(|| match at.zip(backups.first()) {
            Some((at, oldest)) => Error::TooEarly { at: time_text(at), oldest: time_text(*oldest) },
            None => Error::NoBackup { location: self.objects.to_string() },
        })
    }

    /// Reads a manifest, and checks that its objects cover every partition.
    pub async fn manifest(&self, backup: TimestampMs) -> Result<Manifest> {
        self.load(Folder::Backups, &backup_name(backup)).await
    }

    /// The saved erasures whose records may still be in the objects of a backup.
    pub async fn later_erasures(&self, manifest: &Manifest) -> Result<Arc<[Erasure]>> {
        let mut saved = self.list(Folder::Erasures).await?;
        for id in &manifest.erased {
            saved.remove(&erasure_name(*id));
        }

        let mut erasures = Vec::new();
        for name in saved.keys() {
            let json = self.document(Folder::Erasures, name).await?;
            let parsed =
                json.and_then(|json| serde_json::from_slice(&json).map_err(|it| it.to_string()));
            let url = self.url(Folder::Erasures, name);
            let erasure = parsed.map_err(|why| Error::DamagedErasure { url, why })?;
            erasures.push(with_earlier_topics(erasure, manifest));
        }
        Ok(erasures.into())
    }

    /// Reads a manifest or a progress file.
    pub(crate) async fn load(&self, folder: Folder, name: &str) -> Result<Manifest> {
        let json = self.document(folder, name).await?.map_err(InvalidManifest::Malformed);
        let checked = json.and_then(|json| Manifest::from_json(&json)).and_then(|manifest| {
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
        });

        let url = self.url(folder, name);
        checked.map_err(|error| match error {
            InvalidManifest::Version(_) => Error::Unsupported { url, why: error.to_string() },
            InvalidManifest::Malformed(why) => Error::DamagedManifest { url, why },
        })
    }

    /// The JSON text of a file, or the reason why it cannot be decompressed.
    async fn document(&self, folder: Folder, name: &str) -> Result<Result<Bytes, String>> {
        let stored = self.objects.get(&self.path(folder, name), DOCUMENT_BYTES_MAX as u64).await?;
        let json = quipu_compression::decompress_file(&stored, DOCUMENT_BYTES_MAX);
        Ok(json.map_err(|error| error.to_string()))
    }

    /// Encodes a document immediately, so that the caller need not hold a lock while it is written.
    pub(crate) fn save<T: Serialize>(
        &self,
        folder: Folder,
        name: &str,
        document: &T,
    ) -> impl Future<Output = Result<()>> + use<'_, T> {
        let json = serde_json::to_vec(document).expect("all keys of maps are strings");
        let stored = match json.len() {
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
            let stored = stored.map_err(|why| Error::Unwritable { url, why })?;
            Ok(self.objects.put(&path, stored).await?)
        }
    }

    /// The files of a folder, by their names without folder and suffix.
    pub(crate) async fn list(&self, folder: Folder) -> Result<BTreeMap<String, Entry>> {
        let (name, suffix) = folder.name_and_suffix();
        let prefix = format!("{}/{name}/", self.cluster);
        let mut listing = self.objects.list(&prefix);
        let mut files = BTreeMap::new();

        while let Some(mut entry) = listing.try_next().await? {
            let path = std::mem::take(&mut entry.name);
            let name = path.strip_prefix(&prefix).and_then(|name| name.strip_suffix(suffix));
            if let Some(name) = name {
                files.insert(name.to_owned(), entry);
            }
        }
        Ok(files)
    }

    pub(crate) async fn delete(&self, folder: Folder, name: &str) -> Result<()> {
        Ok(self.objects.delete(&self.path(folder, name)).await?)
    }

    pub(crate) fn path(&self, folder: Folder, name: &str) -> String {
        let (folder, suffix) = folder.name_and_suffix();
        format!("{}/{folder}/{name}{suffix}", self.cluster)
    }

    pub(crate) fn url(&self, folder: Folder, name: &str) -> String {
        self.objects.url(&self.path(folder, name))
    }
}

/// A topic that was restored after a backup has another id. An erasure in it also covers the topic
/// of that name in the backup, or a second restore would bring the keys back.
fn with_earlier_topics(mut erasure: Erasure, manifest: &Manifest) -> Erasure {
    if erasure.started > manifest.taken_at {
        for name in Vec::from_iter(erasure.topics.values().map(|it| it.name.clone())) {
            let Some(saved) = manifest.topic(name.as_str()) else { continue };
            let ends = saved.partitions.iter().map(|partition| partition.end).collect();
            erasure.topics.entry(saved.id).or_insert(ErasedTopic { name, ends });
        }
    }
    erasure
}

/// A time as RFC 3339, with milliseconds.
pub(crate) fn time_text(time: TimestampMs) -> String {
    Timestamp::from_millisecond(time.get())
        .map_or_else(|_| time.to_string(), |time| format!("{time:.3}"))
}

/// Some file systems do not allow colons.
pub(crate) fn backup_name(time: TimestampMs) -> String {
    time_text(time).replace(':', "-")
}

pub(crate) fn erasure_name(erasure: ErasureId) -> String {
    format!("{}-{}", erasure.id, erasure.started.get())
}

fn time_in(name: &str) -> Option<TimestampMs> {
    let (day, time) = name.split_once('T')?;
    let time: Timestamp = format!("{day}T{}", time.replace('-', ":")).parse().ok()?;
    Some(TimestampMs::new(time.as_millisecond())).filter(|time| backup_name(*time) == name)
}
