//! Which metric series of consumer groups this node exports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// The groups whose metrics this node exports, with the topics that each group reads. When another
/// node becomes the leader of a group's shard, that node exports the group's metrics instead.
#[derive(Debug, Default)]
pub struct LiveGroups {
    /// The number of guards of each series.
    guard_counts: Mutex<BTreeMap<Labels, usize>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Labels {
    group: String,
    topic: Option<String>,
}

impl Labels {
    fn new(group: &str, topic: Option<&str>) -> Self {
        Self { group: group.to_owned(), topic: topic.map(str::to_owned) }
    }
}

/// A guard that keeps a group's series on the metrics page until it is dropped.
#[derive(Debug)]
pub struct LiveGroup {
    all: Arc<LiveGroups>,
    labels: Labels,
}

impl LiveGroups {
    /// Exports the metric series of a group until the returned guard is dropped. If `topic` is
    /// given, exports the series for that group and topic.
    pub fn show(self: &Arc<Self>, group: &str, topic: Option<&str>) -> LiveGroup {
        let labels = Labels::new(group, topic);
        *self.lock().entry(labels.clone()).or_default() += 1;
        LiveGroup { all: Arc::clone(self), labels }
    }

    /// Whether the series of a group, or of a group and a topic, are shown.
    pub fn has(&self, group: &str, topic: Option<&str>) -> bool {
        self.lock().contains_key(&Labels::new(group, topic))
    }

    /// The topics for which the series of any group are shown.
    pub fn topics(&self) -> BTreeSet<String> {
        self.lock().keys().filter_map(|labels| labels.topic.clone()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Labels, usize>> {
        self.guard_counts.lock()
    }
}

impl LiveGroup {
    /// All groups whose series are exported.
    pub(crate) fn all(&self) -> &Arc<LiveGroups> {
        &self.all
    }
}

impl Drop for LiveGroup {
    fn drop(&mut self) {
        let mut guard_counts = self.all.lock();
        if let Some(count) = guard_counts.get_mut(&self.labels) {
            *count -= 1;
            if *count == 0 {
                guard_counts.remove(&self.labels);
            }
        }
    }
}
