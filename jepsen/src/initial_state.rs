//! The state of a cluster when load and faults begin, chosen by the seed. Real deployments do not
//! start as three fresh nodes at the same time, with correct clocks and large disks.

mod reach;

use std::fmt;

use quipu_runtime::Rng;
use serde::Serialize;

/// Makes these random choices independent of the fault plan, which uses the same seed.
const SALT: u64 = 0x0001_517E;

/// Possible clock offsets, in seconds.
const OFFSETS: [i64; 3] = [2 * 3_600, 30 * 86_400, 3_650 * 86_400];
/// Size of a node's file system; the file that holds it is sparse.
const DISK_BYTES: u64 = 2 << 30;
/// Size of a small disk: enough for a few journal files of the default size.
const SMALL_DISK_BYTES: u64 = 1 << 30;
/// Maximum number of earlier restarts of all nodes.
const RESTARTS_MAX: u64 = 12;

/// An aspect of a cluster's history or setup that differs from the usual test cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// The cluster started with one node, the others joined one by one, and then the topics'
    /// replication factor was raised.
    Grown,
    /// Some clocks have been wrong since the nodes started.
    WrongClocks,
    /// Disks of 1 GiB; needs a disk per node.
    SmallDisks,
    /// All nodes were killed or stopped several times, shortly after starting.
    Restarted,
    /// All settings have their default values.
    DefaultSettings,
    /// Typical user services run from before the cluster starts until the end of the run.
    Services,
    /// Publishers and receivers use a queue, and are killed repeatedly. It is never drawn, because
    /// its checks need correct clocks.
    Queues,
    /// Writers compete for the streams of a store. It is never drawn.
    Streams,
    /// Sagas are started, cancelled and retried, and their workers are killed. It is never drawn.
    Sagas,
    /// Clients of the Kafka port copy records in transactions. It is never drawn.
    Transactions,
    /// All topics are archived, and keep no sealed segment on the disks. It is never drawn.
    Archive,
}

/// The conditions, each with its name and its probability in thirds.
const ALL: [(Condition, &str, u64); 11] = [
    (Condition::Grown, "grown", 1),
    (Condition::WrongClocks, "wrong-clocks", 1),
    (Condition::SmallDisks, "small-disks", 1),
    (Condition::Restarted, "restarted", 1),
    (Condition::DefaultSettings, "default-settings", 1),
    (Condition::Services, "services", 1),
    (Condition::Queues, "queues", 0),
    (Condition::Streams, "streams", 0),
    (Condition::Sagas, "sagas", 0),
    (Condition::Transactions, "transactions", 0),
    (Condition::Archive, "archive", 0),
];

/// Which conditions a run begins with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Conditions {
    /// The seed decides.
    #[default]
    Drawn,
    /// Exactly the listed conditions.
    Exactly(Vec<Condition>),
}

/// The state of a cluster when load and faults begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct InitialState {
    /// The differences from the usual state.
    pub conditions: Vec<Condition>,
    /// How far each node's clock is ahead, in seconds, starting with node 1. Empty if all clocks
    /// are correct.
    pub clocks: Vec<i64>,
    /// Size of a node's disk, if the node has a dedicated disk.
    pub disk_bytes: u64,
    /// Number of earlier restarts of all nodes.
    pub restarts: u64,
}

impl InitialState {
    /// Chooses a state for a cluster of `nodes` nodes.
    #[must_use]
    pub fn draw(seed: u64, nodes: u64, wanted: &Conditions) -> Self {
        let mut rng = Rng::seeded(seed ^ SALT);
        let drawn = ALL
            .map(|(condition, _, of_three)| (condition, of_three > 0 && rng.below(3) < of_three));
        let conditions: Vec<Condition> = match wanted {
            Conditions::Drawn => drawn.iter().filter(|it| it.1).map(|(it, _)| *it).collect(),
            Conditions::Exactly(conditions) => conditions.clone(),
        };
        let has = |condition| conditions.contains(&condition);
        let (clocks, restarts) = (draw_clocks(&mut rng, nodes), 1 + rng.below(RESTARTS_MAX));
        Self {
            clocks: if has(Condition::WrongClocks) { clocks } else { Vec::new() },
            disk_bytes: if has(Condition::SmallDisks) { SMALL_DISK_BYTES } else { DISK_BYTES },
            restarts: if has(Condition::Restarted) { restarts } else { 0 },
            conditions,
        }
    }

    /// Returns the same state with correct clocks.
    #[must_use]
    pub fn with_right_clocks(mut self) -> Self {
        self.conditions.retain(|condition| *condition != Condition::WrongClocks);
        self.clocks.clear();
        self
    }

    /// How far the clock of a node is ahead, in seconds.
    pub(crate) fn clock_of(&self, node: u64) -> i64 {
        let place = usize::try_from(node.saturating_sub(1)).unwrap_or(usize::MAX);
        self.clocks.get(place).copied().unwrap_or_default()
    }

    /// Whether some clocks are wrong.
    pub(crate) fn has_wrong_clocks(&self) -> bool {
        self.clocks.iter().any(|offset| *offset != 0)
    }

    pub(crate) fn is_grown(&self) -> bool {
        self.conditions.contains(&Condition::Grown)
    }

    pub(crate) fn has_services(&self) -> bool {
        self.conditions.contains(&Condition::Services)
    }

    pub(crate) fn has_queues(&self) -> bool {
        self.conditions.contains(&Condition::Queues)
    }

    pub(crate) fn has_sagas(&self) -> bool {
        self.conditions.contains(&Condition::Sagas)
    }

    pub(crate) fn has_streams(&self) -> bool {
        self.conditions.contains(&Condition::Streams)
    }

    pub(crate) fn has_transactions(&self) -> bool {
        self.conditions.contains(&Condition::Transactions)
    }

    pub(crate) fn has_archive(&self) -> bool {
        self.conditions.contains(&Condition::Archive)
    }

    pub(crate) fn has_default_settings(&self) -> bool {
        self.conditions.contains(&Condition::DefaultSettings)
    }
}

impl fmt::Display for InitialState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.conditions.iter().map(|condition| condition.name()).collect();
        f.write_str(if names.is_empty() { "usual" } else { "" })?;
        f.write_str(&names.join(", "))?;
        if self.has_wrong_clocks() {
            write!(f, "; clocks ahead by {:?} s", self.clocks)?;
        }
        if self.restarts > 0 {
            write!(f, "; {} earlier starts", self.restarts)?;
        }
        Ok(())
    }
}

/// Chooses how far each clock is ahead. The same offset applies to one node, a minority, all but
/// one, or all nodes.
pub(crate) fn draw_clocks(rng: &mut Rng, nodes: u64) -> Vec<i64> {
    let offset = OFFSETS[usize::try_from(rng.below(3)).expect("below 3")];
    let offset = if rng.below(2) == 0 { offset } else { -offset };
    let wrong = match rng.below(8) {
        0..4 => 1,
        4 | 5 => (nodes - 1) / 2,
        6 => nodes - 1,
        _ => nodes,
    };
    let first = rng.below(nodes);
    let is_wrong = |node: u64| (node + nodes - first) % nodes < wrong;
    (0..nodes).map(|node| if is_wrong(node) { offset } else { 0 }).collect()
}

/// The error for an unknown condition name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name:?} is not an initial state: use drawn, usual, or a comma-separated list of {names}")]
pub struct UnknownCondition {
    name: String,
    names: String,
}

impl Condition {
    /// All conditions.
    pub fn all() -> impl Iterator<Item = Self> {
        ALL.into_iter().map(|(condition, ..)| condition)
    }

    /// The name of the condition.
    #[must_use]
    pub fn name(self) -> &'static str {
        ALL.iter().find(|(it, ..)| *it == self).expect("every condition is listed").1
    }
}

impl Conditions {
    /// Reads `drawn`, `usual` or a list of names.
    ///
    /// # Errors
    /// Returns the first unknown name.
    pub fn parse(list: &str) -> Result<Self, UnknownCondition> {
        match list {
            "drawn" => return Ok(Self::Drawn),
            "usual" => return Ok(Self::Exactly(Vec::new())),
            _ => {}
        }
        let find = |name: &str| {
            let found = ALL.iter().find(|(_, known, _)| *known == name).map(|(it, ..)| *it);
            found.ok_or_else(|| UnknownCondition {
                name: name.to_owned(),
                names: ALL.map(|(_, name, _)| name).join(", "),
            })
        };
        let mut found =
            list.split(',').map(|name| find(name.trim())).collect::<Result<Vec<_>, _>>()?;
        found.sort_unstable();
        found.dedup();
        Ok(Self::Exactly(found))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_seed_gives_one_state_and_every_condition_is_drawn_now_and_then() {
        let draw = |seed| InitialState::draw(seed, 3, &Conditions::Drawn);
        assert_eq!(draw(7), draw(7));
        let all: Vec<_> = (0..300).map(draw).collect();
        for (condition, name, of_three) in ALL {
            let count = all.iter().filter(|it| it.conditions.contains(&condition)).count();
            let expected = if of_three == 0 { 0..1 } else { 60..150 };
            assert!(expected.contains(&count), "{name}: {count} of 300");
        }
        assert!(all.iter().any(|state| state.conditions.is_empty()));
    }

    #[test]
    fn clocks_are_wrong_at_one_node_at_a_few_at_all_but_one_or_everywhere() {
        let mut counts = std::collections::BTreeSet::new();
        for seed in 0..100 {
            let clocks = draw_clocks(&mut Rng::seeded(seed), 5);
            assert_eq!(clocks.len(), 5);
            let wrong: Vec<i64> = clocks.into_iter().filter(|offset| *offset != 0).collect();
            assert!(wrong.iter().all(|offset| *offset == wrong[0]));
            counts.insert(wrong.len());
        }
        assert_eq!(counts.into_iter().collect::<Vec<_>>(), [1, 2, 4, 5]);
    }

    #[test]
    fn names_are_understood_and_others_refused_with_a_sentence() {
        let exactly = |all: &[Condition]| Ok(Conditions::Exactly(all.to_vec()));
        assert_eq!(Conditions::parse("drawn"), Ok(Conditions::Drawn));
        assert_eq!(Conditions::parse("usual"), exactly(&[]));
        let both = exactly(&[Condition::Grown, Condition::SmallDisks]);
        assert_eq!(Conditions::parse("small-disks, grown"), both);
        let refused = Conditions::parse("old").unwrap_err().to_string();
        assert!(refused.contains("wrong-clocks"), "{refused}");
    }
}
