//! The build digest: the SHA-256 of the file from which this process was started.

use std::fs::File;
use std::io::{self, BufRead};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

const READ_BUFFER_BYTES: usize = 1 << 20;

/// Returns the digest as 64 hexadecimal digits, as `sha256sum` prints it.
///
/// The first call reads the whole executable and blocks meanwhile; later calls return its result.
/// The digest stays that of the running code if a package upgrade has replaced the file.
///
/// # Errors
/// If the executable cannot be read.
pub fn build_digest() -> io::Result<String> {
    static CACHED_DIGEST: Mutex<Option<String>> = Mutex::new(None);
    let mut cached_digest = CACHED_DIGEST.lock();
    if let Some(digest) = &*cached_digest {
        return Ok(digest.clone());
    }

    let path =
        if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
    let mut executable = io::BufReader::with_capacity(READ_BUFFER_BYTES, File::open(path)?);
    let mut hash = Sha256::new();
    while let chunk @ [_, ..] = executable.fill_buf()? {
        hash.update(chunk);
        let bytes = chunk.len();
        executable.consume(bytes);
    }

    let digest = quipu_types::hex(&hash.finalize());
    *cached_digest = Some(digest.clone());
    Ok(digest)
}
