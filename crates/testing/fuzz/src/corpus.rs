//! The stored inputs, in `corpus/TARGET/NAME`. Names that start with `ok-` are valid inputs
//! produced by the product's own encoders. Names that start with `found-` are inputs that once
//! violated an invariant.

use std::fs;
use std::io;
use std::path::PathBuf;

use crate::Target;

/// The directory of all corpora, in the checkout from which Cargo runs this program.
///
/// # Panics
/// If this program was not started by Cargo.
#[must_use]
#[expect(clippy::expect_used, reason = "a tool for developers, always run by Cargo")]
pub fn corpus_dir() -> PathBuf {
    let package =
        std::env::var_os("CARGO_MANIFEST_DIR").expect("run by `cargo run` or `cargo test`");
    PathBuf::from(package).join("corpus")
}

/// The inputs of a target by name, in order.
///
/// # Errors
/// If the directory or a file cannot be read.
pub fn load(target: &Target) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut inputs = Vec::new();
    for entry in fs::read_dir(corpus_dir().join(target.name))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        inputs.push((name, fs::read(entry.path())?));
    }
    inputs.sort();
    Ok(inputs)
}
