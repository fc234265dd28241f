//! A location whose files are encrypted, authenticated, and written only once.
//!
//! The name of a stored file ends in the id of its key. Callers use names without that suffix and
//! the sizes of contents, and cannot list, read or delete the files of another key.
//!
//! Source: docs/adr/2027-01-02-encrypted-backups.md

mod cipher;
mod key;

use std::collections::BTreeSet;
use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, future};
use quipu_objects::{Entry, Objects};
use quipu_types::{TimestampMs, hex};

use crate::error::{Error, FOREIGN, KeyMismatch, Result};
pub(crate) use cipher::encrypted_bytes;
use key::ID_DIGITS;
pub use key::{InvalidKey, Key};

const ENCRYPTED: &str = ".enc";

/// A location, and the key of its files.
#[derive(Clone, Debug)]
pub struct Vault {
    objects: Objects,
    key: Option<Key>,
}

impl Vault {
    /// Without a key, files are neither encrypted nor authenticated.
    pub fn new(objects: Objects, key: Option<Key>) -> Self {
        Self { objects, key }
    }

    /// Writes a new file. It is encrypted without a copy if `content` has no clone.
    ///
    /// # Errors
    /// `Exists` if another file has the name.
    pub(crate) async fn put(&self, name: &str, content: Bytes) -> Result<()> {
        let stored_name = self.stored_name(name);
        let file = self.encrypt(name, content).await;
        if self.objects.create(&stored_name, file.clone()).await? {
            return Ok(());
        }

        // If a response was lost, the repeated request has found the file of the first one.
        match self.objects.get(&stored_name, file.len() as u64).await.map_err(Error::from) {
            Ok(existing) if existing == file => Ok(()),
            Err(error) if !error.is_too_large() && !error.is_not_found() => Err(error),
            Ok(_) | Err(_) => Err(Error::Exists { url: self.url(name) }),
        }
    }

    /// Like [`Self::put`], but returns `false` if the name exists, whoever has written the file.
    pub(crate) async fn put_if_absent(&self, name: &str, content: Bytes) -> Result<bool> {
        let file = self.encrypt(name, content).await;
        Ok(self.objects.create(&self.stored_name(name), file).await?)
    }

    async fn encrypt(&self, name: &str, content: Bytes) -> Bytes {
        let Some(key) = &self.key else { return content };
        let secret = key.for_encryption();
        let stored_name = self.stored_name(name);
        Bytes::from(compute(move || cipher::encrypt(&secret, &stored_name, content.into())).await)
    }

    /// Reads a file, unless its content is larger than `bytes_max`.
    ///
    /// # Errors
    /// `NotAuthentic` unless a holder of the key has written exactly this file under this name.
    pub(crate) async fn get(&self, name: &str, bytes_max: u64) -> Result<Bytes> {
        let Some(key) = &self.key else { return Ok(self.objects.get(name, bytes_max).await?) };
        let stored_name = self.stored_name(name);
        let file_bytes_max = encrypted_bytes(usize::try_from(bytes_max).unwrap_or(usize::MAX));
        let file = self.objects.get(&stored_name, file_bytes_max as u64).await?;

        let secret = key.for_encryption();
        let content = compute(move || cipher::decrypt(&secret, &stored_name, file.into())).await;
        content.map(Bytes::from).ok_or_else(|| Error::NotAuthentic { url: self.url(name) })
    }

    /// HMAC-SHA-256, so that a name cannot confirm a guessed content; SHA-256 if there is no key.
    pub(crate) async fn hash(&self, content: &Bytes) -> String {
        let key = self.key.clone();
        let content = content.clone();
        compute(move || match key {
            Some(key) => key.hash(&content),
            None => hex(digest(&SHA256, &content).as_ref()),
        })
        .await
    }

    /// The files of this key below the folder `prefix`, at any depth and in any order.
    pub(crate) fn list(&self, prefix: &str) -> BoxStream<'static, Result<Entry>> {
        let id = self.key_id();
        let listing = self.objects.list(prefix).map_err(Error::from);
        let objects = self.objects.clone();
        let select = move |stored: Entry| {
            let entry = own_entry(&stored, id.as_deref());
            if entry.is_none() {
                objects.report_ignored(&stored.name, FOREIGN);
            }
            future::ok::<_, Error>(entry)
        };
        listing.try_filter_map(select).boxed()
    }

    pub(crate) fn report_ignored(&self, name: &str, why: &str) {
        self.objects.report_ignored(&self.stored_name(name), why);
    }

    /// Fails if the manifests below `prefix` need another key, or none.
    pub(crate) async fn check_key(
        &self,
        prefix: &str,
        is_manifest: fn(&str) -> bool,
    ) -> Result<()> {
        let mut ids = BTreeSet::new();
        let mut listing = self.objects.list(prefix);
        while let Some(entry) = listing.try_next().await? {
            let (name, id) = split_key_id(&entry.name);
            if is_manifest(name) {
                ids.insert(id.map(str::to_owned));
            }
        }

        let given = self.key_id();
        if given.is_some() && ids.contains(&given) {
            return Ok(());
        }
        // `None` sorts first, so an added plain file does not make a location unencrypted.
        let Some(needed) = ids.pop_last() else { return Ok(()) };
        let why = match (given, needed) {
            (None, None) => return Ok(()),
            (None, Some(needed)) => KeyMismatch::NoKey { needed },
            (Some(given), Some(needed)) => KeyMismatch::OtherKey { given, needed },
            (Some(_), None) => KeyMismatch::Unencrypted,
        };
        Err(Error::WrongKey { url: self.folder_url(prefix), why })
    }

    pub(crate) async fn exists(&self, name: &str) -> Result<bool> {
        Ok(self.objects.head(&self.stored_name(name)).await?.is_some())
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        Ok(self.objects.delete(&self.stored_name(name)).await?)
    }

    pub(crate) async fn delete_partial(&self, prefix: &str, before: TimestampMs) -> Result<()> {
        Ok(self.objects.delete_partial(prefix, before).await?)
    }

    pub(crate) async fn folders(&self, prefix: &str) -> Result<Vec<String>> {
        Ok(self.objects.folders(prefix).await?)
    }

    /// Where a file is stored, for messages.
    pub(crate) fn url(&self, name: &str) -> String {
        self.objects.url(&self.stored_name(name))
    }

    pub(crate) fn folder_url(&self, folder: &str) -> String {
        self.objects.url(folder)
    }

    fn key_id(&self) -> Option<String> {
        self.key.as_ref().map(Key::id)
    }

    fn stored_name(&self, name: &str) -> String {
        match self.key_id() {
            Some(id) => format!("{name}.{id}{ENCRYPTED}"),
            None => name.to_owned(),
        }
    }
}

impl fmt::Display for Vault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.objects, f)
    }
}

/// A stored file as callers see it, or `None` if it belongs to another key.
fn own_entry(stored: &Entry, own_id: Option<&str>) -> Option<Entry> {
    let (name, id) = split_key_id(&stored.name);
    if id != own_id {
        return None;
    }
    let bytes = if id.is_some() { cipher::content_bytes(stored.bytes) } else { stored.bytes };
    Some(Entry { name: name.to_owned(), bytes, modified: stored.modified })
}

fn split_key_id(stored_name: &str) -> (&str, Option<&str>) {
    match stored_name.strip_suffix(ENCRYPTED).and_then(|it| it.rsplit_once('.')) {
        Some((name, id)) if id.len() == ID_DIGITS => (name, Some(id)),
        Some(_) | None => (stored_name, None),
    }
}

/// Runs `work` on another thread, so that transfers continue meanwhile.
async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let result = tokio::task::spawn_blocking(work).await;
    result.expect("the work does not panic, and the runtime outlives its callers")
}
