//! Compiles `proto/*.proto` with protox, so that no protoc has to be installed.

use std::error::Error;
use std::path::PathBuf;

fn main() -> Result<(), Box<dyn Error>> {
    // Read the variable when the script runs and not when it is compiled, because checkouts that
    // share a target directory also share this build script binary.
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("../../../proto");
    let mut files: Vec<PathBuf> = std::fs::read_dir(&root)?
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .filter(|path| path.extension().is_some_and(|ending| ending == "proto"))
        .collect();
    files.sort();
    // Watch the files by relative path. Do not watch the directory, whose modification time differs
    // in each checkout. A new file still triggers a rebuild, because adding it also changes a
    // watched file: another `.proto` file or `src/lib.rs` has to reference it.
    println!("cargo::rerun-if-changed=src/lib.rs");
    for file in files.iter().filter_map(|file| file.file_name()) {
        println!("cargo::rerun-if-changed=../../../proto/{}", file.display());
    }
    let descriptors = protox::compile(&files, [&root])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    Ok(())
}
