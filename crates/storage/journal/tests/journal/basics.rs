//! Tests of individual behaviors.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quipu_disk::{Disk, Faults, FaultyDisk, OpenMode};
use quipu_journal::{Config, FlushPolicy, Journal, RaftGroupState, dump};
use quipu_types::{LogIndex, ShardId};

use crate::model::{id, observe};
use crate::rig::{
    WAIT, awaited, dir, entry, ignore, ignore_result, open, open_stepped, reasons, small,
};

const A: ShardId = ShardId::new(1);
const B: ShardId = ShardId::new(2);

fn faulty() -> FaultyDisk {
    FaultyDisk::new(1, Faults::default())
}

fn files(disk: &FaultyDisk) -> usize {
    disk.read_dir(&dir()).expect("list").len()
}

/// Checks threads, files and recovery on the real disk.
#[test]
fn a_real_disk_gives_back_what_was_written() {
    let scratch = tempfile::tempdir().expect("scratch");
    let path = scratch.path().join("journal");
    let before = {
        let journal = open(quipu_disk::real(), &path, small());
        for shard in [A, B] {
            let group = journal.group(shard);
            for index in 0..40 {
                let bytes = usize::try_from(index * 97 % 6000).expect("small");
                group.append(vec![entry(1, index, vec![7; bytes])], ignore_result());
            }
            group.truncate_after(Some(LogIndex::new(30)));
            group.append(vec![entry(2, 31, "new")], ignore_result());
            group.purge(id(1, 11));
            group.save_committed(Bytes::from_static(b"committed"));
            let (callback, receiver) = awaited();
            group.save_vote(Bytes::from_static(b"vote"), callback);
            receiver.recv_timeout(WAIT).expect("callback").expect("flushed");
        }
        assert_eq!(journal.group(A).durable_index(), Some(LogIndex::new(31)));
        let before = observe(&journal);
        assert!(journal.stats().files > 5 && journal.stats().entries == 82);
        journal.close().expect("close");
        before
    };
    for _ in 0..2 {
        let journal = open(quipu_disk::real(), &path, small());
        assert_eq!(observe(&journal), before);
    }
}

/// With large flushes, the blocks of new files are allocated but not zeroed. Each such file still
/// has its full size allocated and works like any other file.
#[test]
fn files_for_large_flushes_are_allocated_and_return_what_was_written() {
    let scratch = tempfile::tempdir().expect("scratch");
    let path = scratch.path().join("journal");
    let config = Config { file_bytes: 256 << 10, ..Config::default() };
    let journal = open(quipu_disk::real(), &path, config);
    for index in 0..12 {
        let (callback, receiver) = awaited();
        journal.group(A).append(vec![entry(1, index, vec![7; 100_000])], callback);
        receiver.recv_timeout(WAIT).expect("callback").expect("flushed");
    }
    let before = observe(&journal);
    journal.close().expect("close");
    for file in std::fs::read_dir(&path).expect("list") {
        let file = file.expect("an entry").metadata().expect("metadata");
        assert!(file.blocks() * 512 >= file.len(), "{} of {}", file.blocks() * 512, file.len());
    }
    assert_eq!(observe(&open(quipu_disk::real(), &path, config)), before);
}

#[test]
fn entries_are_readable_before_they_are_durable() {
    let (journal, _) = open_stepped(&faulty(), small()).expect("open");
    let group = journal.group(A);
    group.append(vec![entry(1, 0, "a"), entry(1, 1, "b")], ignore_result());
    let read = group.read(LogIndex::new(0), LogIndex::new(9), 100).expect("read");
    assert_eq!(read, [entry(1, 0, "a"), entry(1, 1, "b")]);
    assert_eq!(group.durable_index(), None);
    journal.step();
    assert_eq!(group.durable_index(), Some(LogIndex::new(1)));
}

#[test]
fn a_read_gives_one_entry_however_large_and_stops_at_its_bound() {
    let (journal, _) =
        open_stepped(&faulty(), Config { tail_bytes_max: 0, ..small() }).expect("open");
    let group = journal.group(A);
    group.append((0..10).map(|index| entry(1, index, vec![1; 1000])).collect(), ignore_result());
    for _ in 0..2 {
        let count = |bytes_max| {
            let read = group.read(LogIndex::new(3), LogIndex::new(10), bytes_max);
            read.expect("read").len()
        };
        assert_eq!((count(0), count(2500), count(1 << 20)), (1, 2, 7));
        assert_eq!(group.read(LogIndex::new(10), LogIndex::new(12), 100).expect("read"), []);
        // The second pass reads from disk, because no durable entry is kept in memory.
        journal.step();
    }
}

#[test]
fn one_flush_serves_all_groups() {
    let disk = faulty();
    let (journal, _) =
        open_stepped(&disk, Config { file_bytes: 1 << 20, ..small() }).expect("open");
    while journal.step() {}
    disk.set_faults(Faults::default());
    let order = Arc::new(Mutex::new(Vec::new()));
    for index in 0..50 {
        for shard in 0..20 {
            let order = Arc::clone(&order);
            let callback = Box::new(move |result: Result<(), _>| {
                result.expect("flushed");
                order.lock().expect("order").push((index, shard));
            });
            journal.group(ShardId::new(shard)).append(vec![entry(1, index, "x")], callback);
        }
    }
    assert!(journal.step());
    assert_eq!(disk.syncs(), 1);
    let order = order.lock().expect("order");
    assert!(order.is_sorted() && order.len() == 1000);
}

#[test]
fn a_long_backlog_is_written_in_several_batches_in_order() {
    let disk = faulty();
    let (journal, _) = open_stepped(&disk, Config::default()).expect("open");
    for index in 0..20 {
        journal.group(A).append(vec![entry(1, index, vec![1; 1 << 20])], ignore_result());
        journal.group(A).save_committed(Bytes::from(format!("committed {index}")));
    }
    let (callback, receiver) = awaited();
    journal.group(B).save_vote(Bytes::from_static(b"v"), callback);
    let flushes = journal.stats().flushes;
    while journal.step() {}
    assert!(journal.stats().flushes - flushes >= 3, "20 MiB need several writes");
    receiver.recv_timeout(WAIT).expect("callback").expect("flushed");
    let (journal, _) = open_stepped(&disk.power_cut(), Config::default()).expect("open again");
    let state = journal.group(A).state();
    assert_eq!(state.last, Some(id(1, 19)));
    assert_eq!(state.committed, Some(Bytes::from_static(b"committed 19")));
    assert_eq!(journal.group(B).state().vote, Some(Bytes::from_static(b"v")));
}

#[test]
fn purged_files_are_used_again() {
    let disk = faulty();
    let (journal, _) = open_stepped(&disk, small()).expect("open");
    // An idle Raft group pins only the file that holds its entry.
    journal.group(B).append(vec![entry(1, 0, "idle")], ignore_result());
    let group = journal.group(A);
    for index in 0..2_000 {
        group.append(vec![entry(1, index, vec![1; 700])], ignore_result());
        if index % 10 == 9 {
            group.purge(id(1, index - 3));
        }
        while journal.step() {}
        assert!(files(&disk) <= 8, "{} files", files(&disk));
    }
    let before = observe(&journal);
    let disk = disk.power_cut();
    let (journal, report) = open_stepped(&disk, small()).expect("open again");
    assert_eq!(observe(&journal), before);
    assert!(report.files <= 3, "{report:?}");
}

/// Bytes of all files.
fn used(disk: &FaultyDisk) -> u64 {
    disk.read_dir(&dir()).expect("list").iter().map(|file| file.bytes).sum()
}

/// A configuration with files large enough that they take a while to fill.
fn large_files() -> Config {
    Config { file_bytes: 1 << 20, ..Config::default() }
}

#[test]
fn a_restart_uses_no_additional_disk_space() {
    for is_killed in [true, false] {
        let mut disk = faulty();
        let mut taken = Vec::new();
        for life in 0..40 {
            let (journal, _) = open_stepped(&disk, large_files()).expect("open");
            journal.group(A).append(vec![entry(1, life, "one in each life")], ignore_result());
            while journal.step() {}
            taken.push((files(&disk), used(&disk)));
            if is_killed {
                disk = disk.restart();
            } else {
                journal.close().expect("close");
                disk = disk.power_cut();
            }
        }
        assert!(taken.iter().all(|now| *now == taken[0]), "{taken:?}");
        let (journal, report) = open_stepped(&disk, large_files()).expect("open");
        assert_eq!((report.files, report.entries), (1, 40));
        assert_eq!(observe(&journal)[&A].entries.len(), 40);
    }
}

#[test]
fn a_torn_file_is_shortened_to_its_frames() {
    let mut disk = faulty();
    let mut torn = 0;
    for life in 0..100 {
        let (journal, report) = open_stepped(&disk, large_files()).expect("open");
        torn += usize::from(report.torn.is_some());
        let next = journal.group(A).state().last.map_or(0, |last| last.index.get() + 1);
        journal.group(A).append(vec![entry(1, next, vec![7; 3_000])], ignore_result());
        while journal.step() {}
        disk.set_faults(Faults { power_cut_at: Some(1), ..Faults::default() });
        journal.group(A).append(vec![entry(1, next + 1, vec![life; 9_000])], ignore_result());
        journal.step();
        disk = disk.power_cut();
    }
    assert!(torn > 10, "only {torn} runs ended in a torn write");
    let (room, whole) = (used(&disk), large_files().file_bytes);
    // The active file, the next one, and one that was just retired.
    assert!(room < 4 * whole, "{} files with {room} bytes", files(&disk));
}

#[test]
fn purged_files_are_not_kept_when_disk_space_is_low() {
    let disk = faulty();
    let config = Config { recycled_files_max: 100, ..small() };
    let (journal, _) = open_stepped(&disk, config).expect("open");
    let group = journal.group(A);
    group.append((0..100).map(|index| entry(1, index, vec![1; 4_000])).collect(), ignore_result());
    group.append(vec![entry(1, 100, "last")], ignore_result());
    while journal.step() {}
    let full = files(&disk);
    group.purge(id(1, 100));
    group.append(vec![entry(1, 101, "flushes the purge")], ignore_result());
    while journal.step() {}
    assert!(files(&disk) >= full, "with enough disk space, purged files are kept for recycling");
    let capacity_bytes = Some(used(&disk) + 80_000);
    disk.set_faults(Faults { capacity_bytes, ..Faults::default() });
    while journal.step() {}
    assert!(files(&disk) < full / 2, "{} of {full} files", files(&disk));
}

#[test]
fn an_entry_larger_than_a_file_has_one_of_its_own() {
    let disk = faulty();
    let (journal, _) = open_stepped(&disk, small()).expect("open");
    let group = journal.group(A);
    for index in 0..3 {
        group.append(vec![entry(1, index, vec![1; 50_000])], ignore_result());
        group.append(vec![], ignore_result());
    }
    while journal.step() {}
    let before = observe(&journal);
    let (journal, _) = open_stepped(&disk.power_cut(), small()).expect("open again");
    assert_eq!(observe(&journal), before);
}

#[test]
fn a_snapshot_beyond_the_log_moves_its_start() {
    let disk = faulty();
    let (journal, _) = open_stepped(&disk, small()).expect("open");
    let group = journal.group(A);
    group.append(vec![entry(1, 0, "a"), entry(1, 1, "b")], ignore_result());
    group.purge(id(5, 900));
    group.append(vec![entry(6, 901, "c")], ignore_result());
    while journal.step() {}
    let (journal, _) = open_stepped(&disk.power_cut(), small()).expect("open again");
    let group = journal.group(A);
    let expected = RaftGroupState {
        purged: Some(id(5, 900)),
        last: Some(id(6, 901)),
        first: Some(LogIndex::new(901)),
        ..RaftGroupState::default()
    };
    assert_eq!(group.state(), expected);
    assert_eq!(group.entry_id(LogIndex::new(900)), Some(id(5, 900)));
    assert_eq!(group.read(LogIndex::new(1), LogIndex::new(5), 100).expect("read"), []);
}

#[test]
fn a_removed_group_is_gone_and_its_number_free() {
    let disk = faulty();
    let (journal, _) = open_stepped(&disk, small()).expect("open");
    let old = journal.group(A);
    old.append(vec![entry(3, 0, "old")], ignore_result());
    old.save_committed(Bytes::from_static(b"old"));
    old.remove();
    let new = journal.group(A);
    assert_eq!(new.state(), RaftGroupState::default());
    new.append(vec![entry(1, 0, "new")], ignore_result());
    let (callback, receiver) = awaited();
    old.append(vec![entry(3, 1, "late")], callback);
    while journal.step() {}
    assert!(receiver.recv_timeout(WAIT).expect("callback").is_err());
    let (journal, _) = open_stepped(&disk.power_cut(), small()).expect("open again");
    let read = journal.group(A).read(LogIndex::new(0), LogIndex::new(9), 100).expect("read");
    assert_eq!(read, [entry(1, 0, "new")]);
    assert_eq!(journal.group(A).state().committed, None);
}

#[test]
#[should_panic(expected = "truncate first")]
fn overwriting_without_truncation_is_a_defect() {
    let (journal, _) = open_stepped(&faulty(), small()).expect("open");
    let group = journal.group(A);
    group.append(vec![entry(1, 0, "a"), entry(1, 1, "b")], ignore_result());
    group.append(vec![entry(2, 1, "c")], ignore_result());
}

#[test]
fn a_failed_flush_fails_everything_after_it_and_is_reported_once() {
    for at in 1..6 {
        let disk = faulty();
        let (reasons, on_fatal) = reasons();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let config = Config { file_bytes: 1 << 20, ..small() };
        let (journal, _) = Journal::open_stepped(shared, dir(), config, on_fatal).expect("open");
        // The file prepared in advance is also flushed, so let that finish first.
        while journal.step() {}
        disk.set_faults(Faults { sync_fails_at: Some(at), ..Faults::default() });
        let group = journal.group(A);
        let mut results = Vec::new();
        for index in 0..20 {
            let (callback, receiver) = awaited();
            group.append(vec![entry(1, index, vec![1; 2000])], callback);
            journal.step();
            results.push(receiver.recv_timeout(WAIT).expect("every callback is called"));
        }
        let first = results.iter().position(Result::is_err).expect("the flush failed");
        assert!(
            results[first..].iter().all(Result::is_err),
            "nothing is acknowledged after a failed flush"
        );
        assert_eq!(reasons.lock().expect("reasons").len(), 1);
        assert!(journal.close().is_err());
        let (journal, _) = open_stepped(&disk.power_cut(), small()).expect("open again");
        let last = journal.group(A).state().last.map_or(0, |last| last.index.get() + 1);
        assert!(last >= u64::try_from(first).expect("small"), "acknowledged entries survive");
    }
}

#[test]
fn a_full_disk_is_fatal_and_loses_nothing() {
    let disk = faulty();
    let (reasons, on_fatal) = reasons();
    disk.set_faults(Faults { capacity_bytes: Some(40 << 10), ..Faults::default() });
    let (journal, _) =
        Journal::open_stepped(Arc::new(disk.clone()), dir(), small(), on_fatal).expect("open");
    let group = journal.group(A);
    let mut acknowledged = 0;
    for index in 0..100 {
        let (callback, receiver) = awaited();
        group.append(vec![entry(1, index, vec![1; 1000])], callback);
        while journal.step() {}
        match receiver.recv_timeout(WAIT).expect("callback") {
            Ok(()) => acknowledged = index + 1,
            Err(_) => break,
        }
    }
    assert!((20..40).contains(&acknowledged), "{acknowledged}");
    let reason = reasons.lock().expect("reasons").concat();
    assert!(reason.contains("no storage space"), "{reason}");
    let survivor = disk.power_cut();
    survivor.set_faults(Faults::default());
    let (journal, _) = open_stepped(&survivor, small()).expect("open again");
    let last = journal.group(A).state().last.expect("entries");
    assert!(last.index.get() + 1 >= acknowledged);
}

#[test]
fn space_given_back_by_a_purge_is_used_on_a_full_disk() {
    let disk = faulty();
    disk.set_faults(Faults { capacity_bytes: Some(40 << 10), ..Faults::default() });
    let (journal, _) = open_stepped(&disk, small()).expect("open");
    let group = journal.group(A);
    for index in 0..500 {
        let (callback, receiver) = awaited();
        group.append(vec![entry(1, index, vec![1; 1000])], callback);
        if index > 5 {
            group.purge(id(1, index - 5));
        }
        while journal.step() {}
        receiver.recv_timeout(WAIT).expect("callback").expect("flushed");
    }
}

#[test]
fn the_interval_policy_acknowledges_appends_before_the_flush_and_votes_after_it() {
    let disk = faulty();
    let flush = FlushPolicy::Interval(Duration::from_secs(3600));
    let (journal, _) = open_stepped(&disk, Config { flush, ..small() }).expect("open");
    while journal.step() {}
    disk.set_faults(Faults::default());
    let (callback, receiver) = awaited();
    journal.group(A).append(vec![entry(1, 0, "a")], callback);
    journal.step();
    receiver.recv_timeout(WAIT).expect("callback").expect("written");
    assert_eq!((disk.syncs(), journal.group(A).durable_index()), (0, None));
    let (callback, receiver) = awaited();
    journal.group(B).save_vote(Bytes::from_static(b"v"), callback);
    journal.step();
    receiver.recv_timeout(WAIT).expect("callback").expect("flushed");
    assert_eq!((disk.syncs(), journal.group(A).durable_index()), (1, Some(LogIndex::new(0))));
    journal.group(A).append(vec![entry(1, 1, "b")], ignore_result());
    journal.close().expect("close");
    let (journal, _) = open_stepped(&disk.power_cut(), small()).expect("open again");
    assert_eq!(journal.group(A).state().last, Some(id(1, 1)), "closing flushes");
}

#[test]
fn an_interval_flushes_by_itself() {
    let disk = faulty();
    let flush = FlushPolicy::Interval(Duration::from_millis(5));
    let journal = open(Arc::new(disk), &dir(), Config { flush, ..small() });
    let flushes = journal.stats().flushes;
    journal.group(A).append(vec![entry(1, 0, "a")], ignore_result());
    let started = quipu_runtime::Clock::thread_instant();
    while journal.stats().flushes == flushes || journal.group(A).durable_index().is_none() {
        assert!(started.elapsed() < WAIT, "timed out waiting for the flush");
        std::thread::yield_now();
    }
}

#[test]
fn a_closed_journal_refuses() {
    let journal = open(Arc::new(faulty()), &dir(), small());
    let group = journal.group(A);
    journal.close().expect("close");
    let (callback, receiver) = awaited();
    group.append(vec![entry(1, 0, "a")], callback);
    assert!(receiver.recv_timeout(WAIT).expect("callback").is_err());
}

#[test]
fn memory_is_bounded_by_the_tail() {
    let config = Config { tail_bytes_max: 100_000, file_bytes: 1 << 20, ..Config::default() };
    let disk = faulty();
    let (journal, _) = open_stepped(&disk, config).expect("open");
    let busy = journal.group(A);
    journal.group(B).append(vec![entry(1, 0, vec![2; 5_000])], ignore_result());
    for index in 0..500 {
        busy.append(vec![entry(1, index, vec![1; 1_000])], ignore_result());
        journal.step();
    }
    disk.set_faults(Faults { read_fails_at: Some(1), ..Faults::default() });
    let last = busy.read(LogIndex::new(430), LogIndex::new(500), usize::MAX);
    assert_eq!(last.expect("the newest entries are in memory").len(), 70);
    journal
        .group(B)
        .read(LogIndex::new(0), LogIndex::new(1), 1)
        .expect("the entries of an idle Raft group stay in memory");
    assert!(
        busy.read(LogIndex::new(0), LogIndex::new(1), 1).is_err(),
        "the oldest entries are only on disk"
    );
}

#[test]
fn what_is_still_to_be_applied_stays_in_memory_for_longer() {
    let config = Config { tail_bytes_max: 100_000, file_bytes: 1 << 20, ..Config::default() };
    let disk = faulty();
    let (journal, _) = open_stepped(&disk, config).expect("open");
    let group = journal.group(A);
    group.mark_applied(LogIndex::new(4));
    let append = |range: std::ops::Range<u64>| {
        for index in range {
            group.append(vec![entry(1, index, vec![1; 1_000])], ignore_result());
            journal.step();
        }
    };
    append(0..300);
    let is_in_memory = |index: u64| {
        disk.set_faults(Faults { read_fails_at: Some(1), ..Faults::default() });
        let read = group.read(LogIndex::new(index), LogIndex::new(index + 1), 1);
        disk.set_faults(Faults::default());
        read.is_ok()
    };
    assert!(
        !is_in_memory(4) && is_in_memory(5),
        "unapplied entries stay in memory at three times the limit"
    );
    append(300..500);
    assert!(!is_in_memory(5) && is_in_memory(200), "unapplied entries have a memory limit too");
    group.mark_applied(LogIndex::new(499));
    append(500..501);
    assert!(
        !is_in_memory(390) && is_in_memory(450),
        "the normal limit applies once all entries are applied"
    );
}

#[test]
fn a_dump_names_every_frame() {
    let disk = faulty();
    let (journal, _) = open_stepped(&disk, small()).expect("open");
    let group = journal.group(A);
    group.append(vec![entry(4, 0, "abc")], ignore_result());
    group.save_vote(Bytes::from_static(b"v"), ignore_result());
    group.purge(id(4, 0));
    journal.close().expect("close");
    let mut text = String::new();
    dump(&disk, &dir(), &mut |line| text += &format!("{line}\n")).expect("dump");
    for expected in
        ["start", "entry     shard 1 id 4.0 3 bytes", "vote", "purge", "mark", "no frame"]
    {
        assert!(text.contains(expected), "{expected} not in\n{text}");
    }
}

#[test]
fn settings_out_of_bounds_are_refused() {
    let config = Config { file_bytes: 1, ..Config::default() };
    let disk: Arc<dyn Disk> = Arc::new(faulty());
    let refused = Journal::open(disk, Path::new("/j").to_owned(), config, ignore());
    let refused = refused.expect_err("too small").to_string();
    assert!(refused.contains("file-bytes is 1"), "{refused}");
}

const SECRET: &[u8] = b"deleted since";

/// Whether any file of the journal holds the secret.
fn is_secret_there(disk: &FaultyDisk) -> bool {
    let files = disk.read_dir(&dir()).expect("list").into_iter();
    files.map(|file| dir().join(file.name)).any(|path| {
        // A file may be renamed concurrently.
        let Ok(file) = disk.open(&path, OpenMode::Read) else { return true };
        let mut bytes = vec![0; usize::try_from(file.len().expect("length")).expect("small")];
        file.read_exact_at(&mut bytes, 0).expect("read");
        bytes.windows(SECRET.len()).any(|part| part == SECRET)
    })
}

#[test]
fn old_entries_leave_the_disk_though_nothing_more_is_written() {
    let disk = faulty();
    let config = Config { age_max: Duration::from_millis(40), ..small() };
    let journal = open(Arc::new(disk.clone()), &dir(), config);
    let group = journal.group(A);
    group.append((0..9).map(|index| entry(1, index, SECRET)).collect(), ignore_result());
    let started = quipu_runtime::Clock::thread_instant();
    let mut named = None;
    while named.is_none() || is_secret_there(&disk) {
        assert!(
            started.elapsed() < WAIT,
            "the secret is still on disk; old entries end at {named:?}"
        );
        named = named.or_else(|| group.last_in_old_files(u64::MAX));
        if let Some(last) = named {
            group.purge(id(1, last.get()));
        }
        std::thread::yield_now();
    }
    assert_eq!(named, Some(LogIndex::new(8)));
}

#[test]
fn expired_files_are_cleared_even_while_files_fill_up_quickly() {
    let disk = faulty();
    let config = Config { recycled_files_max: 20, age_max: Duration::MAX, ..small() };
    let (journal, _) = open_stepped(&disk, config).expect("open");
    let group = journal.group(A);
    let write = |indexes: std::ops::Range<u64>, text: &[u8]| {
        group.append(
            indexes.map(|index| entry(1, index, text.repeat(40))).collect(),
            ignore_result(),
        );
        while journal.step() {}
    };
    write(0..150, SECRET);
    group.purge(id(1, 49));
    while journal.step() {}
    group.expire_files();
    while journal.step() {}
    write(150..200, b"another event");
    assert!(!group.poll_expired() && is_secret_there(&disk));
    assert_eq!(group.last_in_old_files(u64::MAX), Some(LogIndex::new(149)));
    group.purge(id(1, 149));
    while journal.step() {}
    assert!(group.poll_expired() && !is_secret_there(&disk));
    while journal.step() {}
    let before = observe(&journal);
    assert_eq!(observe(&open_stepped(&disk.power_cut(), config).expect("open again").0), before);
}

#[test]
fn nothing_is_left_of_purged_entries_in_files_that_are_used_again() {
    let disk = faulty();
    let age_max = Duration::from_millis(400);
    let config = Config { recycled_files_max: 20, age_max, ..small() };
    let (journal, _) = open_stepped(&disk, config).expect("open");
    let group = journal.group(A);
    // The files fill up quickly and are recycled without being erased.
    for first in [0, 50, 100] {
        let entries = first..first + 50;
        group.append(
            entries.map(|index| entry(1, index, SECRET.repeat(40))).collect(),
            ignore_result(),
        );
        group.purge(id(1, first + 49));
        while journal.step() {}
    }
    assert!(is_secret_there(&disk));
    let started = quipu_runtime::Clock::thread_instant();
    while is_secret_there(&disk) {
        assert!(started.elapsed() < WAIT, "{} files", files(&disk));
        journal.step();
    }
    // All the files still work as before.
    group.append((150..250).map(|index| entry(1, index, vec![7; 700])).collect(), ignore_result());
    while journal.step() {}
    let before = observe(&journal);
    assert_eq!(observe(&open_stepped(&disk.power_cut(), config).expect("open again").0), before);
}
