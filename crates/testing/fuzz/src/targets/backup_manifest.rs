//! The manifest of a backup, after decompression.

use quipu_backup::manifest::{Manifest, Partition, Topic};

use crate::{Seed, Verdict};

pub(crate) fn run(input: &[u8]) -> Verdict {
    let Ok(manifest) = Manifest::from_json(input) else { return Verdict::Refused };
    assert_eq!(Manifest::from_json(&encoded(&manifest)).as_ref(), Ok(&manifest));
    if manifest.check_complete().is_err() {
        return Verdict::Refused;
    }
    let bytes = manifest.bytes();
    for (_, id, partition) in manifest.partitions() {
        let mut next = partition.objects.first().map_or(partition.end, |first| first.start);
        assert!(next <= partition.log_start);
        for object in &partition.objects {
            assert!(object.start == next && object.end > next && object.bytes <= bytes);
            assert_eq!(object.name(id).matches('/').count(), 2, "the name stays in its folder");
            next = object.end;
        }
        assert_eq!(next, partition.end);
    }
    Verdict::Accepted
}

fn encoded(manifest: &Manifest) -> Vec<u8> {
    serde_json::to_vec(manifest).expect("a manifest can be encoded")
}

pub(crate) fn seeds() -> Vec<Seed> {
    let topics = vec![Topic { partitions: vec![Partition::default()], ..Topic::default() }];
    vec![("ok-empty", encoded(&Manifest { version: 1, topics, ..Manifest::default() }))]
}
