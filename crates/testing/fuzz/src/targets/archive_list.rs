//! Decoding the list of a partition's archived objects: a section, a catalog or a name.

use quipu_partition::archive::{Catalog, Entry, ObjectName, Section};
use quipu_types::Offset;

use crate::{Seed, Verdict};

pub(crate) fn run(input: &[u8]) -> Verdict {
    if let Some(section) = Section::decode(input) {
        assert_eq!(section.encoded_bytes(), input.len());
        assert_eq!(section.locate(section.start()).is_none(), section.is_empty());
        assert_eq!(section.locate(section.end()), None);
    } else if let Some(catalog) = Catalog::parse(input) {
        assert_eq!(catalog.encode(), input);
        for entry in catalog.entries() {
            assert_eq!(catalog.find(entry.start), Some(entry));
            assert_eq!(ObjectName::parse(&entry.name().to_string()), Some(entry.name()));
        }
    } else if ObjectName::parse(&String::from_utf8_lossy(input)).is_none() {
        return Verdict::Refused;
    }
    Verdict::Accepted
}

pub(crate) fn seeds() -> Vec<Seed> {
    let entry = Entry { end: Offset::new(10), ..Entry::default() };
    let mut section = Section::default();
    section.append(entry, Offset::ZERO).expect("the entry starts at 0");

    let spilled = section.spill(&Catalog::default(), Offset::ZERO, 1).expect("one entry fits");
    let catalog = spilled.expect("the entry is not trimmed");
    vec![
        ("ok-section", section.encode().to_vec()),
        ("ok-catalog", catalog.bytes.to_vec()),
        ("ok-name", entry.name().to_string().into_bytes()),
    ]
}
