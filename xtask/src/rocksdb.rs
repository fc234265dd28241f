//! Compiles RocksDB as a unity build, which combines its 300 source files into a few large files.
//!
//! Nearly all of the compile time goes into parsing the same headers for each file. Parsing them
//! only four times builds the library in a fifth of the time. `librocksdb-sys` links this library
//! instead of compiling its own. There is one for debug builds and one for releases.
//! `.cargo/rocksdb.toml` points plain `cargo` and editors to the best that exists. With
//! `ROCKSDB_COMPILE=1`, `librocksdb-sys` compiles the library itself, and `ROCKSDB_LIB_DIR` selects
//! a different library.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::thread;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::run;

/// Number of parts. Compiling one part takes up to 2.3 GB of memory.
const PARTS: usize = 4;

/// The macros that `librocksdb-sys` defines on Linux with the features that we enable. After
/// changing these, the flags or [`UNUSED`], remove the library's directory, because only a
/// version change triggers a rebuild.
const DEFINES: &[&str] = &[
    "LZ4=1",
    "NDEBUG=1",
    "HAVE_ALIGNED_NEW",
    "HAVE_UINT128_EXTENSION",
    "OS_LINUX",
    "ROCKSDB_PLATFORM_POSIX",
    "ROCKSDB_LIB_IO_POSIX",
    "ROCKSDB_SCHED_GETCPU_PRESENT",
    "ROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "ROCKSDB_FALLOCATE_PRESENT",
    "ROCKSDB_RANGESYNC_PRESENT",
];

/// Optional features of RocksDB that Quipu does not use, as prefixes of their source files. The C
/// API refers to them, but the linker discards the functions that nothing calls. If `quipu-kv`
/// starts to use one of them, linking fails with an undefined symbol.
const UNUSED: &[&str] = &[
    "test_util/",
    "tools/",
    "utilities/agg_merge/",
    "utilities/backup/",
    "utilities/blob_db/",
    "utilities/cache_dump_load",
    "utilities/cassandra/",
    "utilities/checkpoint/",
    "utilities/env_mirror",
    "utilities/fault_injection_",
    "utilities/option_change_migration/",
    "utilities/persistent_cache/",
    "utilities/secondary_index/",
    "utilities/simulator_cache/",
    "utilities/sorted_run_builder/",
    "utilities/transactions/lock/",
    "utilities/transactions/optimistic_",
    "utilities/transactions/pessimistic_",
    "utilities/transactions/transaction_",
    "utilities/transactions/write_",
    // `../build_version.cc` replaces it, and does not need git.
    "util/build_version.cc",
];

const FLAGS: &[&str] = &["-std=c++20", "-fPIC", "-ffunction-sections", "-fdata-sections", "-w"];

/// Written by [`Library::set_up`], included by `.cargo/config.toml`.
const SETTINGS: &str = ".cargo/rocksdb.toml";
/// The placeholder value in `.cargo/no-rocksdb.toml`, which applies until setup has run.
const NOT_SET_UP: &str = "run cargo xtask setup";

/// One way to compile the library.
pub(crate) struct Library {
    /// The start of its directory's name.
    name: &'static str,
    compiler: &'static str,
    optimisation: &'static str,
    /// Whether the compiler's C++ library is linked statically. The compiler may be newer than the
    /// libraries of the system, and a release must run with those.
    is_runtime_static: bool,
}

/// The library of release builds and benchmarks.
pub(crate) const RELEASE: Library =
    Library { name: "rocksdb", compiler: "g++", optimisation: "-O1", is_runtime_static: true };

/// The library of all debug builds, which compiles in less than half the time. g++ gains little from
/// `-O0`. The build script of `quipu-kv` knows its name, and keeps it out of releases.
pub(crate) const DEBUG: Library = Library {
    name: "debug-rocksdb",
    compiler: "clang++",
    optimisation: "-O0",
    is_runtime_static: false,
};

impl Library {
    /// The environment variables that point cargo to this library. A different value would recompile
    /// the bindings.
    pub(crate) fn environment(&self) -> Vec<(&'static str, PathBuf)> {
        if is_chosen() {
            return Vec::new();
        }
        vec![("ROCKSDB_LIB_DIR", self.dir()), ("ROCKSDB_STATIC", "1".into())]
    }

    /// Compiles the library if it is missing, and configures plain cargo in this checkout.
    ///
    /// # Errors
    ///
    /// When the compiler or the archiver fails.
    pub(crate) fn set_up(&self) -> Result<()> {
        if !is_needed() {
            return Ok(());
        }
        self.compile()?;

        // The optimised library serves both profiles.
        let best = if RELEASE.is_compiled() { &RELEASE } else { &DEBUG };
        let settings = run::root().join(SETTINGS);
        let text = settings_for(&best.dir());
        if fs::read_to_string(&settings).ok().as_ref() != Some(&text) {
            fs::write(&settings, text).with_context(|| format!("write {}", settings.display()))?;
        }
        Ok(())
    }

    fn is_compiled(&self) -> bool {
        self.dir().join("librocksdb.a").exists()
    }

    /// Takes minutes, once per version.
    fn compile(&self) -> Result<()> {
        let dir = self.dir();
        if self.is_compiled() {
            return Ok(());
        }
        let _lock =
            run::lock(&dir.join("compile.lock"), "another task, which is compiling RocksDB")?;
        if self.is_compiled() {
            return Ok(());
        }
        if self.is_runtime_static {
            // The linker searches this directory first, and finds only the static library there.
            let runtime = run::output(self.compiler, &["-print-file-name=libstdc++.a"])?;
            fs::copy(&runtime, dir.join("libstdc++.a"))
                .with_context(|| format!("copy {runtime}"))?;
        }
        let sources = Sources::find()?;
        run::say(&format!(
            "compiling RocksDB into {} (takes minutes, only the first time)",
            dir.display()
        ));
        let threads = thread::available_parallelism().map_or(1, usize::from);
        let parts = sources.write_parts(&dir)?;
        let objects = run::in_parallel(&parts, threads, |part| sources.compile(self, part));
        archive(&dir, &objects.into_iter().collect::<Result<Vec<_>>>()?)
    }

    /// The directory of the library for the version in Cargo.lock. The path does not depend on the
    /// compiler's working directory.
    fn dir(&self) -> PathBuf {
        run::root().join(run::target_dir()).join(format!("{}-{}", self.name, version()))
    }
}

/// Whether the user has chosen the source of RocksDB. Cargo also passes its own settings to this
/// program, so only a different value counts as a choice. Those settings may name the library of
/// an earlier version or target directory.
pub(crate) fn is_chosen() -> bool {
    // Decided once, because `set_up` replaces the settings that this program was started with.
    static IS_CHOSEN: LazyLock<bool> = LazyLock::new(|| {
        let settings = fs::read_to_string(run::root().join(SETTINGS)).unwrap_or_default();
        let is_ours = |dir: &Path| {
            let is_library = dir == DEBUG.dir() || dir == RELEASE.dir();
            is_library || dir == Path::new(NOT_SET_UP) || settings_for(dir) == settings
        };
        std::env::var_os("ROCKSDB_COMPILE").is_some()
            || std::env::var_os("ROCKSDB_LIB_DIR").is_some_and(|dir| !is_ours(Path::new(&dir)))
    });
    *IS_CHOSEN
}

/// The contents of [`SETTINGS`] for the library in `dir`.
fn settings_for(dir: &Path) -> String {
    format!("[env]\nROCKSDB_LIB_DIR = {}\n", Value::from(dir.to_string_lossy()))
}

/// Whether builds link a library that is compiled here.
fn is_needed() -> bool {
    cfg!(target_os = "linux") && !is_chosen()
}

/// Writes the library atomically, so that an interrupted build leaves no partial library.
fn archive(dir: &Path, objects: &[PathBuf]) -> Result<()> {
    let unfinished = dir.join("unfinished.a");
    let _ = fs::remove_file(&unfinished);
    succeed(Command::new("ar").arg("crs").arg(&unfinished).args(objects))?;
    fs::rename(unfinished, dir.join("librocksdb.a"))?;
    objects.iter().try_for_each(fs::remove_file).context("remove objects")
}

fn version() -> String {
    let lock = fs::read_to_string(run::root().join("Cargo.lock")).unwrap_or_default();
    let entry = lock.split("name = \"librocksdb-sys\"\nversion = \"").nth(1);
    entry.and_then(|it| it.split('"').next()).unwrap_or("none").to_owned()
}

/// The unpacked crates that contain the sources of RocksDB and its compression library.
struct Sources {
    rocksdb: PathBuf,
    lz4: PathBuf,
}

impl Sources {
    fn find() -> Result<Self> {
        let described = run::cargo_output(&["metadata", "--format-version", "1", "--locked"])?;
        let described: Value = serde_json::from_slice(&described)?;
        let dir_of = |name: &str| -> Result<PathBuf> {
            let packages = described["packages"].as_array().context("packages")?;
            let package = packages.iter().find(|it| it["name"] == name);
            let manifest = package.and_then(|it| it["manifest_path"].as_str());
            let dir = manifest.and_then(|it| Path::new(it).parent());
            Ok(dir.with_context(|| format!("no package {name} in Cargo.lock"))?.to_owned())
        };
        Ok(Self { rocksdb: dir_of("librocksdb-sys")?, lz4: dir_of("lz4-sys")? })
    }

    /// Writes the parts: files that include RocksDB's source files in their original order. They
    /// include about the same number of bytes each, so that no processor is idle at the end.
    fn write_parts(&self, dir: &Path) -> Result<Vec<PathBuf>> {
        let list = fs::read_to_string(self.rocksdb.join("rocksdb_lib_sources.txt"))?;
        let is_used = |name: &&str| !UNUSED.iter().any(|prefix| name.starts_with(prefix));
        let names = list.split_whitespace().filter(is_used).chain(["../build_version.cc"]);
        let sized = |name| Ok((name, fs::metadata(self.rocksdb.join("rocksdb").join(name))?.len()));
        let files: Vec<(&str, u64)> = names.map(sized).collect::<Result<_>>()?;
        let part_bytes = files.iter().map(|(_, bytes)| bytes).sum::<u64>() / PARTS as u64 + 1;
        let mut parts = [const { String::new() }; PARTS];
        let mut offset = 0;
        for (name, bytes) in files {
            writeln!(parts[usize::try_from(offset / part_bytes)?], "#include \"{name}\"")?;
            offset += bytes;
        }
        let write = |(number, text)| {
            let path = dir.join(format!("part-{number}.cc"));
            fs::write(&path, text)?;
            Ok(path)
        };
        parts.iter().enumerate().map(write).collect()
    }

    fn compile(&self, library: &Library, part: &Path) -> Result<PathBuf> {
        let object = part.with_extension("o");
        // A user who installs the compilers without this program may have no `clang++`.
        let is_installed = run::output(library.compiler, &["--version"]).is_ok();
        let mut compiler = Command::new(if is_installed { library.compiler } else { "c++" });
        compiler.current_dir(self.rocksdb.join("rocksdb")).args(FLAGS).arg(library.optimisation);
        compiler.args(["-include", "cstdint", "-I", "include", "-I", ".", "-I", "..", "-I"]);
        compiler.arg(self.lz4.join("liblz4/lib")).args(DEFINES.iter().map(|it| format!("-D{it}")));
        succeed(compiler.arg("-c").arg(part).arg("-o").arg(&object))?;
        Ok(object)
    }
}

fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("start {command:?}"))?;
    ensure!(status.success(), "{command:?} failed: {status}");
    Ok(())
}
