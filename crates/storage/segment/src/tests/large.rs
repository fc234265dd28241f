//! Appends that bypass the page cache, and the part of them that stays in memory.

use quipu_runtime::{Rng, seeds};

use super::*;

/// Roughly the number of bytes that a log buffers before it writes.
const MANY: u64 = 900_000;

#[test]
fn whole_and_partial_pages_are_written_to_a_real_disk() {
    write_and_reopen();
}

/// On a multi-threaded runtime, writes run concurrently with appends, reads and closing the log.
#[test]
fn pages_are_written_concurrently_with_appends() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let _guard = runtime.enter();
    write_and_reopen();
}

fn write_and_reopen() {
    for seed in seeds(0..6) {
        let mut rng = Rng::seeded(seed);
        let folder = tempfile::tempdir().unwrap();
        let (disk, dir) = (quipu_disk::real(), folder.path().join("p-0"));
        let config = config(3_000_000, 4096);
        let reopen = |end: LogEnd| {
            let (disk, dir) = (Arc::clone(&disk), dir.clone());
            SegmentLog::open(disk, dir, config.clone(), Offset::ZERO, end).unwrap()
        };
        let (mut log, mut model) = (reopen(LogEnd::default()), Model::default());
        let mut flushed = LogEnd::default();
        for n in 0..120 {
            let bytes = if rng.below(3) == 0 { rng.below(MANY) } else { rng.below(9_000) };
            let batch = batch(&[n], usize::try_from(bytes).unwrap());
            append(&mut log, model.push(batch, 1)).unwrap();
            match rng.below(18) {
                0 => flushed = log.flush().unwrap(),
                1 => {
                    flushed = log.flush().unwrap();
                    drop(log);
                    log = reopen(flushed);
                }
                2 => {
                    drop(log);
                    log = reopen(flushed);
                    for again in model.range(flushed.next, model.next()) {
                        append(&mut log, again).unwrap();
                    }
                }
                _ => {}
            }
            let last = model.batches.len() - 1;
            let from = model.batches[last.saturating_sub(20)].base;
            assert_holds(&log, &model, from);
        }
        let end = log.flush().unwrap();
        assert_holds(&log, &model, Offset::ZERO);
        assert_holds(&reopen(end), &model, Offset::ZERO);
        let path = dir.join(format!("{:020}.log", end.segment.get()));
        assert_eq!(
            std::fs::metadata(path).unwrap().len(),
            end.bytes,
            "the file has no bytes beyond the log end"
        );
    }
}

#[test]
fn what_was_just_written_is_read_without_the_disk_until_a_flush() {
    let disk = faulty(1);
    let config = Config::default();
    let files = &config.open_files;
    let mut log = open(&disk, &config, 0, LogEnd::default());
    let mut model = Model::default();
    for n in 0..20 {
        append(&mut log, model.push(batch(&[n], 300_000), 1)).unwrap();
    }
    let written = disk.mutations();
    assert!(written > 3, "the data was written before the flush");
    let end = model.next();
    let in_memory = |log: &SegmentLog| {
        log.reader().read_in_memory(Offset::ZERO, end, usize::MAX).map(|found| found.len())
    };
    disk.set_faults(Faults { read_fails_at: Some(1), ..Faults::default() });
    assert_eq!(in_memory(&log), Some(20));
    assert!(files.cached_bytes() > 4_500_000);
    log.flush().unwrap();
    assert_eq!((in_memory(&log), files.cached_bytes()), (None, 0));
    append(&mut log, model.push(batch(&[20], 400_000), 1)).unwrap();
    assert!(files.cached_bytes() > 0 || files.tail_bytes() > 0);
    drop(log);
    assert_eq!((files.cached_bytes(), files.tail_bytes()), (0, 0), "the memory is released");
}

#[test]
fn memory_for_what_is_written_has_a_bound() {
    let disk = faulty(2);
    let config = Config::default();
    let mut log = open(&disk, &config, 0, LogEnd::default());
    let mut model = Model::default();
    for n in 0..60 {
        append(&mut log, model.push(batch(&[n], 400_000), 1)).unwrap();
    }
    let kept = config.open_files.cached_bytes();
    assert!((4_000_000..=8 << 20).contains(&kept), "{kept}");
    assert_holds(&log, &model, Offset::ZERO);
}
