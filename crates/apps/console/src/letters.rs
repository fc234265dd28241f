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
/// Large dead letters end it earlier.
const BYTES_MAX: usize = 64 << 20;

pub(crate) struct Letters {
    pub(crate) extent: Extent,
    settled: BTreeMap<u32, Settled>,
    count: usize,
    bytes: usize,
}

impl Letters {
    pub(crate) async fn open(viewer: &Viewer, topic: &str) -> Result<Self> {
        let stored = viewer
            .admin
            .fetch_offsets(GROUP)
            .await?
            .into_iter()
            .filter(|(at, _)| *at.topic == *topic);
        let settled: BTreeMap<_, _> =
            stored.map(|(at, it)| (at.partition, Settled::new(it.offset, &it.metadata))).collect();

        let mut extent = Extent::of(viewer.client(), topic, &[]).await?;
        let offsets = settled.iter().map(|(partition, it)| (*partition, it.first_open())).collect();
        extent.start_at(&Cursor { topic: extent.id, offsets })?;
        Ok(Self { extent, settled, count: 0, bytes: 0 })
    }

    /// Whether a limit was reached.
    pub(crate) fn is_cut(&self) -> bool {
        self.count == LETTERS_MAX || self.bytes >= BYTES_MAX
    }

    /// Whether the topic is known to hold dead letters.
    pub(crate) fn is_marked(&self) -> bool {
        !self.settled.is_empty()
    }

    /// The next ones, or `None` at the end or at a limit.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<DeadLetter>>> {
        if self.extent.is_empty() || self.is_cut() {
            return Ok(None);
        }

        let mut records = self.extent.take(LETTERS_MAX).await?;
        records.retain(|it| {
            self.settled.get(&it.partition).is_none_or(|settled| !settled.is_settled(it.offset))
        });
        records.truncate(LETTERS_MAX - self.count);

        self.count += records.len();
        self.bytes += records.iter().map(quipu_insight::extent::size).sum::<usize>();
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

        let mut is_code = false;
        let words = error.split_whitespace().map(|word| {
            let names_code =
                ["http", "status", "code"].iter().any(|it| word.to_lowercase().starts_with(it));
            let is_id = !std::mem::replace(&mut is_code, names_code)
                && word.contains(|it: char| it.is_ascii_digit());
            if is_id { "…" } else { word }
        });

        let group = text(letter.group.as_deref());
        let topic = text(letter.topic.as_deref());
        Self {
            group,
            topic,
            error_type: text(letter.error_type.as_deref()),
            error: Vec::from_iter(words).join(" "),
        }
    }

    /// Its name in a URL.
    pub(crate) fn id(&self) -> String {
        format!("{:.16x}", Sha256::digest(format!("{self:?}")))
    }
}
