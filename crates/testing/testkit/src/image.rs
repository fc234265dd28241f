//! Dedicated disks for tests: file systems in image files.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// An ext4 file system in a file, mounted until this value is dropped.
#[derive(Debug)]
pub struct Image {
    file: PathBuf,
    mounted: PathBuf,
}

impl Image {
    /// Creates and mounts a file system of size `bytes`, with no blocks reserved for root.
    ///
    /// # Errors
    /// If this process is not permitted to mount, or if the name of the calling test does not end
    /// in `_needs_root`. `cargo xtask test` skips tests by that name where it cannot mount.
    pub fn create(file: PathBuf, mounted: PathBuf, bytes: u64) -> Result<Self> {
        // The harness names each thread after its test, unless it runs them on the main thread.
        let test = std::thread::current().name().unwrap_or_default().to_owned();
        ensure!(
            test == "main" || test.ends_with("_needs_root"),
            "{test} mounts a file system, so its name must end in `_needs_root`"
        );
        File::create(&file)?.set_len(bytes)?;
        let image = Self { file, mounted };
        run("mkfs.ext4", &["-q", "-F", "-m", "0", text(&image.file)?])
            .and_then(|()| image.mount())
            .context("this test needs root, e2fsprogs and a loop device")?;
        Ok(image)
    }

    /// Copies the image as it would be after a power loss at this moment, and mounts the copy
    /// elsewhere.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn after_power_loss(&self, file: PathBuf, mounted: PathBuf) -> Result<Self> {
        run("cp", &["--sparse=always", text(&self.file)?, text(&file)?])?;
        let copy = Self { file, mounted };
        copy.mount()?;
        Ok(copy)
    }

    /// The mount point.
    #[must_use]
    pub fn mounted(&self) -> &Path {
        &self.mounted
    }

    /// Mounts it again.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn mount(&self) -> Result<()> {
        std::fs::create_dir_all(&self.mounted)?;
        run("mount", &["-o", "loop", text(&self.file)?, text(&self.mounted)?])
    }

    /// Unmounts the file system, which must not be in use.
    ///
    /// # Errors
    /// If the file system is in use.
    pub fn unmount(&self) -> Result<()> {
        run("umount", &[text(&self.mounted)?])
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        if let Ok(mounted) = text(&self.mounted) {
            let _ = run("umount", &["-l", mounted]);
        }
    }
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("the path is not valid UTF-8")
}

fn run(program: &str, args: &[&str]) -> Result<()> {
    let status = Command::new(program).args(args).status().with_context(|| program.to_owned())?;
    ensure!(status.success(), "{program} {}: {status}", args.join(" "));
    Ok(())
}
