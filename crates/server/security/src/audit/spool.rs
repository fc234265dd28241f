//! The *spool*: the local file in which audit records wait until they are *shipped*, that is,
//! stored in the topic `__audit`. See `docs/formats/audit-spool.md`. All calls block.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quipu_audit::{Chain, ChainId, Head, Kind, LINE_BYTES_MAX, Line, Outcome, Record};
use quipu_disk::{Disk, DiskFile, OpenMode, write_atomic};
use quipu_types::TimestampMs;

use crate::metrics;

const RECORDS: &str = "records.jsonl";
const SHIPPED: &str = "shipped.json";
const DAMAGED: &str = "damaged.jsonl";
/// Maximum bytes of lines that are shipped in one batch. It is below a topic's default limit on the
/// size of a batch.
const BATCH_BYTES_MAX: usize = 2 * LINE_BYTES_MAX;
/// Shipped lines are removed by rewriting the file. To keep rewrites rare, each must remove at
/// least `Limit::bytes` divided by this number.
const REWRITE_DIVISOR: usize = 16;

/// The size limit of the spool, and which records may exceed it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    /// Maximum bytes of records that are not yet in the topic.
    pub(super) bytes: usize,
    /// Whether logins and administrative calls are stored beyond the limit. New ones are then
    /// rejected while the file is full, so only the calls in progress exceed the limit.
    pub(super) keeps_admitted: bool,
}

/// The progress of a spool. The counts of bytes only grow while the process runs.
#[derive(Clone, Debug, Default)]
pub(super) struct Status {
    /// The bytes that were flushed to the file.
    pub(super) written_bytes: usize,
    /// The bytes that are in the topic.
    pub(super) shipped_bytes: usize,
    /// Whether the file is at its limit, or cannot be written.
    pub(super) is_full: bool,
    /// The last record of each chain that is known to be in the topic.
    pub(super) heads: BTreeMap<ChainId, Head>,
}

/// The local file of audit records.
#[derive(Debug)]
pub(super) struct Spool {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Box<dyn DiskFile>,
    /// A second file, which identifies the last shipped line, so that a restart need not ship the
    /// earlier lines again.
    marker: Box<dyn DiskFile>,
    limit: Limit,
    chain: Chain,
    /// The length of the flushed lines.
    flushed_bytes: usize,
    /// The length of the lines that are in the topic.
    shipped_bytes: usize,
    /// The bytes that were removed from the start of the file since it was opened.
    removed_bytes: usize,
    heads: BTreeMap<ChainId, Head>,
    /// The number of lost records that no record of the kind `lost` has reported yet.
    lost_records: u64,
    /// Whether the file has a record that says that records are being lost.
    is_loss_recorded: bool,
    has_write_failed: bool,
}

/// The lines at the start of a file that are complete, intact and correctly chained.
#[derive(Default)]
struct IntactPrefix {
    bytes: usize,
    /// The length of the lines that are in the topic.
    shipped_bytes: usize,
    /// The last record of each chain that is in the topic.
    shipped_heads: BTreeMap<ChainId, Head>,
    last_head: Option<Head>,
}

impl IntactPrefix {
    /// Finds the intact prefix of a file's `contents`. `reported` identifies records that are known
    /// to be in the topic; all lines up to one of them count as shipped.
    fn scan(contents: &[u8], reported: &[Head]) -> Self {
        let mut prefix = Self::default();
        for text in contents.split_inclusive(|byte| *byte == b'\n') {
            let Some(json) = text.strip_suffix(b"\n") else { break };
            let Ok(line) = Line::parse(json) else { break };
            let is_chained =
                line.seq == 1 || prefix.last_head.is_none_or(|last| last.hash == line.prev);
            if !line.is_intact() || !is_chained {
                break;
            }

            prefix.bytes += text.len();
            // A file that was shortened starts with its last shipped record.
            let starts_shortened_file = prefix.last_head.is_none() && line.seq > 1;
            if starts_shortened_file || reported.contains(&line.head()) {
                prefix.shipped_bytes = prefix.bytes;
                prefix.shipped_heads.insert(line.chain, line.head());
            }
            prefix.last_head = Some(line.head());
        }
        prefix
    }

    fn ends_before(&self, head: &Head) -> bool {
        self.last_head.is_some_and(|last| head.chain == last.chain && head.seq > last.seq)
    }
}

impl Spool {
    /// Opens or creates the files in `dir`, and removes a torn write. The chain continues unless
    /// records of it may be missing from the file; then `new_chain` starts. `reported` are heads
    /// that are in the topic. Also returns why records are missing, if some may be.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        limit: Limit,
        new_chain: ChainId,
        mut reported: Vec<Head>,
    ) -> io::Result<(Self, Option<String>)> {
        disk.create_dir_all(dir)?;
        let path = dir.join(RECORDS);
        let file = open_or_create(&*disk, &path)?;
        let marker = open_or_create(&*disk, &dir.join(SHIPPED))?;
        // The marker may be empty or torn. Ignoring it is safe: at worst, records are shipped
        // twice.
        if let Ok(head) = serde_json::from_slice::<Head>(&read_all(&*marker)?) {
            reported.push(head);
        }

        let contents = read_all(&*file)?;
        let intact = IntactPrefix::scan(&contents, &reported);
        let end = intact.bytes;
        // If the bytes after the intact prefix have no line end, they are a torn write. If they
        // contain a complete line, the file is damaged.
        let rest = &contents[end..];
        let problem = if rest.contains(&b'\n') {
            write_atomic(&*disk, &dir.join(DAMAGED), rest)?;
            Some(format!("{RECORDS} was damaged after byte {end}; the rest is in {DAMAGED}"))
        } else if reported.iter().any(|head| intact.ends_before(head)) {
            Some(format!("{RECORDS} ends before records that the topic already has"))
        } else {
            None
        };

        // Remove the invalid rest, and flush what remains: the previous process may have exited
        // between a write and its flush, and only flushed records may be shipped.
        file.set_len(to_u64(end))?;
        file.sync_data()?;
        disk.sync_dir(dir)?;
        disk.sync_dir(dir.parent().unwrap_or(dir))?;

        let chain = match intact.last_head {
            Some(head) if problem.is_none() => Chain::resume(head),
            _ => Chain::new(new_chain),
        };
        let spool = Self {
            disk,
            path,
            file,
            marker,
            limit,
            chain,
            flushed_bytes: end,
            shipped_bytes: intact.shipped_bytes,
            removed_bytes: 0,
            heads: intact.shipped_heads,
            lost_records: 0,
            is_loss_recorded: false,
            has_write_failed: false,
        };
        Ok((spool, problem))
    }

    pub(super) fn status(&self) -> Status {
        Status {
            written_bytes: self.removed_bytes + self.flushed_bytes,
            shipped_bytes: self.removed_bytes + self.shipped_bytes,
            is_full: self.has_write_failed || !self.has_space(0),
            heads: self.heads.clone(),
        }
    }

    /// Whether the last write has failed, as on a full disk.
    pub(super) const fn has_write_failed(&self) -> bool {
        self.has_write_failed
    }

    fn has_space(&self, unwritten_bytes: usize) -> bool {
        self.flushed_bytes - self.shipped_bytes + unwritten_bytes < self.limit.bytes
    }

    fn may_exceed_limit(&self, record: &Record) -> bool {
        let is_admitted = matches!(record.kind, Kind::Login | Kind::Admin | Kind::Access)
            && record.outcome != Outcome::Failed;
        matches!(record.kind, Kind::Node | Kind::Lost) || (is_admitted && self.limit.keeps_admitted)
    }

    /// Counts records that cannot be stored. The next record of the kind `lost` includes them.
    pub(super) fn count_lost(&mut self, count: u64) {
        self.lost_records += count;
        metrics::audit_lost(count);
    }

    /// Stores and flushes records. A record that does not fit or cannot be written counts as lost.
    ///
    /// # Errors
    /// The flush failed. The spool must not be used again.
    pub(super) fn append(&mut self, records: Vec<Record>, now: TimestampMs) -> io::Result<()> {
        // The spool's chain advances only if the write succeeds.
        let mut chain = self.chain.clone();
        let mut text = String::new();
        let mut kinds = Vec::new();
        for record in records {
            if self.has_space(text.len()) || self.may_exceed_limit(&record) {
                kinds.push(record.kind);
                push_lines(&mut text, &mut chain, record);
            } else {
                self.count_lost(1);
            }
        }

        // The first loss is recorded immediately, because a crash would erase the count.
        let has_space = self.has_space(text.len());
        let must_record_loss = self.lost_records > 0
            && (has_space || !self.is_loss_recorded || kinds.contains(&Kind::Node));
        if must_record_loss {
            let mut loss = Record::new(now, Kind::Lost, Outcome::Failed);
            loss.count = Some(self.lost_records);
            loss.detail = Some("the node's audit file was full or could not be written".to_owned());
            push_lines(&mut text, &mut chain, loss);
        }
        if text.is_empty() {
            return Ok(());
        }

        if let Err(error) = self.file.write_all_at(text.as_bytes(), to_u64(self.flushed_bytes)) {
            if !self.has_write_failed {
                tracing::error!(path = %self.path.display(), %error, "cannot write audit records");
            }
            self.has_write_failed = true;
            // If this fails too, the next write or the next start deals with the partial write.
            drop(self.file.set_len(to_u64(self.flushed_bytes)));
            self.count_lost(to_u64(kinds.len()));
            return Ok(());
        }
        self.file.sync_data()?;

        for kind in kinds {
            metrics::audit_recorded(kind);
        }
        self.chain = chain;
        self.has_write_failed = false;
        self.flushed_bytes += text.len();
        self.is_loss_recorded = !has_space && (self.is_loss_recorded || must_record_loss);
        if must_record_loss {
            self.lost_records = 0;
        }
        Ok(())
    }

    /// The oldest lines that are not in the topic, without their line ends.
    pub(super) fn unshipped(&self) -> io::Result<Vec<Bytes>> {
        let mut buffer = vec![0; BATCH_BYTES_MAX.min(self.flushed_bytes - self.shipped_bytes)];
        self.file.read_exact_at(&mut buffer, to_u64(self.shipped_bytes))?;

        // A line that the end of the buffer cuts off is left for the next call.
        let bytes = Bytes::from(buffer);
        Ok(bytes
            .split_inclusive(|byte| *byte == b'\n')
            .filter_map(|line| line.strip_suffix(b"\n"))
            .map(|line| bytes.slice_ref(line))
            .collect())
    }

    /// Notes that the lines from [`Self::unshipped`] are in the topic, and may remove them.
    ///
    /// # Errors
    /// The file may have been replaced. The spool must not be used again.
    pub(super) fn mark_shipped(&mut self, lines: &[Bytes]) -> io::Result<()> {
        let Some(last_line) = lines.last() else { return Ok(()) };
        self.shipped_bytes += lines.iter().map(|line| line.len() + 1).sum::<usize>();

        let heads: Vec<Head> =
            lines.iter().filter_map(|line| Some(Line::parse(line).ok()?.head())).collect();
        if let Some(head) = heads.last() {
            // A failure is safe to ignore: with an old marker, a restart ships records twice.
            drop(self.write_marker(head));
        }
        self.heads.extend(heads.into_iter().map(|head| (head.chain, head)));

        // The last shipped line stays, because the chain continues from it.
        let obsolete_bytes = self.shipped_bytes - last_line.len() - 1;
        let kept_bytes = self.flushed_bytes - obsolete_bytes;
        if obsolete_bytes >= kept_bytes && obsolete_bytes >= self.limit.bytes / REWRITE_DIVISOR {
            self.remove_prefix(obsolete_bytes)?;
        }
        Ok(())
    }

    fn write_marker(&self, head: &Head) -> io::Result<()> {
        let json = serde_json::to_vec(head).expect("a head has only strings and numbers");
        self.marker.write_all_at(&json, 0)?;
        self.marker.set_len(to_u64(json.len()))
    }

    /// Replaces the file with a copy that lacks its first `obsolete_bytes`.
    fn remove_prefix(&mut self, obsolete_bytes: usize) -> io::Result<()> {
        let mut rest = vec![0; self.flushed_bytes - obsolete_bytes];
        self.file.read_exact_at(&mut rest, to_u64(obsolete_bytes))?;
        let write_result = write_atomic(&*self.disk, &self.path, &rest);
        self.file = self.disk.open(&self.path, OpenMode::ReadWrite)?;
        match write_result {
            Ok(()) => {
                self.flushed_bytes = rest.len();
                self.shipped_bytes -= obsolete_bytes;
                self.removed_bytes += obsolete_bytes;
                Ok(())
            }
            // The rewrite failed, for example on a full disk, but the old file is still in place
            // and remains usable.
            Err(_) if self.file.len()? >= to_u64(self.flushed_bytes) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Appends a record to a chain, and the record's lines to `text`.
fn push_lines(text: &mut String, chain: &mut Chain, record: Record) {
    for line in chain.append(record) {
        text.push_str(line.as_str());
        text.push('\n');
    }
}

fn open_or_create(disk: &dyn Disk, path: &Path) -> io::Result<Box<dyn DiskFile>> {
    disk.open(path, if disk.exists(path)? { OpenMode::ReadWrite } else { OpenMode::CreateNew })
}

fn read_all(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

fn to_u64(count: usize) -> u64 {
    u64::try_from(count).expect("a length fits in 64 bits")
}

#[cfg(test)]
mod tests;
