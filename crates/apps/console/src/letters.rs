//! Reads the open dead letters of a topic, a few MiB at a time.

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::Record;
use quipu_gateway::Result;
use quipu_insight::decode::{Decoded, Decoder, Form};
use quipu_insight::extent::{Cursor, Extent};
use quipu_insight::filter::{Content, Filter};
use quipu_types::dead_letters::{GROUP, Settled};
use quipu_worker::DeadLetter;
use sha2::{Digest, Sha256};

use crate::viewer::Viewer;
use crate::{selection, shown};

/// The number of open dead letters that a page or a change covers.
pub(crate) const LETTERS_MAX: usize = 1_000;
/// Maximum total size of the dead letters that one page or one change reads.
const BYTES_MAX: usize = 64 << 20;
/// The longest value that a form edits.
const EDITED_BYTES_MAX: usize = 64 << 10;
/// The parameters of [`Letters::filtered`].
pub(crate) const PARAMETERS: [&str; 2] = ["q", "start"];

pub(crate) struct Letters {
    pub(crate) extent: Extent,
    /// If this is not empty, only the dead letters at these partitions and offsets are read.
    pub(crate) requested: BTreeSet<(u32, u64)>,
    /// The number of dead letters whose value the filter needs, but cannot decode.
    pub(crate) undecided_count: usize,
    /// The unsettled offsets of the whole topic. Some may have no record.
    pub(crate) open_count_max: u64,
    filter: Filter,
    decoder: Decoder,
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

        let mut open_count_max = 0;
        for (partition, range) in &extent.ranges {
            let settled = settled.get(partition).cloned().unwrap_or_default();
            open_count_max += settled.count_open(range.start, range.end);
        }
        Ok(Self {
            extent,
            open_count_max,
            requested: BTreeSet::new(),
            undecided_count: 0,
            filter: Filter::default(),
            decoder: viewer.session.decoder.clone(),
            settled,
            read_count: 0,
            read_bytes: 0,
        })
    }

    /// Those that match the filter `q`, from the cursor `start` on.
    pub(crate) async fn filtered(viewer: &Viewer, topic: &str) -> Result<Self> {
        let filter = selection::filter(viewer)?;
        let mut letters = Self { filter, ..Box::pin(Self::open(viewer, topic)).await? };
        if let Some(start) = viewer.get::<Cursor>("start")? {
            letters.extent.start_at(&start)?;
        }
        Ok(letters)
    }

    /// Whether reading has stopped before the end. It can continue at the start of `extent`.
    pub(crate) fn has_reached_limit(&self) -> bool {
        let is_too_large = self.read_bytes >= BYTES_MAX && self.requested.is_empty();
        !self.extent.is_empty() && (self.read_count == LETTERS_MAX || is_too_large)
    }

    pub(crate) fn is_open(&self, record: &Record) -> bool {
        self.settled.get(&record.partition).is_none_or(|it| !it.is_settled(record.offset))
    }

    /// Whether the topic is known to hold dead letters.
    pub(crate) fn is_dead_letter_topic(&self) -> bool {
        !self.settled.is_empty()
    }

    /// The next open dead letters, or `None` at the end or at a limit.
    pub(crate) async fn next_batch(&mut self) -> Result<Option<Vec<DeadLetter>>> {
        self.skip_to_requested();
        if self.extent.is_empty() || self.has_reached_limit() {
            return Ok(None);
        }

        let mut records = self.extent.take(LETTERS_MAX).await?;
        records.retain(|record| self.is_open(record));
        if !self.requested.is_empty() {
            records.retain(|record| self.requested.contains(&(record.partition, record.offset)));
        }
        self.read_bytes += records.iter().map(quipu_insight::extent::size).sum::<usize>();
        Box::pin(self.keep_matching(&mut records)).await;

        let wanted_count = LETTERS_MAX - self.read_count;
        if let Some(next) = records.get(wanted_count) {
            self.extent.ranges.entry(next.partition).and_modify(|it| it.start = next.offset);
        }
        records.truncate(wanted_count);
        self.read_count += records.len();
        Ok(Some(records.into_iter().map(DeadLetter::read).collect()))
    }

    /// Narrows each partition to its first and last requested offset that is still unread.
    fn skip_to_requested(&mut self) {
        if self.requested.is_empty() {
            return;
        }
        for (&partition, range) in &mut self.extent.ranges {
            let mut within = self.requested.range((partition, range.start)..(partition, range.end));
            *range = match (within.clone().next(), within.next_back()) {
                (Some(&(_, first)), Some(&(_, last))) => first..last + 1,
                _ => 0..0,
            };
        }
    }

    async fn keep_matching(&mut self, records: &mut Vec<Record>) {
        if self.filter.is_empty() {
            return;
        }
        let schemas = self.decoder.resolve(records).await;
        records.retain(|record| {
            let content = Content::new(record, &schemas);
            let is_match = self.filter.matches(&content);
            if !is_match && self.filter.obstacle(&content).is_some() {
                self.undecided_count += 1;
            }
            is_match
        });
    }
}

/// The source topic and the value of a dead letter, or why a form cannot edit it.
pub(crate) fn editable<'a>(
    letter: &'a DeadLetter,
    value: Option<&'a Decoded>,
) -> Result<(&'a str, &'a Decoded), &'static str> {
    let source = letter.topic.as_deref().ok_or("it does not name its source topic: discard it")?;
    let value = value.filter(|_| letter.has_event()).ok_or("it has no value to edit")?;
    if matches!(value.form, Form::Hex) || value.text.len() > EDITED_BYTES_MAX {
        return Err("its value is binary or above 64 KiB: download it, and use `quipu pub`");
    }
    Ok((source, value))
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
        quipu_types::hex(&Sha256::digest(format!("{self:?}"))[..8])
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
