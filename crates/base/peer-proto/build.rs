//! Compiles `peer.proto` with protox, so that no protoc has to be installed.

use std::error::Error;
use std::path::PathBuf;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=peer.proto");
    let descriptors = protox::compile(["peer.proto"], [std::env::var("CARGO_MANIFEST_DIR")?])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    let builder = tonic_prost_build::configure().codec_path("crate::Checked");
    Ok(builder.bytes(".").compile_fds(descriptors)?)
}
