//! Project rules that the compiler does not check. Each message says how to fix the violation.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::{links, run};

mod structure;

/// Pages written by `cargo xtask docs`, each with the arguments of the `quipu` command that prints
/// it.
pub(crate) const GENERATED: &[(&str, &[&str])] = &[
    ("docs/reference/config.md", &["config", "reference"]),
    ("docs/reference/errors.md", &["errors"]),
    ("docs/reference/cli.md", &["manual"]),
    ("docs/reference/metrics.md", &["metrics"]),
    ("docs/reference/kafka.md", &["kafka-reference"]),
];

/// The folders of `crates/`, each with the other folders that its crates may depend on.
const FOLDERS: &[(&str, &[&str])] = &[
    ("base", &[]),
    ("model", &["base"]),
    ("storage", &["base", "model"]),
    ("cluster", &["base", "model", "storage"]),
    ("server", &["base", "model", "storage", "cluster"]),
    ("sdk", &["base", "model"]),
    ("apps", &["base", "model", "storage", "server", "sdk"]),
    ("testing", &["base", "model", "storage", "cluster", "server", "sdk", "apps"]),
];

/// External packages, each with the only crate that may use it.
const EXCLUSIVE_DEPENDENCIES: &[(&str, &str)] =
    &[("openraft", "consensus"), ("rocksdb", "kv"), ("object_store", "objects")];

/// External packages that only tests may use, each with the crate to use instead.
const TEST_DEPENDENCIES: &[(&str, &str)] = &[("kafka-protocol", "kafka-wire")];

/// The code of the replicated state machines, as the starts of its paths.
const STATE_MACHINES: &[&str] = &[
    "crates/cluster/metadata/src/state_machine",
    "crates/cluster/shard/src/state_machine",
    "crates/model/delivery/src",
    "crates/model/group-state/src",
    "crates/storage/partition/src",
];

/// Words that replicated state machines must not contain.
const NOT_IN_STATE_MACHINES: &[&str] =
    &["HashMap", "HashSet", "SystemTime", "Instant::", "Clock", "Rng"];

/// Checks all rules and reports every violation.
pub(crate) fn tidy() -> Result<()> {
    let mut breaches = Vec::new();
    let folders = folders()?;
    let manifests = manifests(&folders)?;
    layers(&manifests, &mut breaches)?;
    check_directions(&manifests, &folders, &mut breaches);
    check_exclusive_dependencies(&manifests, &mut breaches);
    for dir in ["crates", "tests", "jepsen"] {
        for file in sources(&run::root().join(dir))? {
            source(&file, &mut breaches)?;
        }
    }
    for (name, folder) in &folders {
        structure::check(&format!("{folder}/{name}"), &mut breaches)?;
    }
    for start in STATE_MACHINES.iter().filter(|start| !run::root().join(start).exists()) {
        breaches.push(format!("{start} has moved: correct STATE_MACHINES in xtask/src/tidy.rs"));
    }
    adr_index(&mut breaches)?;
    links::check(&mut breaches)?;
    crate::planted::check_finders(&mut breaches)?;
    for breach in &breaches {
        run::say(&format!("tidy: {breach}"));
    }
    ensure!(breaches.is_empty(), "{} rule(s) broken", breaches.len());
    Ok(())
}

/// Maps each crate's name to the names of its normal dependencies.
pub(crate) type Manifests = BTreeMap<String, BTreeSet<String>>;

/// Maps each crate's name to its folder in `crates/`.
pub(crate) type Folders = BTreeMap<String, String>;

pub(crate) fn folders() -> Result<Folders> {
    let mut folders = Folders::new();
    for path in run::files()? {
        if let ["crates", folder, name, "Cargo.toml"] = Vec::from_iter(path.split('/'))[..] {
            folders.insert(name.to_owned(), folder.to_owned());
        }
    }
    Ok(folders)
}

fn manifests(folders: &Folders) -> Result<Manifests> {
    let read = |(name, folder): (&String, &String)| {
        let path = run::root().join(format!("crates/{folder}/{name}/Cargo.toml"));
        let text =
            std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        Ok((name.clone(), dependencies(&text)))
    };
    folders.iter().map(read).collect()
}

fn dependencies(manifest: &str) -> BTreeSet<String> {
    let section = manifest.split("[dependencies]").nth(1).unwrap_or_default();
    section
        .lines()
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split(['.', '=', ' ']).next())
        .filter(|name| !name.is_empty() && !name.starts_with('#'))
        .map(str::to_owned)
        .collect()
}

/// Maps each crate's name to the crates that it depends on, as listed in ARCHITECTURE.md.
pub(crate) fn listed_layers() -> Result<Manifests> {
    let text = std::fs::read_to_string(run::root().join("ARCHITECTURE.md"))?;
    let list = text.split("```layers").nth(1).and_then(|rest| rest.split("```").next());
    let lines = list.context("ARCHITECTURE.md has no ```layers block")?.lines();
    let arrows = lines.filter_map(|line| line.split_once("->"));
    let layer = |(name, below): (&str, &str)| {
        (name.trim().to_owned(), below.split_whitespace().map(str::to_owned).collect())
    };
    Ok(arrows.map(layer).collect())
}

/// Checks that the dependencies between our crates are exactly those listed in ARCHITECTURE.md.
fn layers(manifests: &Manifests, breaches: &mut Vec<String>) -> Result<()> {
    let listed = listed_layers()?;
    for (name, dependencies) in manifests {
        let ours = dependencies.iter().filter_map(|dependency| dependency.strip_prefix("quipu-"));
        let ours: BTreeSet<String> = ours.map(str::to_owned).collect();
        match listed.get(name) {
            Some(expected) if *expected == ours => {}
            expected => breaches.push(format!(
                "the crate {name} depends on {ours:?}, but ARCHITECTURE.md lists \
                 {expected:?}: remove the dependency, or list it there and give the reason in the \
                 commit message"
            )),
        }
    }
    Ok(())
}

/// Checks that every dependency stays in its folder, or points to one that [`FOLDERS`] allows.
fn check_directions(manifests: &Manifests, folders: &Folders, breaches: &mut Vec<String>) {
    for (name, folder) in folders {
        let Some((_, allowed)) = FOLDERS.iter().find(|(known, _)| known == folder) else {
            breaches.push(format!("crates/{folder} is not a layer: see ARCHITECTURE.md"));
            continue;
        };
        let ours = manifests[name].iter().filter_map(|it| it.strip_prefix("quipu-"));
        for (used, its_folder) in ours.filter_map(|used| folders.get_key_value(used)) {
            if its_folder != folder && !allowed.contains(&its_folder.as_str()) {
                breaches.push(format!(
                    "crates/{folder}/{name} depends on crates/{its_folder}/{used}, but {folder} \
                     may depend only on {allowed:?}: move the shared code to one of those"
                ));
            }
        }
    }
}

fn check_exclusive_dependencies(manifests: &Manifests, breaches: &mut Vec<String>) {
    for (package, door) in EXCLUSIVE_DEPENDENCIES {
        let others = manifests
            .iter()
            .filter(|(name, dependencies)| name != door && dependencies.contains(*package));
        for (name, _) in others {
            breaches.push(format!("the crate {name} uses {package}: go through {door}"));
        }
    }
    for (package, instead) in TEST_DEPENDENCIES {
        for (name, _) in manifests.iter().filter(|(_, uses)| uses.contains(*package)) {
            breaches
                .push(format!("the crate {name} uses {package} outside its tests: use {instead}"));
        }
    }
}

fn sources(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(sources(&path)?);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

fn source(path: &Path, breaches: &mut Vec<String>) -> Result<()> {
    let text = std::fs::read_to_string(path)?;
    let shown = path.strip_prefix(run::root()).unwrap_or(path).display();
    let name = shown.to_string();
    if let Some(start) = missing_documentation(&name, &text) {
        breaches.push(format!("{shown}: a crate must start with its documentation: {start}"));
    }
    // A program compiled in one checkout also runs for other checkouts that share its target
    // directory.
    if text.contains(concat!("env!(\"", "CARGO_MANIFEST_DIR")) {
        breaches.push(format!("{shown}: read CARGO_MANIFEST_DIR at run time, not at compile time"));
    }
    let todo = text.lines().position(|line| line.contains("TODO") && !line.contains("TODO(#"));
    if let Some(at) = todo {
        breaches.push(format!("{shown}:{}: write TODO(#issue), or do it", at + 1));
    }
    for word in nondeterminism(&name, &text) {
        breaches.push(format!(
            "{shown}: {word} in a state machine would make replicas diverge; pass the value in with \
             the command"
        ));
    }
    Ok(())
}

/// If the file is the root of a crate that does not start with its documentation, how it should.
fn missing_documentation(path: &str, text: &str) -> Option<&'static str> {
    if !path.ends_with("/lib.rs") {
        return None;
    }
    let first = text.lines().find(|line| !line.starts_with("// ")).unwrap_or_default();

    if path.starts_with("crates/sdk/") {
        let readme = r#"doc = include_str!("../README.md")"#;
        let is_documented = first.starts_with("#![") && first.contains(readme);
        return (!is_documented).then_some(readme);
    }
    (!first.starts_with("//!")).then_some("//!")
}

/// The words of [`NOT_IN_STATE_MACHINES`] in a file, if it is part of a replicated state machine.
fn nondeterminism(path: &str, text: &str) -> Vec<&'static str> {
    let is_replicated = STATE_MACHINES.iter().any(|start| path.starts_with(start));
    let is_test = path.contains("/tests/") || path.ends_with("/tests.rs");
    if !is_replicated || is_test {
        return Vec::new();
    }

    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = Vec::from_iter(code.lines().filter(|line| !line.trim().starts_with("//")));
    let is_used = |word: &&str| lines.iter().any(|line| line.contains(word));
    NOT_IN_STATE_MACHINES.iter().copied().filter(is_used).collect()
}

/// Checks that docs/adr/README.md lists every decision record.
fn adr_index(breaches: &mut Vec<String>) -> Result<()> {
    let dir = run::root().join("docs/adr");
    let index = std::fs::read_to_string(dir.join("README.md"))?;
    for entry in std::fs::read_dir(&dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name != "README.md" && !index.contains(&name) {
            breaches.push(format!("docs/adr/README.md does not list {name}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crate_starts_with_its_documentation() {
        let is_documented = |path, text| missing_documentation(path, text).is_none();
        let readme = "#![doc = include_str!(\"../README.md\")]";
        assert!(is_documented("crates/base/types/src/lib.rs", "//! Types."));
        assert!(!is_documented("crates/base/types/src/lib.rs", "mod a;\n//! Types."));
        assert!(is_documented("crates/sdk/client/src/lib.rs", readme));
        assert!(!is_documented("crates/sdk/client/src/lib.rs", "//! A client."));
    }

    #[test]
    fn every_file_of_a_state_machine_is_checked_up_to_its_tests() {
        let text = "#[cfg(test)]\nmod fixtures;\nHashMap\n// Rng\n#[cfg(test)]\nmod tests {\nClock";
        for start in STATE_MACHINES {
            assert_eq!(nondeterminism(&format!("{start}/deep/file.rs"), text), ["HashMap"]);
            assert_eq!(nondeterminism(&format!("{start}/tests/file.rs"), text), [""; 0]);
        }
        assert_eq!(nondeterminism("crates/sdk/client/src/call.rs", text), [""; 0]);
    }

    #[test]
    fn a_server_crate_may_not_depend_on_the_sdk() {
        let crates =
            [("types", "base", ""), ("client", "sdk", "types"), ("broker", "server", "client")];
        let folders = crates.map(|(name, folder, _)| (name.to_owned(), folder.to_owned())).into();
        let uses =
            |(name, _, used): (&str, _, _)| (name.to_owned(), [format!("quipu-{used}")].into());
        let mut breaches = Vec::new();
        check_directions(&crates.map(uses).into(), &folders, &mut breaches);
        assert_eq!(breaches.len(), 1, "{breaches:?}");
        assert!(breaches[0].starts_with("crates/server/broker depends on crates/sdk/client"));
    }
}
