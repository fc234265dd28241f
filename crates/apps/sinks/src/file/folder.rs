//! The files of one partition, which contain each record once.
//!
//! A file is named after the offset that follows the previous file, and is created only if that
//! name is free. Two writers therefore compete for the same name, even if compaction or retention
//! gave them different first records. A record below that offset is skipped only if the files
//! contain the same record, because a restored or recreated topic uses offsets again.
//! Offsets that no file covers, such as those before the first file, are filled in the same way.

use bytes::{Buf, Bytes};
use futures::TryStreamExt;
use quipu_client::framework::wall;
use quipu_client::{Codec, TimestampMs, TopicPartition};
use quipu_compression::{CompressError, compress, decompress};
use quipu_objects::Objects;
use quipu_runtime::{JobLost, run_blocking};
use quipu_types::limits::DECOMPRESSED_BYTES_MAX;
use serde::Deserialize;
use serde_json::value::RawValue;

const SUFFIX: &str = ".jsonl.zst";
/// A temporary file of this age belongs to a writer that has crashed.
const PARTIAL_AGE_MS: i64 = 3_600_000;
/// The limit for reading a file. Compression can make data slightly larger.
const COMPRESSED_BYTES_MAX: u64 = 2 * DECOMPRESSED_BYTES_MAX as u64;

#[derive(Debug, thiserror::Error)]
pub(super) enum AppendError {
    #[error(
        "the files in {folder} go beyond offset {offset}, but do not contain its event, as after a \
         restore or for a recreated topic; move the topic's folder away, or change `to`"
    )]
    Diverged { folder: String, offset: u64 },
    #[error("{0} is damaged, or was not written by a sink; move it away")]
    Damaged(String),
    #[error(transparent)]
    Objects(#[from] quipu_objects::Error),
    #[error(transparent)]
    Compress(#[from] CompressError),
    #[error(transparent)]
    Lost(#[from] JobLost),
}

pub(super) struct Folder {
    objects: Objects,
    path: String,
    /// The offset after the file that this process wrote last.
    end: Option<u64>,
}

/// The offsets that the next file may cover.
struct Vacancy {
    start: u64,
    /// The start of the following file, if there is one.
    end: Option<u64>,
}

/// The fields of a line that identify its record.
#[derive(Deserialize)]
struct Line<'a> {
    offset: u64,
    timestamp: &'a str,
    #[serde(borrow)]
    key: &'a RawValue,
    #[serde(borrow)]
    value: &'a RawValue,
}

impl Folder {
    pub(super) fn new(objects: Objects, name: &TopicPartition) -> Self {
        Self { objects, path: format!("{}/partition={}", name.topic, name.partition), end: None }
    }

    /// Stores the lines that no file contains yet. They must be in the order of their offsets.
    pub(super) async fn append(&mut self, mut lines: Bytes) -> Result<(), AppendError> {
        let mut conflicting_start = None;
        while let Some((first, last)) = offsets(&lines) {
            // The end is unknown from here until a write succeeds.
            let known_end = self.end.take();
            let Vacancy { start, end } = if known_end == Some(first) {
                Vacancy { start: first, end: None }
            } else {
                self.skip_stored(&mut lines, first).await?
            };
            if lines.is_empty() {
                break;
            }

            let name = self.name(start);
            if conflicting_start == Some(start) {
                // This name is in use, but reading the folder again did not advance past it.
                return Err(AppendError::Damaged(self.objects.url(&name)));
            }

            let bytes = end.map_or(lines.len(), |end| bytes_below(&lines, end));
            let plain = lines.slice(..bytes);
            let content = run_blocking(move || compress(Codec::Zstd, &plain)).await??;
            let is_created = self.objects.create(&name, content).await?;
            if !is_created {
                conflicting_start = Some(start);
                continue;
            }

            lines.advance(bytes);
            if end.is_none() {
                self.end = Some(last + 1);
            }
        }
        Ok(())
    }

    /// Removes the leading lines that are stored, and returns where the next line belongs.
    async fn skip_stored(&self, lines: &mut Bytes, first: u64) -> Result<Vacancy, AppendError> {
        let abandoned_before = TimestampMs::new(wall().get() - PARTIAL_AGE_MS);
        self.objects.delete_partial(&self.path, abandoned_before).await?;

        let mut end = first;
        for start in self.starts_from(first).await? {
            let Some((next, _)) = offsets(lines) else { break };
            if next < start {
                return Ok(Vacancy { start: end, end: Some(start) });
            }

            let name = self.name(start);
            let damaged = || AppendError::Damaged(self.objects.url(&name));
            let compressed = self.objects.get(&name, COMPRESSED_BYTES_MAX).await?;
            let file =
                run_blocking(move || decompress(Codec::Zstd, &compressed, DECOMPRESSED_BYTES_MAX))
                    .await?
                    .map_err(|_| damaged())?;
            end = offsets(&file).and_then(|(_, last)| last.checked_add(1)).ok_or_else(damaged)?;

            let mut stored_lines = parse(&file).map(|(line, _)| line);
            let mut skipped_bytes = 0;
            for (line, bytes) in parse(lines).take_while(|(line, _)| line.offset < end) {
                let Line { offset, .. } = line;
                let stored_line = stored_lines.find(|it| it.offset >= offset);
                if stored_line != Some(line) {
                    let folder = self.objects.url(&self.path);
                    return Err(AppendError::Diverged { folder, offset });
                }
                skipped_bytes += bytes;
            }
            lines.advance(skipped_bytes);
        }
        Ok(Vacancy { start: end, end: None })
    }

    /// The offsets in the names of the file that may contain `offset`, and of all later files.
    async fn starts_from(&self, offset: u64) -> Result<Vec<u64>, AppendError> {
        let mut containing_start = None;
        let mut starts = Vec::new();
        let mut entries = std::pin::pin!(self.objects.list(&self.path));
        while let Some(entry) = entries.try_next().await? {
            let Some(start) = self.start_of(&entry.name) else { continue };
            if start > offset {
                starts.push(start);
            } else {
                containing_start = containing_start.max(Some(start));
            }
        }

        if let Some(start) = containing_start {
            starts.push(start);
        }
        starts.sort_unstable();
        Ok(starts)
    }

    /// The inverse of [`Self::name`]. Returns `None` for any other name.
    fn start_of(&self, name: &str) -> Option<u64> {
        let digits = name.rsplit('/').next()?.strip_suffix(SUFFIX)?;
        let start = digits.parse().ok()?;
        if self.name(start) == name { Some(start) } else { None }
    }

    fn name(&self, start: u64) -> String {
        format!("{}/{start:020}{SUFFIX}", self.path)
    }
}

impl PartialEq for Line<'_> {
    fn eq(&self, other: &Self) -> bool {
        let fields = |it: &Self| (it.offset, it.timestamp, it.key.get(), it.value.get());
        fields(self) == fields(other)
    }
}

/// Each valid line, with its length.
fn parse(lines: &[u8]) -> impl DoubleEndedIterator<Item = (Line<'_>, usize)> {
    let lines = lines.split_inclusive(|byte| *byte == b'\n');
    lines.filter_map(|line| Some((serde_json::from_slice(line).ok()?, line.len())))
}

/// The length of the lines whose offsets are below `end`.
fn bytes_below(lines: &[u8], end: u64) -> usize {
    parse(lines).take_while(|(line, _)| line.offset < end).map(|(_, bytes)| bytes).sum()
}

/// The first and the last offset.
fn offsets(lines: &[u8]) -> Option<(u64, u64)> {
    let (first, _) = parse(lines).next()?;
    let (last, _) = parse(lines).next_back()?;
    Some((first.offset, last.offset))
}

#[cfg(test)]
mod tests {
    use tempfile::{TempDir, tempdir};

    use super::*;

    async fn open(dir: &TempDir) -> Folder {
        let objects = Objects::open(dir.path().to_str().unwrap()).await.unwrap();
        Folder::new(objects, &TopicPartition::new("fees", 0))
    }

    fn lines(offsets: &[u64], value: u8) -> Bytes {
        let rest = format!(r#""timestamp":"","key":null,"value":[{value}]"#);
        String::from_iter(offsets.iter().map(|it| format!("{{\"offset\":{it},{rest}}}\n"))).into()
    }

    #[tokio::test]
    async fn two_writers_with_other_boundaries_and_gaps_store_each_record_once() {
        let dir = tempdir().unwrap();
        let mut old = open(&dir).await;
        let mut new = open(&dir).await;
        old.append(lines(&[3, 4, 5], 0)).await.unwrap();
        new.append(lines(&[4, 5, 6, 7], 0)).await.unwrap();
        old.append(lines(&[6, 7, 9], 0)).await.unwrap();
        new.append(lines(&[3, 7], 0)).await.unwrap();
        new.append(lines(&[9, 12], 0)).await.unwrap();
        assert_eq!(new.starts_from(0).await.unwrap(), [3, 6, 8, 10]);
        let files = [3, 6, 8, 10].map(|it| std::fs::read(dir.path().join(new.name(it))).unwrap());
        let all = files.map(|it| decompress(Codec::Zstd, &it.into(), 1 << 10).unwrap()).concat();
        assert_eq!(all, lines(&[3, 4, 5, 6, 7, 9, 12], 0));
    }

    #[tokio::test]
    async fn a_reset_fills_in_the_records_before_the_first_file() {
        let dir = tempdir().unwrap();
        let mut folder = open(&dir).await;
        folder.append(lines(&[5, 6], 0)).await.unwrap();

        folder.append(lines(&[0, 1], 0)).await.unwrap();
        folder.append(lines(&[2, 3, 5, 6, 7], 0)).await.unwrap();

        let starts = [0, 2, 5, 7];
        assert_eq!(folder.starts_from(0).await.unwrap(), starts);
        let files = starts.map(|it| std::fs::read(dir.path().join(folder.name(it))).unwrap());
        let all = files.map(|it| decompress(Codec::Zstd, &it.into(), 1 << 10).unwrap()).concat();
        assert_eq!(all, lines(&[0, 1, 2, 3, 5, 6, 7], 0));
    }

    #[tokio::test]
    async fn a_record_is_skipped_only_if_a_readable_file_contains_it() {
        let dir = tempdir().unwrap();
        let mut folder = open(&dir).await;
        folder.append(lines(&[3, 5], 0)).await.unwrap();
        for other in [lines(&[5, 6], 1), lines(&[4], 0)] {
            assert!(matches!(folder.append(other).await, Err(AppendError::Diverged { .. })));
        }
        std::fs::write(dir.path().join(folder.name(3)), "damaged").unwrap();
        assert!(matches!(folder.append(lines(&[5], 0)).await, Err(AppendError::Damaged(_))));
    }
}
