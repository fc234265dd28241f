//! Identifies the inputs of tests by a hash, from which their seed is taken too.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use anyhow::{Context, Result};

use crate::{results, run};

/// The variable with the first seed of every test that uses randomness.
pub(crate) const SEED: &str = "QUIPU_SEED";

/// The files and folders from which the product is built.
const PRODUCT: &[&str] = &["Cargo.toml", "Cargo.lock", ".cargo", "crates", "proto"];

/// The files that report results. Recording a result must not make it outdated.
const REPORTS: [&str; 2] = [results::FILE, "jepsen/RESULTS.md"];

/// The number of hexadecimal digits in a key.
const KEY_DIGITS: usize = 12;

/// The contents of the checkout, committed or not, and the version of the compiler.
pub(crate) struct Inputs {
    hashes: BTreeMap<String, String>,
    compiler: String,
}

/// A hash of some of the [`Inputs`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key(String);

impl Inputs {
    pub(crate) fn read() -> Result<Self> {
        Ok(Self { hashes: file_hashes()?, compiler: run::output("rustc", &["--version"])? })
    }

    /// The key of the product together with these files and folders. `.` is the whole checkout.
    pub(crate) fn key(&self, paths: &[&str]) -> Result<Key> {
        let mut text = format!("{}\n", self.compiler);
        for (file, hash) in &self.hashes {
            let is_input = PRODUCT.iter().chain(paths).any(|path| contains(path, file));
            if is_input && !REPORTS.contains(&file.as_str()) {
                writeln!(text, "{hash} {file}")?;
            }
        }

        let mut hash = run::output_for("git", &["hash-object", "--stdin"], text)?;
        hash.truncate(KEY_DIGITS);
        Ok(Key(hash))
    }
}

impl Key {
    /// The first seed of the tests that have these inputs, unless the user has set [`SEED`].
    pub(crate) fn seed(&self) -> Result<u64> {
        match std::env::var(SEED) {
            Ok(text) => text.parse().with_context(|| format!("{SEED}={text} is not a number")),
            Err(_) => Ok(u64::from_str_radix(&self.0[..8], 16)?),
        }
    }

    #[cfg(test)]
    pub(crate) fn of(text: &str) -> Self {
        Self(text.to_owned())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The seed of the quick set, which changes with the product.
pub(crate) fn seed() -> Result<u64> {
    Inputs::read()?.key(&[])?.seed()
}

/// The environment that passes a seed to the tests, including those that use proptest.
pub(crate) fn seed_variables(seed: u64) -> [(&'static str, String); 2] {
    [SEED, "PROPTEST_RNG_SEED"].map(|variable| (variable, seed.to_string()))
}

pub(crate) fn contains(path: &str, file: &str) -> bool {
    path == "." || std::path::Path::new(file).starts_with(path)
}

/// Git's hash of the contents of each file that git does not ignore, by path.
pub(crate) fn file_hashes() -> Result<BTreeMap<String, String>> {
    let paths = run::files()?;
    // Git would resolve relative paths from the top of a repository that contains this checkout.
    let root = std::path::absolute(run::root().join("."))?;
    let lines = paths.iter().map(|path| format!("{}\n", root.join(path).display())).collect();

    let hashes = run::output_for("git", &["hash-object", "--no-filters", "--stdin-paths"], lines)?;
    Ok(paths.into_iter().zip(hashes.lines().map(str::to_owned)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_after_change_of(file: &str, compiler: &str) -> Key {
        let hashes = BTreeMap::from([(file.to_owned(), "changed".to_owned())]);
        let inputs = Inputs { hashes, compiler: compiler.to_owned() };
        inputs.key(&["tests", "jepsen"]).expect("git is installed")
    }

    #[test]
    fn a_key_changes_with_the_product_its_own_folders_and_the_compiler() {
        let unchanged = key_after_change_of("LICENSE", "1.95");
        for file in ["crates/base/types/src/lib.rs", "Cargo.lock", "tests/tests/main.rs"] {
            assert_ne!(key_after_change_of(file, "1.95"), unchanged, "{file}");
        }
        assert_ne!(key_after_change_of("LICENSE", "1.96"), unchanged);
    }

    #[test]
    fn a_key_ignores_the_results_and_other_folders() {
        let unchanged = key_after_change_of("LICENSE", "1.95");
        for file in REPORTS.into_iter().chain(["docs/tutorial.md", "tests-elsewhere/main.rs"]) {
            assert_eq!(key_after_change_of(file, "1.95"), unchanged, "{file}");
        }
    }
}
