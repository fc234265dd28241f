//! Flipped bits are reported, never served.

use super::*;

/// Reads from each batch onward, and expects either the correct bytes or a corruption error.
fn assert_right_or_damaged(log: &SegmentLog, model: &Model) -> usize {
    let mut damaged = 0;
    for batch in &model.batches {
        match log.reader().read(batch.base, model.next(), 250) {
            Ok(read) => {
                let expected = model.range(batch.base, model.next()).iter();
                for (found, expected) in read.iter().zip(expected) {
                    assert_eq!(*found, expected.stored);
                }
            }
            Err(ReadError::Corruption(_)) => damaged += 1,
            Err(other) => panic!("{other}"),
        }
    }
    damaged
}

#[test]
fn every_flipped_bit_of_a_sealed_segment_is_noticed() {
    let clean = faulty(30);
    let (mut log, model, config) = four_per_segment(&clean, 9);
    let end = log.flush().unwrap();
    drop(log);
    let bytes: usize = model.batches[..4].iter().map(|batch| batch.stored.len()).sum();
    for at in 0..bytes {
        let disk = clean.restart();
        disk.flip_bit(&log_path(0), at.try_into().unwrap(), u8::try_from(at % 8).unwrap());
        let log = open(&disk, &config, 0, end);
        assert!(assert_right_or_damaged(&log, &model) >= 1, "byte {at}");
        // Other segments remain readable.
        let read = log.reader().read(Offset::new(4), model.next(), 10_000).unwrap();
        assert_eq!(read.len(), 5);
        assert!(log.reader().checksum(Offset::ZERO, model.next()).is_err());
    }
}

#[test]
fn every_flipped_bit_of_an_active_segment_is_noticed_except_in_epochs_after_a_restart() {
    let clean = faulty(31);
    let (mut log, model, config) = four_per_segment(&clean, 3);
    let end = log.flush().unwrap();
    let length = model.batches[0].stored.len();
    for at in 0..3 * length {
        let is_epoch = (12..16).contains(&(at % length));
        let disk = clean.restart();
        disk.flip_bit(&log_path(0), at.try_into().unwrap(), u8::try_from(at % 8).unwrap());
        if !is_epoch {
            let log = open(&disk, &config, 0, end);
            assert!(assert_right_or_damaged(&log, &model) >= 1, "byte {at}");
        }
    }
    // Until it restarts, the process remembers the leader epoch that the batch was appended under.
    clean.flip_bit(&log_path(0), 13, 0);
    assert_eq!(assert_right_or_damaged(&log, &model), 1);
}

#[test]
fn damage_names_file_and_byte() {
    let disk = faulty(32);
    let (mut log, model, _) = four_per_segment(&disk, 9);
    log.flush().unwrap();
    let one = u64::try_from(model.batches[0].stored.len()).unwrap();
    disk.flip_bit(&log_path(4), 2 * one + 70, 1);
    let refused = log.reader().read(Offset::new(6), Offset::new(9), 1000).unwrap_err();
    let ReadError::Corruption(damage) = refused else { panic!("{refused}") };
    assert_eq!((damage.file, damage.location), (log_path(4), Location::Byte(2 * one)));
    let Defect::Mismatch { field, expected, found } = damage.defect else {
        panic!("{}", damage.defect)
    };
    assert_eq!(field, "checksum");
    assert_ne!(expected, found);
    let read = log.reader().read(Offset::new(4), Offset::new(9), 1000).unwrap();
    assert_eq!(read.len(), 2, "the batches before the damage are served");
}

#[test]
fn an_invalid_header_with_a_matching_checksum_is_reported_with_its_cause() {
    const CRC_AT: usize = 17;
    const ATTRIBUTES_AT: usize = 21;
    const UNKNOWN_CODEC: u8 = 7;

    let disk = faulty(36);
    let (mut log, model, _) = four_per_segment(&disk, 9);
    log.flush().unwrap();

    let mut stored = model.batches[5].stored.to_vec();
    stored[ATTRIBUTES_AT + 1] |= UNKNOWN_CODEC;
    let crc = crc32c::crc32c(&stored[ATTRIBUTES_AT..]);
    stored[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    let position = u64::try_from(model.batches[4].stored.len()).unwrap();
    let file = disk.open(&log_path(4), quipu_disk::OpenMode::ReadWrite).unwrap();
    file.write_all_at(&stored, position).unwrap();

    let cause = quipu_types::record::ValidatedBatch::parse(stored.into()).unwrap_err();
    let path = log_path(4).display().to_string();

    let lookup =
        log.reader().offset_for_timestamp(TimestampMs::new(500), Offset::ZERO, model.next());
    assert_eq!(
        lookup.unwrap_err().to_string(),
        format!("{path} is damaged at byte {position}: {cause}")
    );

    let search = crate::Eraser::new(log.reader()).find(Offset::ZERO, model.next(), |_, _| false);
    assert_eq!(search.unwrap_err().to_string(), format!("{path} is damaged at offset 5: {cause}"));
}

#[test]
fn a_damaged_segment_without_an_index_blocks_nothing_else() {
    let disk = faulty(33);
    let (mut log, model, config) = four_per_segment(&disk, 14);
    let end = log.flush().unwrap();
    drop(log);
    disk.remove_file(&dir().join("00000000000000000004.index")).unwrap();
    disk.flip_bit(&log_path(4), 9, 1);
    let log = open(&disk, &config, 0, end);
    assert!(matches!(
        log.reader().read(Offset::new(4), Offset::new(8), 100),
        Err(ReadError::Corruption(_))
    ));
    assert_eq!(log.reader().read(Offset::ZERO, Offset::new(4), 1000).unwrap().len(), 4);
    assert_eq!(log.reader().read(Offset::new(8), model.next(), 1000).unwrap().len(), 6);
}

#[test]
fn a_damaged_active_segment_is_sealed_all_the_same() {
    let disk = faulty(34);
    let (mut log, mut model, config) = four_per_segment(&disk, 2);
    let end = log.flush().unwrap();
    drop(log);
    disk.flip_bit(&log_path(0), 9, 1);
    let mut log = open(&disk, &config, 0, end);
    for n in 2..8 {
        append(&mut log, model.push(batch(&[n * 100], 30), 9)).unwrap();
    }
    log.flush().unwrap();
    assert_eq!(log.reader().read(Offset::new(4), model.next(), 1000).unwrap().len(), 4);
    assert!(matches!(
        log.reader().read(Offset::ZERO, Offset::new(4), 100),
        Err(ReadError::Corruption(_))
    ));
}

#[test]
fn an_unreadable_sector_is_damage_and_blocks_nothing_else() {
    let disk = faulty(35);
    let config = Config { segment_bytes: 20_000, ..Config::default() };
    let mut log = open(&disk, &config, 0, LogEnd::default());
    let mut model = Model::default();
    for n in 0..20 {
        append(&mut log, model.push(batch(&[n * 100], 3_000), 1)).unwrap();
    }
    log.flush().unwrap();
    let whole = log.reader().read(Offset::ZERO, model.next(), 1 << 20).unwrap().len();
    // In the middle of the third batch.
    let third: usize = model.batches[..2].iter().map(|batch| batch.stored.len()).sum();
    disk.make_sector_unreadable(&log_path(0), u64::try_from(third + 1_500).unwrap());
    let read = log.reader().read(Offset::ZERO, model.next(), 1 << 20).unwrap();
    assert!(read.len() == 2 && whole > 2, "{} of {whole}", read.len());
    let refused = log.reader().read(Offset::new(2), model.next(), 1 << 20).unwrap_err();
    let ReadError::Corruption(damage) = refused else { panic!("{refused}") };
    assert_eq!(damage.file, log_path(0));
    assert_eq!(damage.defect, Defect::Unreadable);
    assert_eq!(log.reader().read(Offset::new(3), Offset::new(4), 1 << 20).unwrap().len(), 1);
}

#[test]
fn an_unreadable_index_is_rebuilt() {
    let disk = faulty(36);
    let (mut log, model, config) = four_per_segment(&disk, 14);
    let end = log.flush().unwrap();
    drop(log);
    for kind in ["index", "timeindex"] {
        disk.make_sector_unreadable(&dir().join(format!("{:020}.{kind}", 4)), 0);
    }
    let log = open(&disk, &config, 0, end);
    assert_holds(&log, &model, Offset::ZERO);
}
