//! The build digest: the SHA-256 of the file from which this process was started.

use std::fs::File;
use std::io;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

/// Returns the digest as 64 hexadecimal digits, as `sha256sum` prints it.
///
/// The first call reads the whole executable and blocks meanwhile; later calls return its result.
/// The digest stays that of the running code if a package upgrade has replaced the file.
///
/// # Errors
/// If the executable cannot be read.
pub fn build_digest() -> io::Result<String> {
    static KNOWN: Mutex<Option<String>> = Mutex::new(None);
    let mut known = KNOWN.lock();
    if let Some(digest) = &*known {
        return Ok(digest.clone());
    }

    let path =
        if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
    let mut hash = Sha256::new();
    io::copy(&mut io::BufReader::with_capacity(1 << 20, File::open(path)?), &mut hash)?;
    Ok(known.insert(format!("{:x}", hash.finalize())).clone())
}
