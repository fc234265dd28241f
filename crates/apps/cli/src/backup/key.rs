//! The key file of backups: `quipu backup keygen`, and the flags that select a key.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use quipu_backup::Key;
use serde_json::json;

use crate::args::{BackupKey, Format, Global};
use crate::exit::{CONFLICT, Failure};
use crate::output;

/// A key file has 64 bytes. The limit protects against a wrong path, such as that of a device.
const FILE_BYTES_MAX: u64 = 1024;

/// The key that the flags select. It is `None` only with `--unencrypted`.
pub(crate) fn read(args: &BackupKey) -> Result<Option<Key>> {
    let Some(path) = &args.backup_key_file else {
        ensure!(
            args.unencrypted,
            Failure::usage(
                "backups need a key: give its file with --backup-key-file or \
                 QUIPU_BACKUP_KEY_FILE; for a new location, create one with `quipu backup keygen \
                 FILE`; for backups without a key, give --unencrypted"
            )
        );
        return Ok(None);
    };

    let unusable =
        |why: String| Failure::usage(format!("cannot use the key file {}: {why}", path.display()));
    let mut content = Vec::new();
    let result = File::open(path).and_then(|it| it.take(FILE_BYTES_MAX).read_to_end(&mut content));
    result.map_err(|error| {
        unusable(format!(
            "{error}; check the path, or use your copy of the file; if the key is lost, its \
             backups cannot be read, so run `quipu backup keygen` and back up to a new location"
        ))
    })?;

    let key = String::from_utf8_lossy(&content).parse::<Key>();
    key.map(Some).map_err(|error| unusable(error.to_string()))
}

/// Runs `quipu backup keygen`.
pub(super) fn generate(global: &Global, path: &Path) -> Result<()> {
    let key = Key::generate();
    let file = path.display().to_string();
    match write_new(path, key.to_text().as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let message = format!("{file} exists, and backups may need it; choose another name");
            return Err(Failure::with_code(CONFLICT, message));
        }
        result => result.with_context(|| format!("cannot write {file}"))?,
    }

    match global.output {
        Format::Json => output::json(&json!({"file": file, "key_id": key.id()}))?,
        Format::Raw => output::line(&key.id())?,
        Format::Table => output::line(&format!("wrote key {} to {file}", key.id()))?,
    }
    output::note("keep a copy in another place: no backup can be restored without its key");
    Ok(())
}

/// Durably writes a new file that only its owner can read.
fn write_new(path: &Path, content: &[u8]) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
    if let Err(error) = file.write_all(content).and_then(|()| file.sync_all()) {
        let _ = fs::remove_file(&path);
        return Err(error);
    }
    File::open(path.parent().expect("a file is in a directory"))?.sync_all()
}
