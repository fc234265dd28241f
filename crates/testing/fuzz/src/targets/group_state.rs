//! Rows and snapshots of consumer groups, with commands applied to the loaded state.

use quipu_group_state::{GroupName, Groups, RowKey};
use quipu_types::TimestampMs;

use super::group_commands::{Log, commit, join, later, lines};
use crate::input::{joined, parts, shared};
use crate::{Seed, Verdict, samples};

/// Maximum number of partitions per topic in this target. In the product, the metadata bounds it.
const PARTITIONS_MAX: u32 = 500;

/// The input is a snapshot document, a group's row, and commands, one per line.
pub(crate) fn run(input: &[u8]) -> Verdict {
    let [document, row, commands] = parts(input);
    let imported = Groups::import(document);
    let key = RowKey::Group(GroupName::new("sms").expect("valid"));
    let opened = Groups::open([(key, shared(row))]);
    let mut verdict = Verdict::Refused;
    for groups in [imported, opened] {
        match groups {
            Ok(groups) => {
                if is_within_limits(&groups) && groups.names().next().is_some() {
                    check_still_works(groups, commands);
                    verdict = Verdict::Accepted;
                }
            }
            Err(refused) => assert!(!refused.to_string().is_empty()),
        }
    }
    verdict
}

fn is_within_limits(groups: &Groups) -> bool {
    groups
        .names()
        .filter_map(|name| groups.group(name))
        .all(|group| group.topics().values().all(|count| *count <= PARTITIONS_MAX))
}

fn check_still_works(groups: Groups, commands: &[u8]) {
    assert_eq!(Groups::import(&groups.export()).as_ref(), Ok(&groups));
    let mut log = Log::new(groups);
    log.finish();
    log.run(commands);
    let mut life = vec![join("bert", 3), commit("anna", 3)];
    life.extend(later());
    log.run(&lines(&life));
    log.finish();
}

pub(crate) fn seeds() -> Vec<Seed> {
    let mut groups = Groups::default();
    for command in [join("anna", 3), join("bert", 3), commit("anna", 7)] {
        let answer = groups.apply(TimestampMs::new(samples::NOON), command);
        assert!(answer.0.is_ok(), "{answer:?}");
    }
    let row =
        groups.stale_rows().into_iter().find_map(|(_, row)| row).expect("the group has a row");
    let document = groups.export();
    let commands = lines(&later()[..2]);
    vec![
        ("ok-document", joined(&[&document, &[], &[]])),
        ("ok-row", joined(&[&[], &row, &commands])),
        ("ok-both", joined(&[&document, &row, &commands])),
    ]
}
