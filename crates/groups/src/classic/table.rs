//! The classic groups in this node's memory, and the requests that wait for them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quipu_coordinator::GroupName;
use quipu_coordinator::classic::{
    Group, Join, Joined, Output, Rejection, Removal, RequestId, SyncRequest, Synced,
};
use quipu_node::error::RouteError;
use quipu_shard::Shard;
use quipu_types::{ShardId, Term, limits};
use tokio::sync::oneshot;

use crate::GroupError;
use crate::session::Overdue;

/// The error after this node has dropped a shard's groups.
const NOT_COORDINATOR: GroupError = GroupError::NotCoordinator { leader: None };

/// The groups that one host created may use this fraction of the node's memory for classic groups,
/// so that one client cannot keep all others out.
const HOST_SHARE_DIVISOR: usize = 4;

/// The term in which this node leads a shard. Members do not outlive it, because another node may
/// have coordinated their group between two terms.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leadership {
    shard: ShardId,
    term: Term,
}

impl Leadership {
    pub(crate) fn of(shard: &Shard) -> Self {
        Self { shard: shard.id(), term: shard.group().status().borrow().term }
    }
}

/// Identifies a group.
type Key<'a> = (Leadership, &'a GroupName);

/// All classic groups that this node coordinates.
///
/// Callbacks run under the table's lock, and may read a shard's replicated groups. To avoid a
/// deadlock, never call the table while reading those.
#[derive(Debug)]
pub(crate) struct Table {
    state: Mutex<State>,
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct State {
    shards: BTreeMap<ShardId, ShardGroups>,
    /// The number of [`JoinBlock`]s of each group that has any.
    blocked: BTreeMap<GroupName, usize>,
}

#[derive(Debug, Default)]
struct ShardGroups {
    term: Option<Term>,
    groups: BTreeMap<GroupName, Entry>,
    /// The sum of [`Group::bytes`].
    bytes: usize,
    /// The same sum for each [`Entry::host`].
    host_bytes: BTreeMap<String, usize>,
}

#[derive(Debug, Default)]
struct Entry {
    group: Group,
    /// The host of the client that created the group.
    host: String,
    requests: u64,
    joins: BTreeMap<RequestId, oneshot::Sender<Result<Joined, Rejection>>>,
    syncs: BTreeMap<RequestId, oneshot::Sender<Result<Synced, Rejection>>>,
}

/// Keeps classic members out of a group until it is dropped. It covers the replication of a command
/// that is valid only while the group has no classic members.
#[derive(Debug)]
pub(crate) struct JoinBlock<'a> {
    table: &'a Table,
    group: GroupName,
}

impl Default for Table {
    fn default() -> Self {
        Self { state: Mutex::default(), bytes_max: limits::NODE_CLASSIC_GROUPS_BYTES_MAX }
    }
}

impl Table {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Accepts groups for a shard. The caller must call [`Self::expire`] periodically from now on.
    pub(crate) fn open(&self, shard: ShardId) {
        self.lock().shards.insert(shard, ShardGroups::default());
    }

    /// Drops the groups of a shard, and accepts no more.
    pub(crate) fn close(&self, shard: ShardId) {
        self.lock().shards.remove(&shard);
    }

    /// Drops the groups of a shard that this node no longer leads.
    pub(crate) fn clear(&self, shard: ShardId) {
        if let Some(shard) = self.lock().shards.get_mut(&shard) {
            *shard = ShardGroups { term: shard.term, ..ShardGroups::default() };
        }
    }

    /// Ends the waiting requests of a shard whose leader cannot reach a quorum, so that their
    /// clients look for another coordinator. The members stay, because the term may continue, and
    /// their timers restart, because their heartbeats are rejected in the meantime.
    pub(crate) fn suspend(&self, leadership: Leadership, now: Duration) {
        let mut state = self.lock();
        let Ok(shard) = state.shard(leadership) else { return };
        for entry in shard.groups.values_mut() {
            entry.joins.clear();
            entry.syncs.clear();
            entry.group.restart_timers(now);
        }
    }

    /// Passes a join request to a group. The future resolves with the response.
    pub(crate) fn join<F: FnOnce() -> bool>(
        &self,
        (leadership, name): Key<'_>,
        now: Duration,
        join: Join,
        has_native_members: F,
    ) -> Result<impl Future<Output = Result<Joined, GroupError>> + use<F>, GroupError> {
        let mut state = self.lock();
        if state.blocked.contains_key(name) {
            return Err(RouteError::NotReady.into());
        }
        if has_native_members() {
            return Err(GroupError::OtherProtocol { group: name.clone(), members: "Quipu" });
        }
        let bytes_max = self.group_bytes_max(&state, (leadership, name), &join.host);
        state.shard(leadership)?.update(name, |entry| {
            if entry.group.bytes() == 0 {
                entry.host.clone_from(&join.host);
            }
            let request = entry.next_request();
            entry.group.join(now, request, join, bytes_max).map_err(rejected)?;
            let (sender, receiver) = oneshot::channel();
            entry.joins.insert(request, sender);
            Ok(response(receiver))
        })
    }

    /// Passes a sync request to a group. The future resolves with the response.
    pub(crate) fn sync(
        &self,
        (leadership, name): Key<'_>,
        now: Duration,
        sync: SyncRequest,
    ) -> Result<impl Future<Output = Result<Synced, GroupError>> + use<>, GroupError> {
        let mut state = self.lock();
        let bytes_max = self.group_bytes_max(&state, (leadership, name), "");
        state.shard(leadership)?.update(name, |entry| {
            let request = entry.next_request();
            entry.group.sync(now, request, sync, bytes_max).map_err(rejected)?;
            let (sender, receiver) = oneshot::channel();
            entry.syncs.insert(request, sender);
            Ok(response(receiver))
        })
    }

    /// The size to which a group may grow. If it does not exist, `creator` is the host that would
    /// create it.
    fn group_bytes_max(&self, state: &State, (leadership, name): Key<'_>, creator: &str) -> usize {
        let entry = state.shards.get(&leadership.shard).and_then(|shard| shard.groups.get(name));
        let (host, bytes) = entry.map_or((creator, 0), |it| (it.host.as_str(), it.group.bytes()));
        let of_host = state.shards.values().filter_map(|shard| shard.host_bytes.get(host)).sum();
        let host_free = (self.bytes_max / HOST_SHARE_DIVISOR).saturating_sub(of_host);
        let free = self.bytes_max.saturating_sub(state.bytes()).min(host_free);
        (bytes + free).min(limits::CLASSIC_GROUP_BYTES_MAX)
    }

    /// Calls `change` with a group, which is empty if it does not exist. No other request reaches
    /// the group during the call.
    pub(crate) fn update<T>(
        &self,
        (leadership, name): Key<'_>,
        change: impl FnOnce(&mut Group) -> Result<T, GroupError>,
    ) -> Result<T, GroupError> {
        self.lock().shard(leadership)?.update(name, |entry| change(&mut entry.group))
    }

    /// Calls `check` with a group and, if that succeeds, blocks joins. Clients retry a blocked join.
    pub(crate) fn block_joins(
        &self,
        (leadership, name): Key<'_>,
        check: impl FnOnce(&mut Group) -> Result<(), GroupError>,
    ) -> Result<JoinBlock<'_>, GroupError> {
        let mut state = self.lock();
        state.shard(leadership)?.update(name, |entry| check(&mut entry.group))?;
        *state.blocked.entry(name.clone()).or_default() += 1;
        Ok(JoinBlock { table: self, group: name.clone() })
    }

    /// Applies the timeouts of a shard's groups. With `grant`, all timers restart first.
    ///
    /// A native join whose caller stopped waiting can be applied after its [`JoinBlock`] was
    /// dropped. Classic members that joined in between are fenced here.
    pub(crate) fn expire(
        &self,
        leadership: Leadership,
        now: Duration,
        grant: bool,
        has_native_members: impl Fn(&GroupName) -> bool,
    ) {
        let mut state = self.lock();
        let Ok(shard) = state.shard(leadership) else { return };
        for name in shard.groups.keys().cloned().collect::<Vec<_>>() {
            shard.update(&name, |Entry { group, .. }| {
                if has_native_members(&name) {
                    group.fence(now);
                }
                if grant {
                    group.restart_timers(now);
                }
                group.expire(now);
            });
        }
    }

    /// Reads a group, if it has members.
    pub(crate) fn read<T>(
        &self,
        (leadership, name): Key<'_>,
        read: impl FnOnce(&Group) -> T,
    ) -> Option<T> {
        let mut state = self.lock();
        let group = &state.shard(leadership).ok()?.groups.get(name)?.group;
        (group.member_count() > 0).then(|| read(group))
    }

    /// The groups of a shard that have members.
    pub(crate) fn names(&self, leadership: Leadership) -> Vec<GroupName> {
        let mut state = self.lock();
        let Ok(shard) = state.shard(leadership) else { return Vec::new() };
        let used = shard.groups.iter().filter(|(_, entry)| entry.group.member_count() > 0);
        used.map(|(name, _)| name.clone()).collect()
    }
}

impl Drop for JoinBlock<'_> {
    fn drop(&mut self) {
        let blocked = &mut self.table.lock().blocked;
        if let Some(count @ 2..) = blocked.remove(&self.group) {
            blocked.insert(self.group.clone(), count - 1);
        }
    }
}

impl State {
    fn bytes(&self) -> usize {
        self.shards.values().map(|shard| shard.bytes).sum()
    }

    /// The groups of a shard. Those of an earlier term are dropped.
    fn shard(&mut self, leadership: Leadership) -> Result<&mut ShardGroups, GroupError> {
        let term = Some(leadership.term);
        let shard = self.shards.get_mut(&leadership.shard).filter(|shard| shard.term <= term);
        let shard = shard.ok_or(NOT_COORDINATOR)?;
        if shard.term < term {
            *shard = ShardGroups { term, ..ShardGroups::default() };
        }
        Ok(shard)
    }
}

impl ShardGroups {
    /// Changes a group and carries out its outputs. A group is kept only while it is in use.
    fn update<T>(&mut self, name: &GroupName, change: impl FnOnce(&mut Entry) -> T) -> T {
        let entry = self.groups.entry(name.clone()).or_default();
        let (bytes, generation) = (entry.group.bytes(), entry.group.generation());
        let changed = change(entry);
        entry.deliver(name);
        if entry.group.generation() != generation {
            let (generation, members) =
                (entry.group.generation().get(), entry.group.member_count());
            tracing::info!(
                group = name.as_str(),
                generation,
                members,
                "a classic group rebalanced"
            );
        }
        if entry.group.bytes() != bytes {
            self.bytes = self.bytes - bytes + entry.group.bytes();
            let of_host = self.host_bytes.remove(&entry.host).unwrap_or(0);
            if let of_host @ 1.. = of_host - bytes + entry.group.bytes() {
                self.host_bytes.insert(entry.host.clone(), of_host);
            }
        }
        if entry.group.bytes() == 0 {
            self.groups.remove(name);
        }
        changed
    }
}

impl Entry {
    fn next_request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId::new(self.requests)
    }

    /// Sends responses. One may have no receiver, because its client has disconnected.
    fn deliver(&mut self, name: &GroupName) {
        for output in self.group.take_outputs() {
            match output {
                Output::Joined(request, joined) => {
                    drop(self.joins.remove(&request).map(|sender| sender.send(joined)));
                }
                Output::Synced(request, synced) => {
                    drop(self.syncs.remove(&request).map(|sender| sender.send(synced)));
                }
                Output::Removed(member, why) => {
                    let group = name.as_str();
                    tracing::info!(group, %member, why = why.words(), "removed a group member");
                    match why {
                        Removal::SessionExpired => Overdue::Silent.count(),
                        Removal::JoinOverdue | Removal::SyncOverdue => Overdue::Holding.count(),
                        Removal::Left | Removal::Replaced | Removal::Fenced => {}
                    }
                }
            }
        }
    }
}

/// Distinguishes a group's own limit, which is permanent, from a lack of memory on the node.
fn rejected(rejection: Rejection) -> GroupError {
    let is_node_full = matches!(
        rejection,
        Rejection::TooLarge { limit } if limit < limits::CLASSIC_GROUP_BYTES_MAX
    );
    if is_node_full { GroupError::MemoryFull } else { rejection.into() }
}

async fn response<T>(receiver: oneshot::Receiver<Result<T, Rejection>>) -> Result<T, GroupError> {
    Ok(receiver.await.map_err(|_| NOT_COORDINATOR)??)
}

#[cfg(test)]
mod tests;
