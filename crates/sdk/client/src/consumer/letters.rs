//! Remembers which messages above a partition's position already have a dead letter.
//!
//! A message that waits for a retry holds the position, so the next owner receives all later
//! messages again. The offsets are therefore stored with the position, as the word `dead=7+2,3+1`.
//! Each run has its distance from the end of the previous run, and its length: here 7, 8 and 12.
//!
//! After a recovery or a restore, an offset may belong to another event, and a dead letter may be
//! lost. So the offsets count only together with the word from [`scope`].

use std::collections::BTreeSet;

use quipu_types::TopicId;

const PREFIX: &str = "dead=";
/// No run is added to a text of this size. The scope and the crash notes need the rest.
const TEXT_BYTES_MAX: usize = 1_400;
/// Bounds the memory for a stored text, which any client can write.
const PARSED_MAX: usize = 32_768;

#[derive(Clone, Debug, Default)]
pub(super) struct Letters {
    offsets: BTreeSet<u64>,
    /// Counts the additions.
    version: u64,
    stored_version: u64,
}

/// What one commit stores.
#[derive(Clone, Debug)]
pub(super) struct LetterNote {
    runs: String,
    version: u64,
}

impl LetterNote {
    /// It follows the crash notes, and is empty or starts with a space.
    pub(super) fn text(&self, scope: impl FnOnce() -> String) -> String {
        if self.runs.is_empty() {
            return String::new();
        }
        format!("{} {}", self.runs, scope())
    }
}

/// A recovery changes the cluster's id, a restore the topic's id, and a reset the position.
pub(super) fn scope(cluster_id: &str, topic: TopicId, position: u64) -> String {
    format!("in={cluster_id}/{topic}@{position}")
}

impl Letters {
    /// Parses the metadata of a position. Other text, or another scope, yields no offsets.
    pub(super) fn parse(metadata: &str, scope: &str) -> Self {
        if !metadata.split(' ').any(|word| word == scope) {
            return Self::default();
        }

        let runs = metadata.split(' ').find_map(|word| word.strip_prefix(PREFIX));
        Self { offsets: runs.and_then(parse_runs).unwrap_or_default(), ..Self::default() }
    }

    pub(super) fn contains(&self, offset: u64) -> bool {
        self.offsets.contains(&offset)
    }

    pub(super) fn add(&mut self, offset: u64) {
        self.offsets.insert(offset);
        self.version += 1;
    }

    pub(super) fn is_stored(&self) -> bool {
        self.version == self.stored_version
    }

    pub(super) fn note(&self, position: u64) -> LetterNote {
        let offsets = Vec::from_iter(self.offsets.range(position..).copied());
        let mut text = String::new();
        let mut end = 0;
        for run in offsets.chunk_by(|offset, next| offset + 1 == *next) {
            if text.len() >= TEXT_BYTES_MAX {
                break;
            }
            let separator = if text.is_empty() { format!(" {PREFIX}") } else { ",".to_owned() };
            text += &format!("{separator}{}+{}", run[0] - end, run.len());
            end = run[0] + run.len() as u64;
        }
        LetterNote { runs: text, version: self.version }
    }

    pub(super) fn record_commit(&mut self, position: u64, note: &LetterNote) {
        self.offsets = self.offsets.split_off(&position);
        self.stored_version = note.version;
    }
}

fn parse_runs(text: &str) -> Option<BTreeSet<u64>> {
    let mut offsets = BTreeSet::new();
    let mut end: u64 = 0;
    for run in text.split(',') {
        let (distance, length) = run.split_once('+')?;
        let start = end.checked_add(distance.parse().ok()?)?;
        end = start.checked_add(length.parse().ok()?)?;
        let room = PARSED_MAX - offsets.len();
        offsets.extend((start..end).take(room));
    }
    Some(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offsets_from_the_position_on_survive_a_round_trip() {
        let letters = Letters { offsets: [2, 7, 8, 12].into(), ..Letters::default() };

        let text = letters.note(5).text(|| "in=a".to_owned());

        assert_eq!(text, " dead=7+2,3+1 in=a");
        assert_eq!(Letters::parse(&text, "in=a").offsets, BTreeSet::from([7, 8, 12]));
    }

    #[test]
    fn no_offset_survives_a_recovery_a_restore_or_a_reset() {
        let [topic, restored] = [1, 2].map(|byte| TopicId::from_bytes([byte; 16]));
        let letters = Letters { offsets: [70].into(), ..Letters::default() };

        let text = letters.note(50).text(|| scope("a", topic, 50));

        for other in [scope("b", topic, 50), scope("a", restored, 50), scope("a", topic, 5)] {
            assert!(!Letters::parse(&text, &other).contains(70), "{other}");
        }
    }

    #[test]
    fn text_and_memory_are_bounded() {
        let scattered = Letters { offsets: (0..9_000).step_by(2).collect(), ..Letters::default() };

        assert!(scattered.note(0).runs.len() < TEXT_BYTES_MAX + ",1+1".len());
        assert_eq!(Letters::parse("dead=0+99999999999 in=a", "in=a").offsets.len(), PARSED_MAX);
    }
}
