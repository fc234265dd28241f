//! The `quipu` command.

use std::process::ExitCode;

/// jemalloc handles large batches and RocksDB better than the system allocator. It saves about 5%
/// of the time.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    quipu_cli::main(&std::env::args_os().collect::<Vec<_>>())
}
