//! If RocksDB has not been compiled yet, fails the build with the command to run, instead of
//! leaving the linker to fail. Likewise if a release would link the unoptimised RocksDB.

use std::env::var_os;
use std::path::Path;

// These dependencies only select features; see Cargo.toml.
use {bitflags as _, either as _, regex as _};

fn main() {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_COMPILE");
    let Some(dir) = var_os("ROCKSDB_LIB_DIR").filter(|_| var_os("ROCKSDB_COMPILE").is_none())
    else {
        return;
    };
    let is_release = var_os("PROFILE").is_some_and(|profile| profile == "release");
    let name = Path::new(&dir).file_name().unwrap_or_default().to_string_lossy();
    if is_release && name.starts_with("debug-rocksdb-") {
        println!(
            "cargo::error=the RocksDB in {dir:?} is not optimised: run `cargo xtask setup --release` \
             once (5 minutes)"
        );
    }

    let found = ["librocksdb.a", "librocksdb.so"].map(|name| Path::new(&dir).join(name));
    match found.iter().find(|path| path.exists()) {
        Some(path) => println!("cargo::rerun-if-changed={}", path.display()),
        None => println!(
            "cargo::error=there is no RocksDB in {dir:?}: run `cargo xtask setup` once (2 minutes; \
             with --release, 5), or set ROCKSDB_COMPILE=1 to compile it in this build (half an hour)"
        ),
    }
}
