//! Quarantine of a directory whose node lost its Raft state: the old data is moved aside, and the
//! node continues with replica ids that were never used.
//!
//! Each step is persisted before the next one begins, so the rebuild resumes after a crash at any
//! point:
//! 1. The intent to rebuild is recorded. From then on the old data is never opened, even if it
//!    becomes readable again, because the cluster may already have replaced the node's replica ids.
//! 2. The new replica id is recorded together with the name of the quarantine folder.
//! 3. The subdirectories are moved. A subdirectory that already exists in the quarantine folder
//!    counts as moved.
//! 4. Once the new journal is on disk, the rebuild is marked complete.
//!
//! A subdirectory on its own disk is a mount point and cannot be renamed. Its contents are moved to
//! a folder on that same disk instead. The path of that folder is written to a note file in the
//! quarantine folder. The note has the subdirectory's name in upper case.

use std::io;
use std::path::Path;

use quipu_disk::{DirEntry, Disk, write_atomic};
use quipu_types::{ByteCount, ClusterId, DirectoryId, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::file::VersionFile;
use super::{
    CONTENTS, Identity, IdentityError, JOURNAL, QUARANTINE, VERSION_FILE, exists, stays_on_disk,
};
use crate::metrics;

/// The file that records why a quarantine folder was created.
const REASON_FILE: &str = "REASON";
/// The quarantine folder for the data of a removed node that has joined again.
const REMOVED_FOLDER: &str = "removed";

/// The stage of a rebuild. Persisted; never reuse a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Rebuild {
    /// The node is requesting a new replica id. The cluster may already have granted the id, so the
    /// old data must not be used.
    Asking,
    /// The node has its new id, and the old data is being moved into this quarantine folder.
    Moving {
        /// The folder's name.
        folder: String,
    },
}

impl Identity {
    /// This node's replica id in the metadata group. The cluster may still list replicas with lower
    /// ids for this node. Those replicas have lost their Raft state and are never opened on this
    /// node again.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        let file = self.file();
        file.replica.unwrap_or_else(|| ReplicaId::new(file.node.get()))
    }

    /// Whether the node was rebuilt, so that its replica id in the metadata group differs from its
    /// node id.
    #[must_use]
    pub fn is_rebuilt(&self) -> bool {
        self.file().replica.is_some()
    }

    /// The stage of the rebuild, if one is in progress.
    #[must_use]
    pub fn rebuild(&self) -> Option<Rebuild> {
        self.file().rebuild.clone()
    }

    /// Durably records that the node is requesting new replica ids and must never open its old data
    /// again. Blocks.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn note_asking(&self) -> Result<(), IdentityError> {
        self.change(|file| file.rebuild = Some(Rebuild::Asking))?;
        quipu_failpoint::hit("metadata.rebuild.asking");
        Ok(())
    }

    /// Records the id that the cluster granted, and the folder that the old data will be moved
    /// into. Blocks.
    ///
    /// # Errors
    /// Fails on a disk error. The id must then be requested again.
    pub fn note_granted(
        &self,
        replica: ReplicaId,
        folder: String,
        why: &str,
    ) -> Result<(), IdentityError> {
        quipu_failpoint::hit("metadata.rebuild.granted");
        let disk = &*self.inner.disk;
        let target = self.quarantine().join(&folder);
        disk.create_dir_all(&target).map_err(|error| io_error(&target, error))?;

        let reason = target.join(REASON_FILE);
        let text = format!("{why}\n");
        write_atomic(disk, &reason, text.as_bytes()).map_err(|error| io_error(&reason, error))?;

        self.change(|file| {
            file.replica = Some(replica);
            file.rebuild = Some(Rebuild::Moving { folder });
        })?;
        quipu_failpoint::hit("metadata.rebuild.noted");
        Ok(())
    }

    /// Gives the directory of a removed node a new identity without a node id. The data is moved to
    /// quarantine as in steps 3 and 4, where it replaces that of an earlier removal. Blocks.
    pub(crate) fn renew(&self, removed_by: ClusterId) -> Result<(), IdentityError> {
        let mut rebuild = self.rebuild();
        if self.is_member() {
            // After `quipu recover`, the data may have events that the new cluster lacks, so no later
            // removal may replace it.
            let own_cluster = self.cluster();
            let folder = if own_cluster == removed_by {
                REMOVED_FOLDER.to_owned()
            } else {
                format!("{REMOVED_FOLDER}-{own_cluster}")
            };

            // A subdirectory on its own disk has its own quarantine.
            for subdirectory in CONTENTS {
                self.delete_folder(&self.dir().join(subdirectory).join(QUARANTINE), &folder)?;
            }
            self.delete_folder(&self.quarantine(), &folder)?;

            let previous = self.file().encode();
            self.save_in_quarantine(&folder, VERSION_FILE, &previous)?;
            rebuild = Some(Rebuild::Moving { folder });
        }

        self.change(|file| {
            let directory = DirectoryId::new(Uuid::new_v4());
            *file = VersionFile::new(NodeId::UNASSIGNED, directory, file.starts.current());
            file.rebuild = rebuild;
        })
    }

    /// Durably deletes a folder of `parent`, if it exists.
    fn delete_folder(&self, parent: &Path, folder: &str) -> Result<(), IdentityError> {
        let disk = &*self.inner.disk;
        let path = parent.join(folder);
        if !exists(disk, &path)? {
            return Ok(());
        }
        disk.remove_dir_all(&path).map_err(|error| io_error(&path, error))?;
        disk.sync_dir(parent).map_err(|error| io_error(&path, error))
    }

    /// Moves any remaining old data into its quarantine folder and returns the folder's name. Does
    /// nothing unless a rebuild is in the `Moving` stage. Blocks.
    ///
    /// # Errors
    /// Fails on a disk error. Call it again to resume.
    pub fn move_aside(&self) -> Result<Option<String>, IdentityError> {
        let Some(Rebuild::Moving { folder }) = self.rebuild() else { return Ok(None) };
        let disk = &*self.inner.disk;
        let target = self.quarantine().join(&folder);
        disk.create_dir_all(&target).map_err(|error| io_error(&target, error))?;

        // Move every subdirectory. The identity and the saved clock state are plain files, so they
        // stay.
        let entries = disk.read_dir(self.dir()).map_err(|error| io_error(self.dir(), error))?;
        for entry in &entries {
            let is_data = entry.is_dir || CONTENTS.contains(&entry.name.as_str());
            if !is_data || stays_on_disk(&entry.name) {
                continue;
            }
            // If the name exists in both places, the old directory was already moved, and the one
            // in the data directory is new.
            if exists(disk, &target.join(&entry.name))? {
                continue;
            }
            self.move_dir(entry, &folder)?;
            quipu_failpoint::hit("metadata.rebuild.moved");
        }

        disk.sync_dir(&target).map_err(|error| io_error(&target, error))?;
        disk.sync_dir(self.dir()).map_err(|error| io_error(self.dir(), error))?;
        quipu_failpoint::hit("metadata.rebuild.aside");
        Ok(Some(folder))
    }

    /// Moves one directory aside. If it is on its own disk, that disk must be mounted: data created
    /// in the bare mount point would be hidden when the disk is mounted later.
    fn move_dir(&self, entry: &DirEntry, folder: &str) -> Result<(), IdentityError> {
        let disk = &*self.inner.disk;
        let name = entry.name.as_str();
        let source = self.dir().join(name);
        let target = self.quarantine().join(folder);
        let target_on_own_disk = source.join(QUARANTINE).join(folder);
        let note_file = target.join(name.to_uppercase());
        let disk_missing = || match name {
            JOURNAL => IdentityError::NoJournal { dir: self.dir().to_owned() },
            _ => io_error(&source, io::Error::other("its disk is missing: mount it")),
        };

        if exists(disk, &note_file)? {
            return if exists(disk, &target_on_own_disk)? { Ok(()) } else { Err(disk_missing()) };
        }
        if name == JOURNAL
            && disk.read_dir(&source).map_err(|error| io_error(&source, error))?.is_empty()
        {
            return Err(disk_missing());
        }

        // Treat a symbolic link like a mount point: leave it in place, so that the new data is
        // stored on the disk that the link points to.
        if entry.is_dir {
            let Err(error) = disk.rename(&source, &target.join(name)) else { return Ok(()) };
            // A mount point that belongs to root fails the permission check before it is found
            // busy.
            let is_mount_point = matches!(
                error.kind(),
                io::ErrorKind::ResourceBusy | io::ErrorKind::PermissionDenied
            );
            if !is_mount_point {
                return Err(io_error(&source, error));
            }
        }
        empty_mount_point(disk, &source, &target_on_own_disk, &note_file)
            .map_err(|error| io_error(&source, error))
    }

    /// Ends the rebuild once a new journal is on disk. The node then starts like any other. Blocks.
    ///
    /// # Errors
    /// Fails on a disk error. The next start resumes the rebuild.
    pub fn end_rebuild(&self) -> Result<(), IdentityError> {
        quipu_failpoint::hit("metadata.rebuild.end.before");
        self.change(|file| file.rebuild = None)?;
        if self.is_rebuilt() {
            metrics::count_quarantine();
        }
        quipu_failpoint::hit("metadata.rebuild.end.after");
        Ok(())
    }

    /// Estimates how much data must be fetched from other nodes, as the size of the partition
    /// files. Blocks.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn bytes_to_fetch(&self) -> Result<ByteCount, IdentityError> {
        let partitions = self.dir().join("partitions");
        let bytes = bytes_below(&*self.inner.disk, &partitions);
        bytes.map(ByteCount::new).map_err(|error| io_error(&partitions, error))
    }

    pub(super) fn dir(&self) -> &Path {
        self.inner.path.parent().unwrap_or(&self.inner.path)
    }

    fn quarantine(&self) -> std::path::PathBuf {
        self.dir().join(QUARANTINE)
    }
}

/// Moves the contents of a mounted disk into a folder on the same disk, then writes `note_file`.
/// This is safe to repeat, because the node writes no new data to that disk until the note exists.
fn empty_mount_point(
    disk: &dyn Disk,
    mount_point: &Path,
    target: &Path,
    note_file: &Path,
) -> io::Result<()> {
    disk.create_dir_all(target)?;
    for entry in disk.read_dir(mount_point)? {
        if !stays_on_disk(&entry.name) {
            disk.rename(&mount_point.join(&entry.name), &target.join(&entry.name))?;
        }
    }
    disk.sync_dir(target)?;
    disk.sync_dir(mount_point)?;
    write_atomic(disk, note_file, format!("{}\n", target.display()).as_bytes())
}

fn bytes_below(disk: &dyn Disk, dir: &Path) -> io::Result<u64> {
    if !disk.exists(dir)? {
        return Ok(0);
    }
    let mut bytes = 0;
    for entry in disk.read_dir(dir)?.into_iter().filter(|entry| !stays_on_disk(&entry.name)) {
        bytes += if entry.is_dir { bytes_below(disk, &dir.join(entry.name))? } else { entry.bytes };
    }
    Ok(bytes)
}

fn io_error(path: &Path, error: io::Error) -> IdentityError {
    IdentityError::Io { path: path.to_owned(), error }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;

    use quipu_disk::{Faults, FaultyDisk, OpenMode};
    use quipu_runtime::seeds;

    use super::*;

    const DIR: &str = "/data";
    /// The subdirectories that are moved. The last name represents a directory added by a later
    /// release.
    const MOVED: [&str; 5] = [JOURNAL, "meta", "partitions", "snapshots", "schemas"];
    const NEW: ReplicaId = ReplicaId::new(1 << 33);

    fn put(disk: &FaultyDisk, name: &str, text: &str) {
        let path = Path::new(DIR).join(name);
        disk.create_dir_all(path.parent().unwrap()).unwrap();
        write_atomic(disk, &path, text.as_bytes()).unwrap();
    }

    fn get(disk: &FaultyDisk, path: &Path) -> Option<String> {
        let file = disk.open(path, OpenMode::Read).ok()?;
        let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
        file.read_exact_at(&mut bytes, 0).unwrap();
        Some(String::from_utf8(bytes).unwrap())
    }

    fn open(disk: &FaultyDisk) -> Result<Identity, IdentityError> {
        Identity::open(Arc::new(disk.clone()), Path::new(DIR), NodeId::new(2), None)
    }

    /// A member's directory.
    fn member(seed: u64) -> FaultyDisk {
        let disk = FaultyDisk::new(seed, Faults::default());
        let identity = open(&disk).unwrap();
        for name in MOVED {
            put(&disk, &format!("{name}/deep/file"), &format!("old {name}"));
        }
        identity.adopt_cluster(ClusterId::from_bytes([9; 16]), vec![]).unwrap();
        drop(identity);
        disk
    }

    /// Runs a node's complete startup sequence. Returns false if the power was cut.
    fn start(disk: &FaultyDisk) -> bool {
        let Ok(identity) = open(disk) else { return false };
        if identity.rebuild().is_none() && identity.replica() == NEW {
            return true;
        }
        if !matches!(identity.rebuild(), Some(Rebuild::Moving { .. })) {
            let folder = format!("start-{}", identity.incarnation());
            let is_granted = identity.note_asking().is_ok()
                && identity.note_granted(NEW, folder, "a bit flipped").is_ok();
            if !is_granted {
                return false;
            }
        }
        identity.move_aside().is_ok()
            && new_journal(disk).is_ok()
            && identity.end_rebuild().is_ok()
            && !disk.is_dead()
    }

    fn new_journal(disk: &FaultyDisk) -> io::Result<()> {
        let journal = Path::new(DIR).join(JOURNAL);
        disk.create_dir_all(&journal)?;
        write_atomic(disk, &journal.join("new"), b"new journal")
    }

    /// Finds the old data of the subdirectory `name`. The data must exist exactly once: in its
    /// original place or in a quarantine folder.
    fn place(disk: &FaultyDisk, name: &str, context: &str) -> PathBuf {
        let quarantine = Path::new(DIR).join(QUARANTINE);
        let folders = disk.read_dir(&quarantine).unwrap_or_default();
        let mut roots: Vec<PathBuf> =
            folders.iter().map(|folder| quarantine.join(&folder.name)).collect();
        roots.push(DIR.into());
        let expected = Some(format!("old {name}"));
        roots.retain(|root| get(disk, &root.join(name).join("deep/file")) == expected);
        assert_eq!(roots.len(), 1, "{context}: {name} is in {roots:?}");
        roots.remove(0)
    }

    #[test]
    fn a_renewed_directory_keeps_only_its_latest_data_aside_despite_a_power_cut() {
        let rejoin = |disk: &FaultyDisk| {
            let identity =
                Identity::open(Arc::new(disk.clone()), Path::new(DIR), None, None).ok()?;
            if identity.is_member() {
                identity.renew(identity.cluster()).ok()?;
            }
            identity.move_aside().ok()?;
            new_journal(disk).ok()?;
            identity.end_rebuild().ok().map(|()| identity)
        };
        let aside = Path::new(DIR).join("quarantine/removed");
        for seed in seeds(0..240) {
            let disk = member(seed);
            let old = open(&disk).unwrap().directory();
            put(&disk, "quarantine/removed/journal/earlier", "of an earlier removal");
            disk.set_faults(Faults { power_cut_at: Some(1 + seed % 80), ..Faults::default() });
            drop(rejoin(&disk));
            let disk = disk.power_cut();
            let identity = rejoin(&disk).unwrap();
            assert!(identity.node() == NodeId::UNASSIGNED && identity.directory() != old);
            assert!(MOVED.iter().all(|name| place(&disk, name, "renewed") == aside), "seed {seed}");
            assert!(!disk.exists(&aside.join("journal/earlier")).unwrap(), "seed {seed}");
        }
    }

    /// After a power cut at any point, no data is lost, no old data remains in the directories that
    /// the rebuilt node uses, and the next start completes the rebuild.
    #[test]
    fn a_rebuild_resumes_after_a_power_cut_at_any_step() {
        let mut cuts = 0;
        for seed in seeds(0..600) {
            let mut disk = member(seed);
            disk.set_faults(Faults { power_cut_at: Some(1 + seed % 60), ..Faults::default() });
            let mut starts = 0;
            while !start(&disk) {
                starts += 1;
                assert!(starts < 10, "seed {seed}: the rebuild does not finish");
                cuts += 1;
                disk = if seed % 3 == 0 { disk.restart() } else { disk.power_cut() };
                let identity = open(&disk).unwrap();
                let context = format!("seed {seed}, {:?}", identity.rebuild());
                for name in MOVED {
                    let is_here = place(&disk, name, &context) == Path::new(DIR);
                    let is_new = identity.replica() == NEW && identity.rebuild().is_none();
                    assert!(
                        !(is_here && is_new),
                        "{context}: the rebuilt node still has the old {name}"
                    );
                    let has_begun = matches!(identity.rebuild(), Some(Rebuild::Moving { .. }));
                    assert!(is_here || is_new || has_begun, "{context}: {name} moved too early");
                }
                // Cut the power again while the node resumes.
                if starts == 1 && seed % 2 == 0 {
                    let again = Faults { power_cut_at: Some(1 + seed % 13), ..Faults::default() };
                    disk.set_faults(again);
                }
            }
            let disk = disk.power_cut();
            let identity = open(&disk).unwrap();
            assert_eq!((identity.replica(), identity.rebuild()), (NEW, None), "seed {seed}");
            let root = place(&disk, JOURNAL, "at the end");
            assert!(MOVED.iter().all(|name| place(&disk, name, "at the end") == root));
            assert_eq!(get(&disk, &root.join(REASON_FILE)), Some("a bit flipped\n".to_owned()));
            let journal = Path::new(DIR).join(JOURNAL);
            assert_eq!(get(&disk, &journal.join("new")), Some("new journal".to_owned()));
        }
        assert!(cuts > 300, "{cuts} cuts");
    }

    #[test]
    fn a_journal_on_its_own_disk_must_be_mounted() {
        let disk = member(3);
        let identity = open(&disk).unwrap();
        identity.note_granted(NEW, "aside".to_owned(), "why").unwrap();
        let journal = Path::new(DIR).join(JOURNAL);
        // The journal disk is not mounted: first before the move, then after it.
        disk.remove_dir_all(&journal).unwrap();
        disk.create_dir_all(&journal).unwrap();
        let refused = || matches!(identity.move_aside(), Err(IdentityError::NoJournal { .. }));
        assert!(refused());
        put(&disk, &format!("{QUARANTINE}/aside/JOURNAL"), "there");
        assert!(refused());
        put(&disk, &format!("{JOURNAL}/{QUARANTINE}/aside/1.journal"), "old");
        assert_eq!(identity.move_aside().unwrap(), Some("aside".to_owned()));
        assert!(disk.exists(&journal.join(QUARANTINE)).unwrap(), "a mount point cannot be renamed");
    }

    /// The test uses symbolic links instead of mount points, because mounting needs privileges.
    #[test]
    fn every_directory_on_its_own_disk_is_quarantined_on_that_disk() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("data");
        let identity = Identity::open(quipu_disk::real(), &dir, NodeId::new(2), None).unwrap();
        let names = &MOVED[..4];
        for name in names {
            std::fs::create_dir_all(scratch.path().join(name).join("lost+found")).unwrap();
            std::os::unix::fs::symlink(scratch.path().join(name), dir.join(name)).unwrap();
            std::fs::write(dir.join(name).join("old"), "old").unwrap();
        }
        identity.note_granted(NEW, "aside".to_owned(), "why").unwrap();
        identity.move_aside().unwrap();
        assert_eq!(identity.bytes_to_fetch().unwrap(), ByteCount::new(0));
        // A rebuild that resumes leaves new data in place.
        std::fs::write(dir.join("journal/new"), "new").unwrap();
        identity.move_aside().unwrap();
        assert!(dir.join("journal/new").exists());
        for name in names {
            let note = dir.join("quarantine/aside").join(name.to_uppercase());
            let aside = PathBuf::from(std::fs::read_to_string(note).unwrap().trim_end());
            assert!(aside.starts_with(dir.join(name)) && aside.join("old").exists(), "{name}");
            assert!(!dir.join(name).join("old").exists(), "{name}");
            assert!(dir.join(name).join("lost+found").exists(), "{name}");
        }
    }

    #[test]
    fn a_second_rebuild_has_a_folder_of_its_own() {
        let disk = member(1);
        assert!(start(&disk));
        let identity = open(&disk).unwrap();
        let newer = ReplicaId::new(NEW.get() + 9);
        identity.note_asking().unwrap();
        assert_eq!(
            identity.move_aside().unwrap(),
            None,
            "nothing is moved before the new id is granted"
        );
        identity.note_granted(newer, "second".to_owned(), "another bit").unwrap();
        assert_eq!(identity.move_aside().unwrap(), Some("second".to_owned()));
        new_journal(&disk).unwrap();
        identity.end_rebuild().unwrap();
        assert_eq!(identity.replica(), newer);
        let second = Path::new(DIR).join(QUARANTINE).join("second");
        assert_eq!(get(&disk, &second.join("journal/new")), Some("new journal".to_owned()));
        assert!(
            disk.exists(&Path::new(DIR).join(QUARANTINE).join("start-2/journal/deep/file"))
                .unwrap()
        );
    }

    #[test]
    fn a_missing_journal_is_no_error_during_a_rebuild() {
        let disk = member(2);
        let identity = open(&disk).unwrap();
        identity.note_granted(NEW, "aside".to_owned(), "why").unwrap();
        identity.move_aside().unwrap();
        drop(identity);
        assert_eq!(open(&disk).unwrap().bytes_to_fetch().unwrap(), ByteCount::new(0));
        open(&disk).unwrap().end_rebuild().unwrap();
        assert!(matches!(open(&disk), Err(IdentityError::NoJournal { .. })));
    }
}
