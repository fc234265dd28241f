//! Determines which packages a change can affect, using the list of layers in ARCHITECTURE.md.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::quick::Choice;
use crate::run;
use crate::tidy::{self, Folders, Manifests};

/// Packages outside `crates/` that run the `quipu` command and therefore depend on all of its
/// crates.
const RUN_QUIPU: &[&str] = &["tests", "jepsen", "deploy"];

/// Packages whose tests run the commands in documents, compile their examples, or compare the
/// generated pages.
const READ_DOCUMENTS: &[&str] =
    &["tests", "crates/apps/cli", "crates/apps/quipu", "crates/sdk/client"];

/// The branches to compare with. The first that exists is used.
const BASES: [&str; 3] = ["@{upstream}", "origin/main", "main"];

/// Selects the quick tests for the changes since the branch diverged from its upstream, or else from
/// main, including uncommitted changes. Selects all quick tests if there is no such branch.
pub(crate) fn changed() -> Result<Choice> {
    let diverged = |name| Some((name, run::output("git", &["merge-base", "HEAD", name]).ok()?));
    let Some((branch, base)) = BASES.into_iter().find_map(diverged) else {
        run::say("there is no branch to compare with, so all quick tests run");
        return Ok(Choice::All);
    };
    // A file that was moved affects the package that it left, too.
    let tracked = run::git_paths(&["diff", "--name-only", "--no-renames", &base])?;
    let new = run::git_paths(&["ls-files", "--others", "--exclude-standard"])?;
    let files: Vec<&str> = tracked.iter().chain(&new).map(String::as_str).collect();
    let packages = reached(&files, &tidy::listed_layers()?, &tidy::folders()?);
    let names = Vec::from_iter(packages.iter().map(String::as_str)).join(", ");
    run::say(&format!("files that differ from {branch}: {}", files.len()));
    run::say(&format!("affected packages: {}", if names.is_empty() { "none" } else { &names }));
    Ok(Choice::Packages(packages))
}

/// Returns the packages whose test results the files can affect.
fn reached(files: &[&str], layers: &Manifests, folders: &Folders) -> BTreeSet<String> {
    let mut crates: BTreeSet<&str> = BTreeSet::new();
    let mut packages = BTreeSet::new();
    for file in files {
        let mut parts = file.split('/');
        match (parts.next().unwrap_or_default(), parts.next()) {
            ("crates", Some(_folder)) => crates.extend(parts.next()),
            ("docs", _) | ("README.md", None) => {
                packages.extend(READ_DOCUMENTS.iter().map(|&name| name.to_owned()));
            }
            ("examples", _) => {
                packages.insert("tests".to_owned());
            }
            ("proto", _) => {
                crates.insert("proto");
            }
            ("Cargo.toml" | "Cargo.lock" | "rust-toolchain.toml", None) | (".cargo", _) => {
                crates.extend(layers.keys().map(String::as_str));
            }
            (top @ ("tests" | "jepsen" | "deploy" | "benches" | "xtask"), _) => {
                packages.insert(top.to_owned());
            }
            _ => {}
        }
    }
    // A crate is affected if any of its dependencies is.
    loop {
        let more: Vec<&str> = layers
            .iter()
            .filter(|(name, below)| {
                !crates.contains(name.as_str())
                    && below.iter().any(|it| crates.contains(it.as_str()))
            })
            .map(|(name, _)| name.as_str())
            .collect();
        if more.is_empty() {
            break;
        }
        crates.extend(more);
    }
    // The client's tests also run workers, and the examples in documentation.
    if crates.contains("worker") {
        crates.insert("client");
    }
    if crates.contains("quipu") || crates.contains("testkit") {
        packages.extend(RUN_QUIPU.iter().map(|&name| name.to_owned()));
    }
    let existing = crates.iter().filter_map(|name| folders.get_key_value(*name));
    packages.extend(existing.map(|(name, folder)| format!("crates/{folder}/{name}")));
    packages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_affects_its_dependents_and_nothing_else() {
        let layers =
            [("types", ""), ("journal", "types"), ("client", "types"), ("quipu", "journal")]
                .map(|(name, below)| {
                    let below = below.split_whitespace().map(str::to_owned).collect();
                    (name.to_owned(), below)
                })
                .into();
        let folders =
            [("types", "base"), ("journal", "storage"), ("client", "sdk"), ("quipu", "apps")]
                .map(|(name, folder)| (name.to_owned(), folder.to_owned()))
                .into();
        let reached = |files: &[&str]| Vec::from_iter(reached(files, &layers, &folders));
        assert_eq!(reached(&["crates/sdk/client/src/lib.rs"]), ["crates/sdk/client"]);
        assert_eq!(
            reached(&["crates/storage/journal/src/lib.rs"]),
            ["crates/apps/quipu", "crates/storage/journal", "deploy", "jepsen", "tests"]
        );
        assert_eq!(reached(&["xtask/src/main.rs", "LICENSE"]), ["xtask"]);
        assert_eq!(
            reached(&["docs/tutorial.md"]),
            ["crates/apps/cli", "crates/apps/quipu", "crates/sdk/client", "tests"]
        );
        assert_eq!(reached(&["Cargo.lock"]).len(), 7);
        assert_eq!(reached(&[".cargo/config.toml"]).len(), 7);
    }
}
