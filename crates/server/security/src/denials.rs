//! The recent denials of a node, for `quipu access denied`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use parking_lot::Mutex;
use quipu_access::{Permission, Principal};

/// Maximum number of distinct denials that a node remembers.
const ENTRIES_MAX: usize = 1_000;
/// Maximum characters of the resource name in a stored denial. A client chooses the name, so a
/// longer one is truncated.
const NAME_CHARS_MAX: usize = 300;

/// What was denied, or would be if logins were required.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denial {
    /// The caller.
    pub principal: Principal,
    pub address: Option<IpAddr>,
    /// The permission that it lacks.
    pub permission: Permission,
}

/// How often a denial happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Occurrences {
    /// The number of denied checks.
    pub count: u64,
    /// The time of the last one, in milliseconds since 1970.
    pub last_ms: i64,
}

/// The denials that a node remembers.
#[derive(Debug, Default)]
pub struct Denials {
    entries: Mutex<BTreeMap<Denial, Occurrences>>,
}

impl Denials {
    /// Records a denial. If the table is full, the caller with the most entries loses its older
    /// half, so that one client cannot hide the others.
    pub fn record(&self, mut denial: Denial, now_ms: i64) {
        denial.permission.name = format!("{:.NAME_CHARS_MAX$}", denial.permission.name);
        let mut entries = self.entries.lock();
        if entries.len() >= ENTRIES_MAX && !entries.contains_key(&denial) {
            for evicted in entries_to_evict(&entries) {
                entries.remove(&evicted);
            }
        }

        let occurrences = entries.entry(denial).or_default();
        occurrences.count += 1;
        occurrences.last_ms = now_ms;
    }

    /// All entries, sorted by principal.
    pub fn list(&self) -> Vec<(Denial, Occurrences)> {
        self.entries.lock().clone().into_iter().collect()
    }
}

/// The older half of the entries of the caller that has the most entries.
fn entries_to_evict(entries: &BTreeMap<Denial, Occurrences>) -> Vec<Denial> {
    let mut by_caller: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (denial, occurrences) in entries {
        let caller = (&denial.principal, denial.address);
        by_caller.entry(caller).or_default().push((occurrences.last_ms, denial));
    }

    let mut by_time = by_caller.into_values().max_by_key(Vec::len).unwrap_or_default();
    by_time.sort_unstable();
    by_time.truncate(by_time.len().div_ceil(2));
    by_time.into_iter().map(|(_, denial)| Denial::clone(denial)).collect()
}

#[cfg(test)]
mod tests {
    use quipu_access::Action;

    use super::*;

    #[test]
    fn a_client_that_fills_the_table_displaces_only_its_own_entries() {
        let denial = |user: &str, name: String| Denial {
            principal: Principal::user(user).unwrap(),
            address: None,
            permission: Permission { action: Action::Publish, name },
        };
        let denials = Denials::default();
        denials.record(denial("sms", "fees".to_owned()), 0);
        (1..5_000).for_each(|at| denials.record(denial("noisy", at.to_string()), at));
        let listed = denials.list();
        assert!(listed.len() <= ENTRIES_MAX);
        assert!(listed.iter().any(|(it, _)| *it == denial("sms", "fees".to_owned())));
    }
}
