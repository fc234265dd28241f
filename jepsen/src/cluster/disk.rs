//! A node's storage: a plain directory or a small dedicated file system, optionally under a FUSE
//! layer that can lose writes and return errors.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::command::{run, text};
use super::layer::{FILLER, Layer};

/// Allocation sizes for filling a disk, decreasing to a single block.
const FILLER_BYTES: [u64; 3] = [64 << 20, 1 << 20, 4 << 10];

/// A node's storage.
#[derive(Debug)]
pub(crate) struct Disk {
    dir: PathBuf,
    own: Option<Own>,
    // Must be dropped before the underlying file system is unmounted.
    layer: Option<Layer>,
}

/// A dedicated file system.
#[derive(Debug)]
struct Own {
    image: PathBuf,
    /// The mount point: the node's directory, or the backing directory of the layer if there is
    /// one.
    mounted: PathBuf,
}

impl Disk {
    /// Uses a plain directory as the disk.
    pub(crate) fn plain(dir: &Path) -> Result<Self> {
        std::fs::create_dir_all(dir)?;
        Ok(Self { dir: dir.to_owned(), own: None, layer: None })
    }

    /// Creates an ext4 file system in a sparse file under `home`, optionally with a FUSE layer on
    /// top.
    pub(crate) fn mounted(home: &Path, bytes: u64, has_layer: bool) -> Result<Self> {
        let (dir, image) = (home.join("disk"), home.join("image"));
        let mounted = if has_layer { home.join("below") } else { dir.clone() };
        std::fs::create_dir_all(&dir)?;
        std::fs::create_dir_all(&mounted)?;
        File::create(&image)?.set_len(bytes)?;
        // Reserve no blocks for root, so that a full disk is also full for root.
        run("mkfs.ext4", &["-q", "-F", "-m", "0", text(&image)?])?;
        let own = Own { image, mounted };
        own.mount()?;
        let mut disk = Self { dir, own: Some(own), layer: None };
        if has_layer {
            disk.layer = Some(Layer::over(&disk.own()?.mounted, &disk.dir)?);
        }
        Ok(disk)
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The FUSE layer that loses writes and injects errors.
    pub(crate) fn layer(&self) -> Result<&Layer> {
        self.layer.as_ref().context("the disk has no FUSE layer")
    }

    fn own(&self) -> Result<&Own> {
        self.own.as_ref().context("the disk is a plain directory")
    }

    /// Copies the disk image as it is now. The copy does not include unflushed writes.
    pub(crate) fn copy(&self) -> Result<PathBuf> {
        let image = &self.own()?.image;
        let copy = image.with_extension("copy");
        run("cp", &["--sparse=always", text(image)?, text(&copy)?])?;
        Ok(copy)
    }

    /// Copies a directory of the disk to a place outside it, and returns that place.
    pub(crate) fn copy_out(&self, dir: &Path) -> Result<PathBuf> {
        let copy = self.dir.with_extension("out");
        run("cp", &["-a", text(dir)?, text(&copy)?])?;
        Ok(copy)
    }

    /// Creates a second disk under `home` with the same contents. For an image, only flushed data
    /// is copied. The disk must not be written to during the copy.
    pub(crate) fn duplicate(&self, home: &Path) -> Result<Self> {
        let dir = home.join("disk");
        std::fs::create_dir_all(home)?;
        if self.own.is_none() {
            run("cp", &["-a", text(&self.dir)?, text(&dir)?])?;
            return Ok(Self { dir, own: None, layer: None });
        }
        std::fs::create_dir_all(&dir)?;
        let own = Own { image: home.join("image"), mounted: dir.clone() };
        std::fs::rename(self.copy()?, &own.image)?;
        own.mount()?;
        Ok(Self { dir, own: Some(own), layer: None })
    }

    /// Replaces the disk with a copy, as if power had been lost when the copy was taken. The disk
    /// must not be in use.
    pub(crate) fn replace(&self, copy: &Path) -> Result<()> {
        Ok(std::fs::remove_file(self.exchange(copy)?)?)
    }

    /// Like [`Self::replace`], but returns the previous image so that it can be restored.
    pub(crate) fn exchange(&self, copy: &Path) -> Result<PathBuf> {
        let own = self.own()?;
        // `copy` may be the image that the previous exchange set aside.
        let (next, before) = (own.image.with_extension("next"), own.image.with_extension("before"));
        std::fs::rename(copy, &next)?;
        self.layer.as_ref().map_or(Ok(()), Layer::unmount)?;
        run("umount", &[text(&own.mounted)?])?;
        std::fs::rename(&own.image, &before)?;
        std::fs::rename(&next, &own.image)?;
        own.mount()?;
        self.layer.as_ref().map_or(Ok(()), Layer::mount)?;
        Ok(before)
    }

    /// Fills the disk completely and returns the number of bytes allocated.
    pub(crate) fn fill(&self) -> Result<u64> {
        let filler = File::create(self.filler()?)?;
        let mut taken = 0;
        for piece in FILLER_BYTES {
            loop {
                match rustix::fs::fallocate(&filler, FallocateFlags::empty(), taken, piece) {
                    Ok(()) => taken += piece,
                    Err(Errno::NOSPC) => break,
                    Err(error) => return Err(error).context("fill the disk"),
                }
            }
        }
        Ok(taken)
    }

    /// The disk space used by the node's files, in bytes.
    pub(crate) fn taken(&self) -> Result<u64> {
        self.du(&[])
    }

    /// The same without the partitions of one topic, and without the old data of rebuilds, which
    /// stays until an operator deletes it.
    pub(crate) fn taken_without(&self, topic_id: &str) -> Result<u64> {
        self.du(&["--exclude=quarantine", &format!("--exclude={topic_id}-*")])
    }

    fn du(&self, flags: &[&str]) -> Result<u64> {
        let mut args = vec!["-s", "-B1"];
        args.extend_from_slice(flags);
        args.push(text(&self.dir)?);
        let sum = run("du", &args)?;
        sum.split_whitespace().next().context("du printed no total")?.parse().context("du")
    }

    /// Bytes that are free.
    pub(crate) fn free(&self) -> Result<u64> {
        let state = rustix::fs::statvfs(&self.dir)?;
        Ok(state.f_bavail * state.f_frsize)
    }

    /// Undoes [`Self::fill`].
    pub(crate) fn clear(&self) -> Result<()> {
        std::fs::remove_file(self.filler()?).context("remove the file that fills the disk")
    }

    fn filler(&self) -> Result<PathBuf> {
        Ok(self.own()?.mounted.join(FILLER))
    }
}

impl Own {
    fn mount(&self) -> Result<()> {
        run("mount", &["-o", "loop", text(&self.image)?, text(&self.mounted)?]).map(drop)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        drop(self.layer.take());
        if let Some(own) = &self.own
            && let Ok(dir) = text(&own.mounted)
        {
            let _ = run("umount", &["-l", dir]);
        }
    }
}
