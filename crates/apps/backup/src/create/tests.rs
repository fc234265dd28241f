//! Create, verify and prune on a real directory, with a model in place of the cluster.

mod foreign;
mod keys;
mod model;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use quipu_objects::Objects;
use quipu_runtime::{Clock, Rng, first_seed, seeds};
use quipu_types::{ClusterId, Offset, TimestampMs};
use tokio::time::Instant;

use super::{Created, Run};
use crate::repository::{Folder, backup_name};
use crate::vault::{Key, Vault};
use crate::{Error, Keep, Manifest, Observer, PartitionReader, Prune, Repository, Result};
use model::{COMPACTED, Cluster, Connection, PLAIN, TOMBSTONE_MS};

const DAY_MS: i64 = 86_400_000;

struct Silent;

impl Observer for Silent {
    fn progress(&self, _: u64, _: u64) {}
    fn warn(&self, _: &str) {}
}

struct Bench {
    _dir: tempfile::TempDir,
    repository: Repository,
    cluster: Rc<RefCell<Cluster>>,
}

impl Bench {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let objects = Objects::open(dir.path().to_str().unwrap()).await.unwrap();
        let objects = Vault::new(objects, Some(Key::generate()));
        let repository = Repository { objects, cluster: ClusterId::default() };
        Self { _dir: dir, repository, cluster: Rc::default() }
    }

    fn append(&self, topic: usize, keys: impl IntoIterator<Item = u64>) {
        keys.into_iter().for_each(|key| self.cluster.borrow_mut().append(topic, key, true));
    }

    async fn run(&self, connection: Rc<Connection>) -> Result<Created> {
        Run::new(&self.repository, &[], &Silent).run(&connection, pending()).await
    }

    async fn create(&self) -> Created {
        self.run(Connection::new(&self.cluster, 10_000)).await.unwrap()
    }

    /// Plans to keep only the newest backup, `days` from now.
    async fn prune(&self, days: i64) -> Result<Prune<'_>> {
        let now = TimestampMs::new(Clock::system().wall_ms() + 1_000 + days * DAY_MS);
        Prune::plan(&self.repository, Keep::default(), now).await
    }

    async fn newest(&self) -> Manifest {
        self.repository.manifest(self.repository.choose(None).await.unwrap()).await.unwrap()
    }

    /// Checks that every listed backup has the contents of its backup point.
    async fn check(&self) {
        for time in self.repository.backups().await.unwrap() {
            let manifest = self.repository.manifest(time).await.unwrap();
            assert_eq!(self.repository.verify(&manifest).await.unwrap(), []);
            let erasures = self.repository.later_erasures(&manifest).await.unwrap();
            for (topic, (_, id, saved)) in manifest.partitions().enumerate() {
                assert!(saved.objects.iter().all(|it| it.start >= saved.log_start), "{saved:?}");
                let mut reader =
                    PartitionReader::new(&self.repository, id, saved, &erasures, Offset::ZERO);
                let mut batches = Vec::new();
                while let Some(batch) = reader.next().await.unwrap() {
                    batches.push(batch);
                }
                let expected = self.cluster.borrow().expected(time, topic);
                assert_eq!(model::contents(topic, &batches), expected, "topic {topic} at {time}");
            }
        }
    }
}

async fn run_seed(seed: u64) {
    let (bench, mut rng) = (Bench::new().await, Rng::seeded(seed));
    let (mut paused, mut planned) = (Vec::new(), Vec::new());
    for _ in 0..25 {
        (0..rng.below(8)).for_each(|_| bench.cluster.borrow_mut().change(&mut rng));
        match rng.below(10) {
            0..3 => drop(bench.create().await),
            3..5 => {
                let connection = Connection::new(&bench.cluster, rng.below(10));
                let mut run = bench.run(Rc::clone(&connection)).boxed_local();
                tokio::select! {
                    created = &mut run => drop(created.unwrap()),
                    () = connection.blocked.notified() => paused.push((connection, run)),
                }
            }
            5..7 if !paused.is_empty() => {
                let (connection, run) = paused.remove(0);
                match rng.below(4) {
                    0 => drop(run),
                    1 => {
                        connection.reads.close();
                        assert!(matches!(run.await, Ok(_) | Err(Error::Interrupted)));
                    }
                    _ => {
                        connection.is_point_lost.set(rng.below(2) == 0);
                        connection.reads.add_permits(10_000);
                        run.await.unwrap();
                    }
                }
            }
            7 => planned.push(bench.prune(0).await.unwrap()),
            _ => {
                let fresh = bench.prune(0).await.unwrap();
                let prune = planned.pop().unwrap_or(fresh).run(&Silent);
                if rng.below(2) == 0 {
                    prune.await.unwrap();
                } else {
                    tokio::join!(prune, bench.create()).0.unwrap();
                }
            }
        }
        bench.check().await;
    }
    drop(paused);
    bench.create().await;
    bench.prune(8).await.unwrap().run(&Silent).await.unwrap();
    bench.check().await;
    let stored = bench.repository.list(Folder::Data).await.unwrap().into_keys();
    assert_eq!(stored.collect::<BTreeSet<_>>(), super::object_names(&bench.newest().await));
    for folder in [Folder::Unfinished, Folder::Erasures] {
        assert!(bench.repository.list(folder).await.unwrap().is_empty(), "{folder:?}");
    }
}

#[tokio::test]
async fn every_listed_backup_is_right_after_any_order_of_create_interruption_and_prune() {
    for seed in seeds(0..8) {
        run_seed(seed).await;
    }
}

#[tokio::test]
#[ignore = "long: more seeds of the same model"]
async fn every_listed_backup_is_right_for_many_seeds() {
    for seed in seeds(8..80) {
        run_seed(seed).await;
    }
}

#[tokio::test]
async fn an_interrupted_run_is_continued_even_after_a_prune() {
    let bench = Bench::new().await;
    bench.append(PLAIN, 0..60);
    let connection = Connection::new(&bench.cluster, 20);
    let run = Run::new(&bench.repository, &[], &Silent);
    let outcome = run.run(&connection, connection.blocked.notified()).await;
    assert!(matches!(outcome, Err(Error::Interrupted)));
    assert_eq!(bench.repository.backups().await.unwrap(), []);
    bench.prune(1).await.unwrap().run(&Silent).await.unwrap();
    let created = bench.create().await;
    assert!(created.uploaded_bytes < created.summary.bytes * 2 / 3, "{created:?}");
    bench.check().await;
}

/// The next point repeats the uploads of a compacted partition, and those of many small objects.
#[tokio::test]
async fn a_run_that_loses_its_backup_point_continues_from_the_next() {
    for topic in [PLAIN, COMPACTED] {
        let bench = Bench::new().await;
        bench.append(topic, 0..120);
        let connection = Connection::new(&bench.cluster, 50);
        let restart = async {
            connection.blocked.notified().await;
            connection.is_point_lost.set(true);
            connection.reads.add_permits(100);
        };
        let (outcome, ()) = tokio::join!(bench.run(Rc::clone(&connection)), restart);
        let created = outcome.unwrap();
        assert!(created.uploaded_bytes > created.summary.bytes, "nothing was repeated");
        bench.check().await;
    }
}

#[tokio::test]
async fn a_run_that_was_suspended_until_its_objects_were_pruned_lists_no_backup() {
    let bench = Bench::new().await;
    bench.append(PLAIN, 0..60);
    let connection = Connection::new(&bench.cluster, 20);
    let prune = async {
        connection.blocked.notified().await;
        bench.prune(8).await.unwrap().run(&Silent).await.unwrap();
        connection.reads.add_permits(100);
    };
    let (outcome, ()) = tokio::join!(bench.run(Rc::clone(&connection)), prune);
    assert!(matches!(outcome, Err(Error::Vanished { .. })), "{outcome:?}");
    assert_eq!(bench.repository.backups().await.unwrap(), []);
}

#[tokio::test]
async fn a_run_whose_base_was_deleted_pauses_before_it_looks_for_another() {
    /// Deletes the base at a warning, and records the time.
    struct Pruner {
        base: String,
        times: Mutex<Vec<Instant>>,
    }

    impl Observer for Pruner {
        fn progress(&self, _: u64, _: u64) {}
        fn warn(&self, _: &str) {
            let _ = std::fs::remove_file(&self.base);
            self.times.lock().push(Instant::now());
        }
    }

    let bench = Bench::new().await;
    bench.append(PLAIN, 0..10);
    bench.create().await;

    // Each attempt warns of the damaged manifest after it has read the progress files.
    let (repository, manifest) = (&bench.repository, bench.newest().await);
    let run = super::new_run_id();
    repository.save(Folder::Unfinished, &run, &manifest).await.unwrap();
    let newest = repository.url(Folder::Backups, &backup_name(manifest.taken_at));
    std::fs::write(newest, "damaged").unwrap();

    let pruner = Pruner { base: repository.url(Folder::Unfinished, &run), times: Mutex::default() };
    let connection = Connection::new(&bench.cluster, 10_000);
    Run::new(repository, &[], &pruner).run(&connection, pending()).await.unwrap();

    let times = pruner.times.into_inner();
    assert!(times[1] - times[0] >= super::INHERIT_PAUSE * 3 / 4, "{times:?}");
}

#[tokio::test]
async fn a_key_stays_deleted_although_no_backup_saw_its_tombstone() {
    let bench = Bench::new().await;
    bench.append(COMPACTED, [1, 2]);
    bench.create().await;
    assert_eq!(bench.create().await.uploaded_objects, 0);
    bench.cluster.borrow_mut().append(COMPACTED, 1, false);
    bench.cluster.borrow_mut().now += 2 * TOMBSTONE_MS;
    bench.cluster.borrow_mut().compact();
    bench.create().await;
    bench.check().await;
}

#[tokio::test]
async fn an_erasure_replaces_only_its_objects_unless_the_cluster_has_forgotten_one() {
    let bench = Bench::new().await;
    bench.append(PLAIN, 0..30);
    bench.create().await;
    bench.cluster.borrow_mut().erase(12);
    assert_eq!(bench.create().await.uploaded_objects, 1);
    bench.check().await;
    bench.cluster.borrow_mut().erase(3);
    bench.cluster.borrow_mut().erase(20);
    bench.cluster.borrow_mut().erasures.drain(..2);
    let created = bench.create().await;
    assert_eq!(created.uploaded_bytes, created.summary.bytes);
}

#[tokio::test]
async fn a_trim_causes_no_whole_copy() {
    for (topic, expected) in [(PLAIN, 1), (COMPACTED, 0)] {
        let bench = Bench::new().await;
        bench.append(topic, 0..30);
        bench.create().await;
        bench.cluster.borrow_mut().trim(topic, 2);
        assert_eq!(bench.create().await.uploaded_objects, expected);

        bench.cluster.borrow_mut().now += TOMBSTONE_MS;
        bench.create().await;
        let newest = bench.newest().await;
        assert_eq!(newest.topics[topic].partitions[0].objects[0].start, Offset::new(2));
    }
}

#[tokio::test]
async fn a_lost_erasure_is_detected_and_the_next_backup_saves_it_again() {
    let bench = Bench::new().await;
    let repository = &bench.repository;
    bench.append(PLAIN, 0..10);
    bench.create().await;
    let older = bench.newest().await;
    bench.cluster.borrow_mut().erase(3);
    bench.create().await;

    repository.delete(Folder::Erasures, "1-0").await.unwrap();
    let result = repository.later_erasures(&older).await;
    assert!(matches!(result, Err(Error::DamagedErasure { .. })), "{result:?}");
    let (_, skipped) = repository.read_erasures(&older, true).await.unwrap();
    assert_eq!(skipped, [repository.url(Folder::Erasures, "1-0")]);
    assert!(repository.later_erasures(&bench.newest().await).await.unwrap().is_empty());

    bench.create().await;
    bench.check().await;
}

#[tokio::test]
async fn a_quiet_topic_does_not_collect_an_object_for_each_backup() {
    let bench = Bench::new().await;
    for key in 0..17 {
        bench.append(PLAIN, [key]);
        bench.create().await;
    }
    assert_eq!(bench.newest().await.objects().count(), 4);
}

#[tokio::test]
async fn the_last_backup_is_the_newest_although_the_clock_was_set_back() {
    let bench = Bench::new().await;
    bench.cluster.borrow_mut().now = DAY_MS;
    bench.create().await;
    bench.cluster.borrow_mut().now = 0;
    bench.append(PLAIN, [1]);
    bench.create().await;
    assert_eq!(bench.newest().await.objects().count(), 1);
}

#[tokio::test]
async fn a_damaged_manifest_stops_a_prune_but_not_the_next_backup() {
    let bench = Bench::new().await;
    bench.append(PLAIN, 0..10);
    bench.create().await;
    let (repository, good) = (&bench.repository, bench.newest().await);
    let (time, name) = (good.taken_at, backup_name(good.taken_at));
    let cases: [(fn(&mut Manifest), _); 5] = [
        (|it| it.version = 2, "has version 2"),
        (|it| it.cluster_id = ClusterId::from_bytes([1; 16]), "moved or renamed"),
        (|it| drop(it.topics[0].partitions[0].objects.pop()), "no object has the offsets 5..10"),
        (|it| it.topics[0].partitions[0].objects.reverse(), "invalid offsets"),
        (|it| it.topics[0].partitions[0].objects[0].run = "../../../../../a".into(), "invalid"),
    ];
    for (change, message) in cases {
        let mut bad = good.clone();
        change(&mut bad);
        repository.delete(Folder::Backups, &name).await.unwrap();
        repository.save(Folder::Backups, &name, &bad).await.unwrap();
        let error = bench.prune(0).await.err().unwrap().to_string();
        assert!(error.contains(message), "{error}");
    }
    repository.delete(Folder::Backups, &name).await.unwrap();
    repository.save(Folder::Backups, &name, &good).await.unwrap();
    let file = repository.url(Folder::Backups, &name);
    let stored = std::fs::read(&file).unwrap();
    let first = usize::try_from(first_seed() % 7).unwrap();
    for at in (first..stored.len()).step_by(7).rev() {
        let mut flipped = stored.clone();
        flipped[at] ^= 1;
        std::fs::write(&file, flipped).unwrap();
        assert!(repository.manifest(time).await.is_err(), "byte {at}");
    }
    assert_eq!(bench.create().await.uploaded_objects, 2);
    bench.prune(0).await.unwrap().run(&Silent).await.unwrap();
    bench.check().await;
}

#[tokio::test]
async fn a_clock_that_was_far_ahead_neither_expires_all_backups_nor_stops_pruning() {
    let bench = Bench::new().await;
    let keep = Keep { within: Duration::from_hours(3 * 24), daily: 3, ..Keep::default() };
    for (day, expected) in [(0, 1), (1, 2), (900, 3), (2, 4), (3, 5), (4, 5), (5, 4)] {
        bench.cluster.borrow_mut().now = day * DAY_MS;
        bench.create().await;
        let prune =
            Prune::plan(&bench.repository, keep, TimestampMs::new(50_000 * DAY_MS)).await.unwrap();
        assert_eq!(prune.run(&Silent).await.unwrap().backups_kept, expected, "day {day}");
    }
}

#[test]
fn the_documented_manifest_has_exactly_the_fields_of_the_code() {
    let page = include_str!("../../../../../docs/formats/backup.md");
    let json = page.split_once("```json").unwrap().1.split_once("```").unwrap().0;
    let manifest = Manifest::from_json(json.as_bytes()).unwrap();
    manifest.check_complete().unwrap();
    assert_eq!(serde_json::json!(manifest), json.parse::<serde_json::Value>().unwrap());
}

#[test]
fn lost_points_count_until_fewer_offsets_are_missing_than_ever_before() {
    let mut lost = super::LostPoints::default();
    assert_eq!([50, 50, 70, 60, 49].map(|missing| lost.record(missing)), [1, 2, 3, 4, 1]);
}
