//! What the tests of all kinds share.

use std::sync::Arc;

use quipu_disk::{Faults, FaultyDisk};
use quipu_partition::archive::{Entry, Section};
use quipu_partition::{Partition, PartitionEnv};
use quipu_types::{Offset, PartitionId};

pub(crate) fn empty_partition(id: PartitionId) -> Partition {
    let disk = Arc::new(FaultyDisk::new(0, Faults::default()));
    let env = PartitionEnv { disk, root_dir: "/partitions".into(), segment: <_>::default() };
    Partition::open(&env, id, <_>::default()).unwrap()
}

/// Declares all of `source` archived in one object, whose digest repeats `digest_byte`. Returns a
/// copy without segments, in which every read of these records is cold.
pub(crate) fn archived_copy(source: &mut Partition, digest_byte: u8) -> Partition {
    let handle = source.handle();
    let end = handle.progress().high_watermark();
    let digest = [digest_byte; 32];
    let entry = Entry { end, digest, batch_bytes: 100, index_bytes: 100, ..Entry::default() };

    let mut section = Section::default();
    section.append(entry, Offset::ZERO).unwrap();
    source.apply_archive(None, &section).unwrap();
    source.publish();

    let mut copy = empty_partition(handle.id());
    assert!(copy.apply_import_start(Offset::ZERO, &handle.archive()));
    copy.publish();
    copy
}
