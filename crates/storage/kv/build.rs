//! If RocksDB has not been compiled yet, fails the build with the command to run, instead of
//! leaving the linker to fail.

use std::env::var_os;
use std::path::Path;

fn main() {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_COMPILE");
    let Some(dir) = var_os("ROCKSDB_LIB_DIR").filter(|_| var_os("ROCKSDB_COMPILE").is_none())
    else {
        return;
    };
    let found = ["librocksdb.a", "librocksdb.so"].map(|name| Path::new(&dir).join(name));
    match found.iter().find(|path| path.exists()) {
        Some(path) => println!("cargo::rerun-if-changed={}", path.display()),
        None => println!(
            "cargo::error=there is no RocksDB in {dir:?}: run `cargo xtask setup` once (3 to 5 minutes), \
             or set ROCKSDB_COMPILE=1 to compile it in this build (half an hour)"
        ),
    }
}
