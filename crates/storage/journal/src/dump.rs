//! Lists the frames of a journal for `quipu journal dump`.

use std::fmt;
use std::path::Path;

use quipu_disk::Disk;
use quipu_types::{EntryId, ShardId};

use crate::frame::{Frame, Header, read_header};
use crate::recovery::{later_frames, load};
use crate::{Damage, JournalFileId, JournalPosition, OpenError};

/// One frame, or a position at which there is no valid frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DumpLine {
    pub position: JournalPosition,
    /// The frame's header fields, or `None` at the end of a file's frames.
    pub frame: Option<DumpFrame>,
    /// The damage found at this position, if any. At the end of a file's frames, this is the reason
    /// why no frame follows.
    pub damage: Option<Damage>,
}

/// The fields of a frame's header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DumpFrame {
    /// The kind of the frame: start, entry, vote, committed, truncate, purge, remove or mark.
    pub kind: &'static str,
    /// The Raft group, for kinds that belong to one.
    pub shard: Option<ShardId>,
    /// Term and index, where the kind has them.
    pub id: EntryId,
    /// Bytes of the payload.
    pub payload_bytes: u32,
    /// The byte up to which the file was durable when this frame was written.
    pub durable: u64,
    /// The byte after the frame.
    pub end: u64,
    /// Whether recovery would not reach this frame because an earlier one is damaged.
    pub is_cut_off: bool,
}

/// Calls `visit` for every frame of every file in `dir`, in order. It changes nothing and takes no
/// lock, so it may see partial writes of a running journal.
///
/// # Errors
/// `Io` if a file or the directory cannot be read. Damage is reported as a line, not as an error.
pub fn dump(disk: &dyn Disk, dir: &Path, visit: &mut dyn FnMut(DumpLine)) -> Result<(), OpenError> {
    let io_error =
        |action, path: &Path, source| OpenError::Io { action, path: path.to_owned(), source };
    let entries = disk.read_dir(dir).map_err(|error| io_error("list", dir, error))?;
    for id in entries.iter().filter_map(|entry| JournalFileId::from_file_name(&entry.name)) {
        let path = dir.join(id.file_name());
        let bytes = load(disk, &path).map_err(|error| io_error("read", &path, error))?;
        dump_file(&bytes, id, visit);
    }
    Ok(())
}

fn dump_file(bytes: &[u8], file: JournalFileId, visit: &mut dyn FnMut(DumpLine)) {
    let mut byte = 0;
    let damage = loop {
        match Frame::read(bytes, file, byte) {
            Ok(Frame { header, .. }) => {
                visit(DumpLine {
                    position: header.position,
                    frame: Some(describe(&header)),
                    damage: None,
                });
                byte = header.end();
            }
            Err(damage) => break damage,
        }
    };

    // If the header is invalid too, `damage` has the reason.
    let frame = read_header(bytes, file, byte).ok().map(|header| describe(&header));
    visit(DumpLine { position: JournalPosition { file, byte }, frame, damage: Some(damage) });

    for header in later_frames(bytes, file, byte) {
        let frame = DumpFrame { is_cut_off: true, ..describe(&header) };
        visit(DumpLine { position: header.position, frame: Some(frame), damage: None });
    }
}

fn describe(header: &Header) -> DumpFrame {
    let meta = header.meta;
    DumpFrame {
        kind: meta.kind.name(),
        shard: meta.kind.has_shard().then_some(meta.shard),
        id: meta.id,
        payload_bytes: header.payload_bytes,
        durable: header.durable_end,
        end: header.end(),
        is_cut_off: false,
    }
}

impl fmt::Display for DumpLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>26}", self.position.to_string())?;
        if let Some(frame) = &self.frame {
            write!(f, " {:<9}", frame.kind)?;
            match frame.shard {
                Some(shard) => write!(f, " shard {shard} id {}", frame.id)?,
                None => f.write_str(" -")?,
            }
            write!(f, " {} bytes, durable {}", frame.payload_bytes, frame.durable)?;
            if frame.is_cut_off {
                f.write_str(", cut off")?;
            }
        }
        match self.damage {
            Some(damage) => write!(f, " [{damage}]"),
            None => Ok(()),
        }
    }
}
