//! What a reader or a writer of the location can do without the key.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bytes::Bytes;
use futures::TryStreamExt;
use quipu_objects::Objects;
use quipu_types::TimestampMs;

use super::model::{Connection, PLAIN};
use super::{Bench, Silent};
use crate::create::Run;
use crate::create::progress::Progress;
use crate::reader::read_object;
use crate::repository::Folder;
use crate::{Error, Key, Repository, Result, Vault};

#[derive(Clone, Copy, Debug)]
enum Attack {
    Flip,
    Cut,
    Extend,
    Delete,
    /// An authentic file with another name takes its place, as in a swap or a replay.
    Swap,
    /// The same content, without encryption.
    Plain,
    /// As `Plain`, under the name that it would have in an unencrypted backup.
    Downgrade,
    /// The same content, encrypted with another key.
    OtherKey,
}

/// Three backups, with an erasure before the second and before the third.
async fn history() -> Bench {
    let bench = Bench::new().await;
    bench.append(PLAIN, 0..10);
    bench.create().await;
    for key in [1, 2] {
        bench.cluster.borrow_mut().erase(key);
        bench.create().await;
    }
    bench
}

async fn storage(repository: &Repository) -> Objects {
    Objects::open(&repository.objects.to_string()).await.unwrap()
}

async fn stored_files(repository: &Repository) -> BTreeMap<String, Bytes> {
    let storage = storage(repository).await;
    let mut listing = storage.list("");
    let mut files = BTreeMap::new();
    while let Some(entry) = listing.try_next().await.unwrap() {
        let content = storage.get(&entry.name, entry.bytes).await.unwrap();
        files.insert(entry.name, content);
    }
    files
}

/// Applies an attack to the last file of a folder. Returns the file's path and its intact bytes.
async fn attack_last(repository: &Repository, folder: Folder, attack: Attack) -> (String, Vec<u8>) {
    let names = Vec::from_iter(repository.list(folder).await.unwrap().into_keys());
    let [first, .., last] = names.as_slice() else { panic!("{folder:?} has only {names:?}") };
    let name = repository.path(folder, last);
    let content = repository.objects.get(&name, 1 << 20).await.unwrap();
    let file = repository.url(folder, last);
    let intact = fs::read(&file).unwrap();

    let result = match attack {
        Attack::Flip => {
            let mut changed = intact.clone();
            changed[intact.len() / 2] ^= 1;
            fs::write(&file, changed)
        }
        Attack::Cut => fs::write(&file, &intact[..intact.len() - 1]),
        Attack::Extend => fs::write(&file, intact.repeat(2)),
        Attack::Delete => fs::remove_file(&file),
        Attack::Swap => fs::copy(repository.url(folder, first), &file).map(drop),
        Attack::Plain => fs::write(&file, content),
        Attack::Downgrade => {
            storage(repository).await.put(&name, content).await.unwrap();
            fs::remove_file(&file)
        }
        Attack::OtherKey => {
            let other = Vault::new(storage(repository).await, Some(Key::generate()));
            other.put(&name, content).await.unwrap();
            fs::rename(other.url(&name), &file)
        }
    };
    result.unwrap();
    (file, intact)
}

/// Writes a sparse file of zeros.
fn forge(file: &str, bytes: u64) {
    fs::create_dir_all(Path::new(file).parent().unwrap()).unwrap();
    fs::File::create(file).unwrap().set_len(bytes).unwrap();
}

/// Reads all that a restore of any backup reads, and the progress files of a run.
async fn read_all(repository: &Repository, progress_files: &[String]) -> Result<()> {
    repository.choose(None).await?;
    for backup in repository.backups().await? {
        let manifest = repository.manifest(backup).await?;
        repository.later_erasures(&manifest).await?;
        for (_, id, object) in manifest.objects() {
            read_object(repository, id, object).await?;
        }
    }
    for name in progress_files {
        repository.load(Folder::Unfinished, name).await?;
    }
    Ok(())
}

#[tokio::test]
async fn every_attack_on_every_kind_of_file_is_detected_and_names_the_file() {
    use Attack::{Cut, Delete, Downgrade, Extend, Flip, OtherKey, Plain, Swap};

    let bench = history().await;
    let repository = &bench.repository;
    let run = Run::new(repository, &[], &Silent);
    run.inherit().await.unwrap();
    run.save_progress().await.unwrap();
    let progress_files = Vec::from_iter(repository.progress_files().await.unwrap().into_keys());

    for folder in [Folder::Backups, Folder::Data, Folder::Erasures, Folder::Unfinished] {
        for attack in [Flip, Cut, Extend, Delete, Swap, Plain, Downgrade, OtherKey] {
            let (file, intact) = attack_last(repository, folder, attack).await;
            let result = read_all(repository, &progress_files).await;
            let is_named = result.as_ref().is_err_and(|error| error.to_string().contains(&file));
            assert!(is_named, "{attack:?} in {folder:?}: {result:?}");
            fs::write(file, intact).unwrap();
        }
    }
    read_all(repository, &progress_files).await.unwrap();
}

#[tokio::test]
async fn after_the_loss_of_the_newest_manifest_an_earlier_backup_can_be_chosen() {
    let bench = history().await;
    let backups = bench.repository.backups().await.unwrap();
    attack_last(&bench.repository, Folder::Backups, Attack::Delete).await;
    assert!(matches!(bench.prune(100).await.err(), Some(Error::MissingManifest { .. })));

    let repository = Repository::open(bench.repository.objects.clone(), None).await.unwrap();
    assert_eq!(repository.choose(Some(backups[1])).await.unwrap(), backups[1]);
    let next = bench.create().await.taken_at;
    assert_eq!(repository.choose(None).await.unwrap(), next);
}

#[tokio::test]
async fn forged_marks_have_no_effect() {
    let bench = history().await;
    let repository = &bench.repository;
    let mut marks = vec![repository.url(Folder::Latest, "2999-01-01T00-00-00.000Z")];
    for name in repository.list(Folder::Data).await.unwrap().keys() {
        marks.push(repository.url(Folder::Damaged, name));
    }

    for bytes in [0, 1_000] {
        for mark in &marks {
            forge(mark, bytes);
        }
        bench.check().await;
        bench.prune(0).await.unwrap();
    }

    // Only a real mark reveals damage that keeps the size.
    let newest = bench.newest().await;
    let (_, id, object) = newest.objects().next().unwrap();
    let file = repository.url(Folder::Data, &object.name(id));
    forge(&file, fs::metadata(&file).unwrap().len());
    repository.verify_contents(&newest, &Silent).await.unwrap();
    assert_eq!(repository.verify(&newest).await.unwrap().len(), 1);
}

#[tokio::test]
async fn forged_manifests_neither_stop_nor_date_the_next_backup() {
    let bench = history().await;
    for bytes in [0, 2 << 30] {
        forge(&bench.repository.url(Folder::Backups, "9999-12-30T22-00-00.000Z"), bytes);
        forge(&bench.repository.url(Folder::Unfinished, "0123456789abcdef"), bytes);

        let created = bench.create().await;

        assert_eq!(created.taken_at.get(), bench.cluster.borrow().now, "{bytes} bytes");
    }
}

#[tokio::test]
async fn a_wrong_key_is_not_damage_and_changes_nothing() {
    let key = || Some(Key::generate());
    for (right, wrong, advice) in [
        (key(), key(), "give the right file"),
        (key(), None, "instead of --unencrypted"),
        (None, key(), "are not encrypted"),
    ] {
        let mut bench = Bench::new().await;
        let storage = storage(&bench.repository).await;
        bench.repository.objects = Vault::new(storage.clone(), right);
        bench.append(PLAIN, 0..3);
        bench.create().await;
        bench.check().await;
        let before = stored_files(&bench.repository).await;

        bench.repository.objects = Vault::new(storage, wrong);
        let errors = [
            bench.run(Connection::new(&bench.cluster, 10_000)).await.err(),
            bench.prune(100).await.err(),
            bench.repository.choose(None).await.err(),
            bench.repository.listed(&Silent).await.err(),
        ];
        for error in errors.map(Option::unwrap) {
            assert!(matches!(error, Error::WrongKey { .. }), "{error}");
            assert!(error.to_string().contains(advice), "{error}");
        }
        assert_eq!(stored_files(&bench.repository).await, before);
    }
}

#[tokio::test]
async fn no_file_shows_its_content_and_no_name_shows_a_plain_hash() {
    let bench = history().await;
    let plain = Vault::new(storage(&bench.repository).await, None);
    for (stored_name, file) in stored_files(&bench.repository).await {
        let name = stored_name.rsplitn(3, '.').last().unwrap();
        let content = bench.repository.objects.get(name, 1 << 20).await.unwrap();
        for part in content.windows(8).step_by(8) {
            assert!(file.windows(8).all(|it| it != part), "{name}");
        }
        assert!(!name.contains(&plain.hash(&content).await), "{name}");
    }
}

#[tokio::test]
async fn a_long_run_keeps_its_first_and_last_progress_file_and_is_as_old_as_the_last() {
    let bench = Bench::new().await;
    let repository = &bench.repository;
    let run = Run::new(repository, &[], &Silent);
    for _ in 0..4 {
        run.save_progress().await.unwrap();
    }
    let id = &run.copier.run;
    let first = fs::File::open(repository.url(Folder::Unfinished, id)).unwrap();
    first.set_modified(std::time::UNIX_EPOCH).unwrap();

    let files = repository.progress_files().await.unwrap();
    assert!(files[id].modified > TimestampMs::new(0));
    assert_eq!(Vec::from_iter(files.into_keys()), [id.clone(), format!("{id}.000003")]);
    Progress::delete(&run.copier).await.unwrap();
    assert!(stored_files(repository).await.is_empty());
}

#[tokio::test]
async fn a_manifest_does_not_overwrite_another_of_the_same_time() {
    let bench = Bench::new().await;
    let run = Run::new(&bench.repository, &[], &Silent);
    let first = run.save_manifest().await.unwrap();
    let second = run.save_manifest().await.unwrap();
    assert_eq!(bench.repository.backups().await.unwrap(), [first, second]);
}
