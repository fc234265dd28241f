//! Makes clones that share a target directory compile only the files that differ between them.
//!
//! Cargo uses modification times to detect changes. A fresh clone therefore looks completely
//! changed, and an older checkout looks unchanged even if another clone has been built since.
//! Before and after each build, the content hash and modification time of every file are recorded.
//! Before the next build, a file with the same contents gets the recorded time, and a file with
//! different contents gets the current time.
//!
//! Tests start the binaries in the target directory, so only one checkout may use it at a time.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};

use crate::inputs;
use crate::run::{self, in_target_dir};

/// The record of the last build: the path of its checkout, then one line for each file.
const NOTES: &str = "last-build.txt";

/// The lock file of the target directory. It contains the path of the checkout that may build.
const OWNER: &str = "checkout.lock";

/// The lock on [`OWNER`], held from the first build until this process exits. The mutex keeps
/// checks that run concurrently from writing the record at the same time.
static CLAIM: Mutex<Option<File>> = Mutex::new(None);

/// A file's content hash, as computed by git, and its modification time.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Noted {
    hash: String,
    changed: SystemTime,
}

/// Waits until no other checkout uses the target directory. Then adjusts the modification times in
/// this checkout so that cargo detects changes correctly.
///
/// # Errors
///
/// When git or the file system fails.
pub(crate) fn before_build() -> Result<()> {
    let mut claim = CLAIM.lock().unwrap_or_else(PoisonError::into_inner);
    if claim.is_none() {
        *claim = Some(claim_target_dir()?);
    }
    adjust_times()?;
    // The build may be interrupted, and the next one needs to know which checkout ran it.
    record()
}

/// Records the files that were just built.
///
/// # Errors
///
/// As [`before_build`].
pub(crate) fn after_build() -> Result<()> {
    let _claim = CLAIM.lock();
    record()
}

/// Takes a lock that all tasks of this checkout share, and that excludes other checkouts.
fn claim_target_dir() -> Result<File> {
    let path = in_target_dir(OWNER);
    let lock = run::lock_file(&path)?;
    loop {
        lock.lock_shared()?;
        let owner = fs::read_to_string(&path)?;
        if owner == checkout() {
            return Ok(lock);
        }
        lock.unlock()?;
        if lock.try_lock().is_err() {
            run::say(&format!("waiting for a task in {owner}, which uses the target directory"));
            lock.lock()?;
        }
        fs::write(&path, checkout())?;
        lock.unlock()?;
    }
}

#[expect(clippy::disallowed_methods, reason = "cargo compares with the clock of the machine")]
fn adjust_times() -> Result<()> {
    let notes = in_target_dir(NOTES);
    let text = fs::read_to_string(&notes).unwrap_or_default();
    let written = fs::metadata(&notes).and_then(|it| it.modified()).unwrap_or(UNIX_EPOCH);
    // A build was interrupted or ran without this program, so its inputs are unknown.
    let is_outdated = newest_build()? > written;
    if is_outdated && text.lines().next() == Some(&checkout()) {
        // Assume that this checkout ran that build too. Then cargo's own detection is correct.
        return Ok(());
    }
    let noted = parse(&text);
    for (path, now) in files()? {
        let wanted = match noted.get(&path) {
            _ if is_outdated => SystemTime::now(),
            Some(then) if then.hash == now.hash => then.changed,
            _ if now.changed <= written => SystemTime::now(),
            _ => continue,
        };
        if wanted != now.changed {
            File::options().write(true).open(run::root().join(&path))?.set_modified(wanted)?;
        }
    }
    Ok(())
}

fn record() -> Result<()> {
    let mut text = checkout() + "\n";
    for (path, Noted { hash, changed }) in files()? {
        let since = changed.duration_since(UNIX_EPOCH).unwrap_or_default();
        writeln!(text, "{hash} {} {path}", since.as_nanos())?;
    }
    // Another task of this checkout may be reading the record.
    let unfinished = in_target_dir(&format!("{NOTES}.{}", std::process::id()));
    let written = fs::write(&unfinished, text);
    written.and_then(|()| fs::rename(unfinished, in_target_dir(NOTES))).context("record the build")
}

fn checkout() -> String {
    run::root().display().to_string()
}

fn parse(text: &str) -> BTreeMap<String, Noted> {
    let line = |line: &str| {
        let mut words = line.splitn(3, ' ');
        let (hash, nanos, path) = (words.next()?, words.next()?, words.next()?);
        let changed = UNIX_EPOCH + Duration::from_nanos(nanos.parse().ok()?);
        Some((path.to_owned(), Noted { hash: hash.to_owned(), changed }))
    };
    text.lines().filter_map(line).collect()
}

/// Whether a package belongs to the product. `cargo xtask` compiles this program and its
/// dependencies before it can record anything, so those must not count.
fn is_product(package: &str) -> bool {
    package.starts_with("quipu") && package != "quipu-failpoint-names"
}

/// The last time at which cargo compiled any part of the product. It keeps each compiled unit in
/// `PROFILE/build/PACKAGE/HASH`.
fn newest_build() -> Result<SystemTime> {
    let mut newest = UNIX_EPOCH;
    for profile in ["debug", "release"] {
        let Ok(packages) = fs::read_dir(in_target_dir(profile).join("build")) else { continue };
        for package in packages {
            let package = package?;
            if !is_product(&package.file_name().to_string_lossy()) {
                continue;
            }
            for unit in fs::read_dir(package.path())? {
                let stamp = unit?.path().join("fingerprint/invoked.timestamp");
                if let Ok(time) = fs::metadata(stamp).and_then(|it| it.modified()) {
                    newest = newest.max(time);
                }
            }
        }
    }
    Ok(newest)
}

/// All files of the checkout that git does not ignore.
fn files() -> Result<BTreeMap<String, Noted>> {
    let note = |(path, hash): (String, String)| {
        let changed = fs::metadata(run::root().join(&path))?.modified()?;
        Ok((path, Noted { hash, changed }))
    };
    inputs::file_hashes()?.into_iter().map(note).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_read_back_with_blanks_in_names() {
        let noted = parse("abc 1500000000 docs/a page.md\nbad\n");
        let page =
            Noted { hash: "abc".to_owned(), changed: UNIX_EPOCH + Duration::from_millis(1500) };
        assert_eq!(noted, BTreeMap::from([("docs/a page.md".to_owned(), page)]));
    }

    #[test]
    fn this_program_is_no_part_of_the_product() {
        let of_product = ["quipu", "quipu-broker", "quipu-failpoint-names", "xtask", "anyhow"];
        assert_eq!(of_product.map(is_product), [true, true, false, false, false]);
    }

    #[test]
    fn every_file_of_the_checkout_has_a_hash() {
        let files = files().expect("the tests run in a git checkout");
        assert!(files.contains_key("xtask/src/clones.rs"));
        assert!(files.values().all(|noted| noted.hash.len() >= 40));
    }
}
