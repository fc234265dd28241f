//! Files that another program has put into the location.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_objects::Objects;

use super::model::{COMPACTED, Connection, PLAIN};
use super::{Bench, Silent};
use crate::repository::Folder;
use crate::{Error, Key, Repository, Vault};

const FUTURE: &str = "2999-01-01T00-00-00.000Z";

/// Adds every kind of junk to a directory, and returns the paths.
fn litter(directory: &Path, topic_folder: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    fs::create_dir_all(directory.join("nested")).unwrap();
    for name in [".DS_Store", "a\nb\u{1b}", "nested/a", "a.json.zst.0123456789abcdef.enc"] {
        fs::write(directory.join(name), "junk").unwrap();
        paths.push(directory.join(name));
    }
    for (name, target) in [
        ("loop", Path::new("loop")),
        ("parent", Path::new("..")),
        ("dangling", Path::new("nothing")),
        ("alias", topic_folder),
    ] {
        symlink(target, directory.join(name)).unwrap();
        paths.push(directory.join(name));
    }
    paths
}

async fn run_all_commands(bench: &Bench) {
    bench.append(PLAIN, [1]);
    let newest = bench.create().await.taken_at;
    let pruned = bench.prune(0).await.unwrap().run(&Silent).await.unwrap();
    assert_eq!((pruned.backups.len(), pruned.backups_kept), (1, 1));

    let repository = Repository::open(bench.repository.objects.clone(), None).await.unwrap();
    assert_eq!(repository.choose(None).await.unwrap(), newest);
    assert_eq!(repository.listed(&Silent).await.unwrap().len(), 1);
    assert_eq!(repository.verify_contents(&bench.newest().await, &Silent).await.unwrap(), []);
    bench.check().await;
}

#[tokio::test]
async fn junk_of_any_kind_in_any_folder_is_named_once_and_stops_no_command() {
    for key in [Some(Key::generate()), None] {
        let mut bench = Bench::new().await;
        let root = bench.repository.objects.to_string();
        let output = Arc::new(Mutex::new(String::new()));
        let writer = Arc::clone(&output);
        let objects = Objects::open(&root).await.unwrap();
        bench.repository.objects =
            Vault::new(objects.on_ignored(move |text| writer.lock().push_str(text)), key);
        bench.append(PLAIN, 0..3);
        bench.create().await;
        assert_eq!(*output.lock(), "");

        let repository = &bench.repository;
        let topic = bench.newest().await.topics[PLAIN].id;
        let topic_folder = PathBuf::from(format!("{root}/{}/data/{topic}", repository.cluster));
        litter(Path::new(&root), &topic_folder);

        for (folder, names) in [
            (Folder::Backups, vec!["junk", FUTURE]),
            (Folder::Data, vec!["junk"]),
            (Folder::Erasures, vec!["junk", "1-0 (copy)"]),
            (Folder::Damaged, vec!["junk", "nested/0-1-2-3.log"]),
            (Folder::Latest, vec!["junk", FUTURE]),
            (Folder::Unfinished, vec!["junk", "0123456789abcdef"]),
        ] {
            let forged = Vec::from_iter(
                names.into_iter().map(|it| PathBuf::from(repository.url(folder, it))),
            );
            let others = litter(forged[0].parent().unwrap(), &topic_folder);
            for path in &forged {
                fs::write(path, "junk").unwrap();
            }

            Box::pin(run_all_commands(&bench)).await;

            let text = output.lock().clone();
            for path in forged.iter().chain(&others) {
                let warning = format!("ignoring {}: ", path.to_str().unwrap().escape_debug());
                assert_eq!(text.matches(&warning).count(), 1, "{path:?} in {text}");
            }
        }
    }
}

#[tokio::test]
async fn a_repeated_upload_does_not_take_a_foreign_file_for_its_own() {
    let bench = Bench::new().await;
    bench.append(COMPACTED, 0..120);
    let connection = Connection::new(&bench.cluster, 50);
    let forge = async {
        connection.blocked.notified().await;
        for name in bench.repository.list(Folder::Data).await.unwrap().keys() {
            fs::write(bench.repository.url(Folder::Data, name), "junk").unwrap();
        }
        connection.is_point_lost.set(true);
        connection.reads.add_permits(100);
    };

    let (outcome, ()) = tokio::join!(bench.run(Rc::clone(&connection)), forge);

    assert!(matches!(outcome, Err(Error::DamagedObject { .. })), "{outcome:?}");
    assert_eq!(bench.repository.backups().await.unwrap(), []);
}
