//! The file in which records wait until they are in the topic: `docs/formats/audit-spool.md`.
//! All calls block.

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
/// A batch has at most this many bytes of lines, which is below a topic's default limit.
const BATCH_BYTES_MAX: usize = 2 * LINE_BYTES_MAX;

/// How many bytes may wait, and which records may exceed that.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    /// The limit for the records that are not yet in the topic.
    pub(super) bytes: usize,
    /// Logins and acts are rejected while the file is full, so only those in progress exceed it.
    pub(super) keeps_admitted: bool,
}

/// The progress of a spool. The counts of bytes only grow while the process runs.
#[derive(Clone, Debug, Default)]
pub(super) struct Status {
    /// The bytes that were flushed to the file.
    pub(super) written: usize,
    /// The bytes that are in the topic.
    pub(super) shipped: usize,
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
    marker: Box<dyn DiskFile>,
    limit: Limit,
    chain: Chain,
    /// The length of the flushed lines.
    end: usize,
    /// The length of the lines that are in the topic.
    shipped: usize,
    /// The bytes that were removed from the start of the file since it was opened.
    removed: usize,
    heads: BTreeMap<ChainId, Head>,
    /// Lost records that no record counts yet.
    lost: u64,
    /// Whether the file has a record that says that records are being lost.
    is_loss_recorded: bool,
    has_write_failed: bool,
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
        let file = open(&*disk, &path)?;
        let marker = open(&*disk, &dir.join(SHIPPED))?;
        reported.extend(serde_json::from_slice::<Head>(&read_all(&*marker)?).ok());

        let bytes = read_all(&*file)?;
        let mut last = None::<Head>;
        let mut end = 0;
        let mut shipped = 0;
        let mut heads = BTreeMap::new();
        for text in bytes.split_inclusive(|byte| *byte == b'\n') {
            let line = text.strip_suffix(b"\n").and_then(|text| Line::parse(text).ok());
            let follows = |line: &Line| line.seq == 1 || last.is_none_or(|it| it.hash == line.prev);
            let Some(line) = line.filter(|line| line.is_intact() && follows(line)) else { break };
            end += text.len();
            // A file that was shortened starts with its last shipped record.
            if reported.contains(&line.head()) || (last.is_none() && line.seq > 1) {
                shipped = end;
                heads.insert(line.chain, line.head());
            }
            last = Some(line.head());
        }

        let is_ahead = |it: &Head| last.is_some_and(|at| it.chain == at.chain && it.seq > at.seq);
        let problem = if bytes[end..].contains(&b'\n') {
            write_atomic(&*disk, &dir.join(DAMAGED), &bytes[end..])?;
            Some(format!("{RECORDS} was damaged after byte {end}; the rest is in {DAMAGED}"))
        } else if reported.iter().any(is_ahead) {
            Some(format!("{RECORDS} ends before records that the topic already has"))
        } else {
            None
        };

        // The last process may have exited between a write and its flush.
        file.set_len(wide(end))?;
        file.sync_data()?;
        disk.sync_dir(dir)?;
        disk.sync_dir(dir.parent().unwrap_or(dir))?;

        let chain = last.filter(|_| problem.is_none()).map(Chain::resume);
        let spool = Self {
            disk,
            path,
            file,
            marker,
            limit,
            chain: chain.unwrap_or_else(|| Chain::new(new_chain)),
            end,
            shipped,
            removed: 0,
            heads,
            lost: 0,
            is_loss_recorded: false,
            has_write_failed: false,
        };
        Ok((spool, problem))
    }

    pub(super) fn status(&self) -> Status {
        Status {
            written: self.removed + self.end,
            shipped: self.removed + self.shipped,
            is_full: self.has_write_failed || !self.has_space(0),
            heads: self.heads.clone(),
        }
    }

    /// Whether the last write has failed, as on a full disk.
    pub(super) const fn has_write_failed(&self) -> bool {
        self.has_write_failed
    }

    fn has_space(&self, unwritten: usize) -> bool {
        self.end - self.shipped + unwritten < self.limit.bytes
    }

    /// Counts records that cannot be stored. The next record of the kind `lost` includes them.
    pub(super) fn count_lost(&mut self, count: u64) {
        self.lost += count;
        metrics::audit_lost(count);
    }

    /// Stores and flushes records. Those that do not fit, or cannot be written, are counted as lost.
    ///
    /// # Errors
    /// The flush failed. The spool must not be used again.
    pub(super) fn append(&mut self, records: Vec<Record>, now: TimestampMs) -> io::Result<()> {
        let mut chain = self.chain.clone();
        let mut text = String::new();
        let mut kinds = Vec::new();
        let mut add = |text: &mut String, record| {
            for line in chain.append(record) {
                text.extend([line.as_str(), "\n"]);
            }
        };

        for record in records {
            let is_admitted = matches!(record.kind, Kind::Login | Kind::Admin | Kind::Access)
                && record.outcome != Outcome::Failed;
            if self.has_space(text.len())
                || matches!(record.kind, Kind::Node | Kind::Lost)
                || (is_admitted && self.limit.keeps_admitted)
            {
                kinds.push(record.kind);
                add(&mut text, record);
            } else {
                self.count_lost(1);
            }
        }

        // The first loss is recorded immediately, because a crash would erase the count.
        let has_space = self.has_space(text.len());
        let records_loss =
            self.lost > 0 && (has_space || !self.is_loss_recorded || kinds.contains(&Kind::Node));
        if records_loss {
            let lost = Record::new(now, Kind::Lost, Outcome::Failed);
            let detail = Some("the node's audit file was full or could not be written".to_owned());
            add(&mut text, Record { count: Some(self.lost), detail, ..lost });
        }
        if text.is_empty() {
            return Ok(());
        }

        if let Err(error) = self.file.write_all_at(text.as_bytes(), wide(self.end)) {
            if !std::mem::replace(&mut self.has_write_failed, true) {
                tracing::error!(path = %self.path.display(), %error, "cannot write audit records");
            }
            // If this fails too, the next write or the next start deals with the partial write.
            drop(self.file.set_len(wide(self.end)));
            self.count_lost(wide(kinds.len()));
            return Ok(());
        }
        self.file.sync_data()?;

        for kind in kinds {
            metrics::audit_recorded(kind);
        }
        self.chain = chain;
        self.has_write_failed = false;
        self.end += text.len();
        self.is_loss_recorded = !has_space && (self.is_loss_recorded || records_loss);
        if records_loss {
            self.lost = 0;
        }
        Ok(())
    }

    /// The oldest lines that are not in the topic, without their line ends.
    pub(super) fn unshipped(&self) -> io::Result<Vec<Bytes>> {
        let mut bytes = vec![0; BATCH_BYTES_MAX.min(self.end - self.shipped)];
        self.file.read_exact_at(&mut bytes, wide(self.shipped))?;
        let bytes = Bytes::from(bytes);
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let lines = lines.filter_map(|line| line.strip_suffix(b"\n"));
        Ok(lines.map(|line| bytes.slice_ref(line)).collect())
    }

    /// Notes that the lines from [`Self::unshipped`] are in the topic, and may remove them.
    ///
    /// # Errors
    /// The file may have been replaced. The spool must not be used again.
    pub(super) fn mark_shipped(&mut self, lines: &[Bytes]) -> io::Result<()> {
        let Some(last) = lines.last() else { return Ok(()) };
        self.shipped += lines.iter().map(|line| line.len() + 1).sum::<usize>();

        let heads: Vec<Head> =
            lines.iter().filter_map(|it| Some(Line::parse(it).ok()?.head())).collect();
        if let Some(head) = heads.last() {
            let json = serde_json::to_vec(head).expect("a head has only strings and numbers");
            // Without the marker, records are only sent twice.
            let written = self.marker.write_all_at(&json, 0);
            drop(written.and_then(|()| self.marker.set_len(wide(json.len()))));
        }
        self.heads.extend(heads.into_iter().map(|head| (head.chain, head)));

        // The last shipped line stays, because the chain continues from it.
        let obsolete = self.shipped - last.len() - 1;
        if obsolete < (self.limit.bytes / 16).max(self.end - obsolete) {
            return Ok(());
        }

        let mut rest = vec![0; self.end - obsolete];
        self.file.read_exact_at(&mut rest, wide(obsolete))?;
        let replaced = write_atomic(&*self.disk, &self.path, &rest);
        self.file = self.disk.open(&self.path, OpenMode::ReadWrite)?;
        match replaced {
            Ok(()) => {
                self.end = rest.len();
                self.shipped -= obsolete;
                self.removed += obsolete;
                Ok(())
            }
            // The old file is still in place, as on a full disk.
            Err(_) if self.file.len()? >= wide(self.end) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

fn open(disk: &dyn Disk, path: &Path) -> io::Result<Box<dyn DiskFile>> {
    disk.open(path, if disk.exists(path) { OpenMode::ReadWrite } else { OpenMode::CreateNew })
}

fn read_all(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

fn wide(count: usize) -> u64 {
    u64::try_from(count).expect("a length fits in 64 bits")
}

#[cfg(test)]
mod tests;
