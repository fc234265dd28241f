//! Reads the open dead letters of a topic, a few MiB at a time.

use std::collections::BTreeMap;

use quipu_gateway::Result;
use quipu_insight::extent::{Cursor, Extent};
use quipu_types::dead_letters::{GROUP, Settled};
use quipu_worker::DeadLetter;
use sha2::{Digest, Sha256};

use crate::shown;
use crate::viewer::Viewer;

/// The number of open dead letters that a page or a change covers.
pub(crate) const LETTERS_MAX: usize = 1_000;
/// Maximum total size of the dead letters that one page or one change reads.
const BYTES_MAX: usize = 64 << 20;

pub(crate) struct Letters {
    pub(crate) extent: Extent,
    settled: BTreeMap<u32, Settled>,
    read_count: usize,
    read_bytes: usize,
}

impl Letters {
    pub(crate) async fn open(viewer: &Viewer, topic: &str) -> Result<Self> {
        let mut settled = BTreeMap::new();
        for (partition, position) in viewer.admin.fetch_offsets(GROUP).await? {
            if *partition.topic == *topic {
                settled
                    .insert(partition.partition, Settled::new(position.offset, &position.metadata));
            }
        }

        let mut extent = Extent::of(viewer.client(), topic, &[]).await?;
        let offsets = settled.iter().map(|(partition, it)| (*partition, it.first_open())).collect();
        extent.start_at(&Cursor { topic: extent.id, offsets })?;
        Ok(Self { extent, settled, read_count: 0, read_bytes: 0 })
    }

    pub(crate) fn has_reached_limit(&self) -> bool {
        self.read_count == LETTERS_MAX || self.read_bytes >= BYTES_MAX
    }

    /// Whether the topic is known to hold dead letters.
    pub(crate) fn is_dead_letter_topic(&self) -> bool {
        !self.settled.is_empty()
    }

    /// The next open dead letters, or `None` at the end or at a limit.
    pub(crate) async fn next_batch(&mut self) -> Result<Option<Vec<DeadLetter>>> {
        if self.extent.is_empty() || self.has_reached_limit() {
            return Ok(None);
        }

        let mut records = self.extent.take(LETTERS_MAX).await?;
        records.retain(|record| {
            self.settled
                .get(&record.partition)
                .is_none_or(|settled| !settled.is_settled(record.offset))
        });
        records.truncate(LETTERS_MAX - self.read_count);

        self.read_count += records.len();
        self.read_bytes += records.iter().map(quipu_insight::extent::size).sum::<usize>();
        Ok(Some(records.into_iter().map(DeadLetter::read).collect()))
    }
}

/// What dead letters with the same cause have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cause {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) error_type: String,
    /// The message without the words that have digits, which are usually ids.
    pub(crate) error: String,
}

impl Cause {
    pub(crate) fn of(letter: &DeadLetter) -> Self {
        let text = |text: Option<&str>| shown::cut(text.unwrap_or_default(), 255);
        let error = text(letter.error.as_deref().or(Some("no error was recorded")));

        Self {
            group: text(letter.group.as_deref()),
            topic: text(letter.topic.as_deref()),
            error_type: text(letter.error_type.as_deref()),
            error: mask_ids(&error),
        }
    }

    /// Its name in a URL.
    pub(crate) fn id(&self) -> String {
        format!("{:.16x}", Sha256::digest(format!("{self:?}")))
    }
}

/// Replaces the words that have digits, except for status codes as in `HTTP 503`.
fn mask_ids(message: &str) -> String {
    let mut words = Vec::new();
    let mut expects_code = false;
    for word in message.split_whitespace() {
        let is_id = !expects_code && word.contains(|letter: char| letter.is_ascii_digit());
        words.push(if is_id { "…" } else { word });

        let lower_case = word.to_lowercase();
        expects_code = ["http", "status", "code"].iter().any(|label| lower_case.starts_with(label));
    }
    words.join(" ")
}
