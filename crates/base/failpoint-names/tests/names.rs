//! Every name in a table appears in the code, and every name in the code appears in a table.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use quipu_failpoint_names::{EMULATIONS, PLANTS, POINTS};

/// Counts the uses of each failpoint name in the product, for the given function call.
fn places(call: &str) -> BTreeMap<String, usize> {
    // Use the run-time path and not the build-time one, because checkouts may share their target
    // directory.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").expect("the tests are run by Cargo");
    let crates = Path::new(&package).join("../..");
    let mut found = BTreeMap::new();
    for file in sources(&crates).into_iter().filter(|file| !file.ends_with("tests/names.rs")) {
        let text = std::fs::read_to_string(&file).expect("a source file is UTF-8");
        if !text.contains("quipu_failpoint") {
            continue;
        }
        // Calls may be broken over lines.
        let text: String = text.split_whitespace().collect();
        for rest in text.split(call).skip(1) {
            let (name, _) = rest.split_once('"').expect("the name has a closing quote");
            *found.entry(name.to_owned()).or_default() += 1;
        }
    }
    found
}

fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("the directory is readable") {
        let path = entry.expect("the directory entry is readable").path();
        if path.is_dir() {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            found.push(path);
        }
    }
    found
}

#[test]
fn every_point_is_in_the_code_once_and_every_place_in_the_table() {
    let once: BTreeMap<String, usize> =
        POINTS.iter().map(|point| ((*point).to_owned(), 1)).collect();
    let mut found = places("quipu_failpoint::hit(\"");
    for (name, times) in places("quipu_failpoint::hold(\"") {
        *found.entry(name).or_default() += times;
    }
    assert_eq!(found, once);
    assert!(POINTS.is_sorted() && POINTS.len() >= 30, "{} points", POINTS.len());
}

#[test]
fn every_emulation_is_in_the_code_and_every_place_in_the_table() {
    let emulated: Vec<String> = places("quipu_failpoint::is_emulated(\"").into_keys().collect();
    assert_eq!(emulated, EMULATIONS);
    assert!(EMULATIONS.iter().all(|name| name.starts_with("emulate.")), "{EMULATIONS:?}");
}

#[test]
fn every_plant_is_in_the_code_and_every_place_in_the_table() {
    let planted: BTreeSet<String> = places("quipu_failpoint::is_planted(\"").into_keys().collect();
    let listed: BTreeSet<String> = PLANTS.iter().map(|plant| plant.name.to_owned()).collect();
    assert_eq!(planted, listed);
    assert!(PLANTS.is_sorted_by_key(|plant| plant.name) && PLANTS.len() >= 14, "{listed:?}");
    assert!(listed.iter().all(|name| name.starts_with("plant.")), "{listed:?}");
}
