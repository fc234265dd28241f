//! Determines which packages a change can affect, using the list of layers in ARCHITECTURE.md.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use crate::suites::Choice;
use crate::{run, tidy};

/// Packages outside `crates/` that run the `quipu` command and therefore depend on all of its
/// crates.
const RUN_QUIPU: &[&str] = &["tests", "jepsen", "deploy"];

/// Selects the quick tests for the changes since the branch diverged from its upstream, including
/// uncommitted changes.
pub(crate) fn changed() -> Result<Choice> {
    let base = run::output("git", &["merge-base", "HEAD", "@{upstream}"])
        .unwrap_or_else(|_| "HEAD".to_owned());
    let tracked = run::output("git", &["diff", "--name-only", &base])?;
    let new = run::output("git", &["ls-files", "--others", "--exclude-standard"])?;
    let files: Vec<&str> = tracked.lines().chain(new.lines()).collect();
    let packages = reached(&files, &tidy::listed_layers()?);
    let names: Vec<&str> = packages.iter().map(String::as_str).collect();
    run::say(&format!("{} changed files affect: {}", files.len(), names.join(", ")));
    Ok(Choice::Packages(packages))
}

/// Returns the packages whose test results the files can affect.
fn reached(files: &[&str], layers: &BTreeMap<String, BTreeSet<String>>) -> BTreeSet<String> {
    let mut crates: BTreeSet<&str> = BTreeSet::new();
    let mut packages = BTreeSet::new();
    for file in files {
        let mut parts = file.split('/');
        match (parts.next().unwrap_or_default(), parts.next()) {
            ("crates", Some(name)) => {
                crates.insert(name);
            }
            // Tests run the commands and examples in documents, and compare the generated pages.
            ("docs", _) | ("README.md", None) => {
                packages.extend(["tests", "crates/cli"].map(str::to_owned));
            }
            ("examples", _) => {
                packages.insert("tests".to_owned());
            }
            ("proto", _) => {
                crates.insert("proto");
            }
            ("Cargo.toml" | "Cargo.lock", None) => crates.extend(layers.keys().map(String::as_str)),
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
    if crates.contains("cli") || crates.contains("testkit") {
        packages.extend(RUN_QUIPU.iter().map(|&name| name.to_owned()));
    }
    packages.extend(crates.iter().map(|name| format!("crates/{name}")));
    packages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_affects_its_dependents_and_nothing_else() {
        let layers = [("types", ""), ("journal", "types"), ("client", "types"), ("cli", "journal")]
            .map(|(name, below)| {
                let below = below.split_whitespace().map(str::to_owned).collect();
                (name.to_owned(), below)
            })
            .into();
        let reached = |files: &[&str]| reached(files, &layers).into_iter().collect::<Vec<_>>();
        assert_eq!(reached(&["crates/client/src/lib.rs"]), ["crates/client"]);
        assert_eq!(
            reached(&["crates/journal/src/lib.rs"]),
            ["crates/cli", "crates/journal", "deploy", "jepsen", "tests"]
        );
        assert_eq!(reached(&["xtask/src/main.rs", "LICENSE"]), ["xtask"]);
        assert_eq!(reached(&["docs/tutorial.md"]), ["crates/cli", "tests"]);
        assert_eq!(reached(&["Cargo.lock"]).len(), 7);
    }
}
