//! The changes and the formats of the list of objects.

use quipu_types::{ArchiveId, MoveId, Offset, PartitionId, Progress, TimestampMs};

use super::{
    ArchiveRefused, Catalog, Entry, ErasureProgress, InvalidCatalog, Location, NewCatalog,
    ObjectName, Section, SectionError,
};

const PAGE: &str = include_str!("../../../../../docs/formats/archive.md");

fn entry(start: u64, end: u64) -> Entry {
    Entry {
        start: Offset::new(start),
        end: Offset::new(end),
        version: 0,
        random: 0xAB,
        batch_bytes: 1_000,
        index_bytes: 64,
        digest: [0xDD; 32],
        max_timestamp: TimestampMs::new(7),
        retention_time: TimestampMs::new(6),
        written_at: TimestampMs::new(8),
        erasure: 2,
    }
}

/// A section with an object between each two of these offsets.
pub(crate) fn section(bounds: &[u64]) -> Section {
    let mut section = Section::default();
    for pair in bounds.windows(2) {
        section.append(entry(pair[0], pair[1]), Offset::new(bounds[0])).unwrap();
    }
    section
}

fn load(section: &Section, written: Option<NewCatalog>) -> Catalog {
    let written = written.unwrap();
    let reference = section.catalog().unwrap();
    assert_eq!(written.name, reference.name());
    Catalog::decode(&written.bytes, reference).unwrap()
}

/// The catalog has the offsets 10 to 20, and the section itself 20 to 30.
fn spilled() -> (Section, Catalog) {
    let mut section = section(&[10, 20]);
    let written = section.spill(&Catalog::default(), Offset::ZERO, 0xCD).unwrap();
    let catalog = load(&section, written);
    section.append(entry(20, 30), Offset::ZERO).unwrap();
    (section, catalog)
}

fn find(section: &Section, catalog: &Catalog, offset: u64) -> Option<Entry> {
    let offset = Offset::new(offset);
    match section.locate(offset)? {
        Location::Object(found) => Some(found),
        Location::Catalog(_) => Some(*catalog.find(offset).unwrap()),
    }
}

fn example(heading: &str) -> Vec<u8> {
    let after = PAGE.split_once(heading).unwrap().1;
    let block = after.split("```").nth(1).unwrap();
    let lines = block.lines().filter_map(|line| line.split('#').next());
    let digits = lines.flat_map(str::split_whitespace);
    digits.map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect()
}

#[test]
fn every_retained_offset_is_found_across_several_catalogs() {
    let log_start = Offset::new(5);
    let mut section = Section::default();
    let mut catalog = Catalog::default();
    for start in (0..200).step_by(2) {
        let next = entry(start, start + 2);
        if section.is_full() {
            assert_eq!(section.append(next, log_start), Err(SectionError::Full));
            let written = section.spill(&catalog, log_start, start).unwrap();
            catalog = load(&section, written);
        }
        section.append(next, log_start).unwrap();
    }

    assert_eq!(section.batch_bytes(), 98_000);
    for offset in 0..=200 {
        let start = offset - offset % 2;
        let expected = (4..200).contains(&offset).then(|| entry(start, start + 2));
        assert_eq!(find(&section, &catalog, offset), expected, "offset {offset}");
    }
}

#[test]
fn an_object_follows_the_previous_one_unless_the_offsets_between_are_trimmed() {
    let cases = [
        (entry(30, 40), 10, Some(10)),
        (entry(35, 40), 36, Some(35)),
        (entry(35, 40), 34, None),
        (entry(29, 40), 36, None),
        (entry(30, 30), 10, None),
        (Entry { version: 1, ..entry(30, 40) }, 10, None),
    ];
    for (next, log_start, expected_start) in cases {
        let (mut section, _) = spilled();
        let result = section.append(next, Offset::new(log_start));
        assert_eq!(result.is_ok().then(|| section.start().get()), expected_start, "{next:?}");
    }
}

#[test]
fn only_completely_trimmed_objects_are_dropped() {
    for (log_start, expected_start) in [(19, 10), (20, 20), (29, 20), (99, 30)] {
        let (mut section, _) = spilled();
        section.drop_trimmed(Offset::new(log_start));
        assert_eq!(section.start(), Offset::new(expected_start));
        assert_eq!(Section::decode(&section.encode()), Some(section));
    }
}

#[test]
fn an_entry_is_replaced_where_it_is_and_a_stale_catalog_cannot_undo_that() {
    let (mut section, stale) = spilled();
    let older = Entry { random: 1, ..entry(10, 20) };
    let newer = Entry { random: 2, ..entry(20, 30) };
    assert_eq!(section.replace(&[newer], &Catalog::default(), 3), Ok(None));

    let written = section.replace(&[older], &stale, 4).unwrap();
    let catalog = load(&section, written);
    assert_eq!(section.spill(&stale, Offset::ZERO, 5), Err(SectionError::WrongCatalog));

    for misfit in [entry(20, 29), entry(11, 20), entry(30, 40), Entry { version: 1, ..newer }] {
        let result = section.replace(&[entry(20, 30), misfit], &catalog, 6);
        assert_eq!(result, Err(SectionError::Misfit { name: misfit.name() }));
    }
    assert_eq!(find(&section, &catalog, 10), Some(older));
    assert_eq!(find(&section, &catalog, 20), Some(newer));
}

#[test]
fn a_proposal_needs_the_current_version_and_all_retained_offsets() {
    let current = section(&[10, 20]);
    let progress = Progress::new(Offset::new(15), Offset::new(30));
    let cases = [
        (section(&[10, 20]), Ok(1)),
        (section(&[10, 20, 30]), Ok(1)),
        (current.for_copy(Some(MoveId::new(1))), Err(ArchiveRefused::Version)),
        (section(&[10, 19]), Err(ArchiveRefused::Offsets)),
        (section(&[10, 20, 31]), Err(ArchiveRefused::Offsets)),
        (section(&[20, 30]), Err(ArchiveRefused::Offsets)),
    ];
    for (proposed, expected) in cases {
        let next = current.successor(&proposed, progress);
        assert_eq!(next.map(|next| next.version()), expected, "{proposed:?}");
    }
}

#[test]
fn the_bytes_are_those_of_the_documentation() {
    let (section, catalog) = spilled();
    let mut section = section.for_copy(Some(MoveId::new(9)));
    let searched_end = Offset::new(20);
    section.set_erasure(ErasureProgress { erasure: 3, searched_end, swept_round: Some(1) });

    assert_eq!(example("## Example of a catalog"), catalog.encode());
    let bytes = example("## Example of a section");
    assert_eq!(bytes, section.encode());
    assert_eq!(bytes.len(), section.encoded_bytes());
    assert_eq!(Section::decode(&bytes), Some(section));
}

#[test]
fn a_flipped_or_truncated_catalog_is_rejected() {
    let (section, catalog) = spilled();
    let reference = section.catalog().unwrap();
    let bytes = catalog.encode();
    for at in 0..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;
        assert_eq!(Catalog::decode(&flipped, reference), Err(InvalidCatalog::Digest));

        let truncated = Catalog::decode(&bytes[..at], reference);
        assert!(matches!(truncated, Err(InvalidCatalog::Size { .. })));
    }
}

#[test]
fn only_the_names_that_a_node_writes_are_parsed() {
    let (section, _) = spilled();
    for name in [section.entries()[0].name(), section.catalog().unwrap().name()] {
        let text = name.to_string();
        assert!(PAGE.contains(&name.path(ArchiveId::default(), PartitionId::default())), "{text}");
        assert_eq!(ObjectName::parse(&text), Some(name));

        for foreign in [format!("{text}.bak"), format!("0{text}"), format!("1-{text}")] {
            assert_eq!(ObjectName::parse(&foreign), None, "{foreign}");
        }
    }
}
