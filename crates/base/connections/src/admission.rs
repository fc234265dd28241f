//! Admission control for a port: which connections are kept, served next, or closed.
//!
//! This module uses no sockets and no clock. A connection is *waiting* until it is admitted. It is
//! then *opening*, which means that the node reads from it but has not received a valid request.
//! After its first valid request it is *open*. The number of opening connections is limited, so a
//! thousand services that reconnect together are admitted gradually. At that limit, the younger
//! half of the opening connections may be evicted in favor of waiting ones, so that a flood cannot
//! hold every place. The older half may not, so that slow clients cannot evict each other for ever.
//!
//! A connection is *silent* until its first byte arrives. Silent connections are admitted last and
//! closed first, so that they do not keep out a client that shares their address.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quipu_types::health::{NodeWarning, Problem, WarningKind};

use crate::connection_state::{ConnectionState, Reason};
use crate::unread_responses::BUCKET_WIDTH;

/// Timeout from admitting a connection to its first valid request. A connection also waits at most
/// this long to be admitted.
pub const FIRST_REQUEST_WAIT: Duration = Duration::from_secs(10);
/// A connection that has been opening for this long may be evicted in favor of a waiting one. This
/// is enough for an intercontinental handshake.
const OPENING_TIME_MIN: Duration = Duration::from_millis(500);
/// How long after a rejection the port keeps reporting it.
const REFUSAL_REPORT_WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of connections that have been closed but still hold their file descriptors. At
/// this number, the port stops accepting until one of them has terminated.
const ENDING_MAX: usize = 16;
/// Maximum number of opening connections per port.
const OPENING_MAX: usize = 256;
/// Maximum number of opening connections from one address.
const ADDRESS_OPENING_MAX: usize = 64;

/// The connection limits of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum total number of connections.
    pub connections: usize,
    /// Maximum number of connections from one address.
    pub per_address: usize,
}

impl Default for Limits {
    /// The default limits of the client port.
    fn default() -> Self {
        Self { connections: 10_000, per_address: 1_000 }
    }
}

/// Identifies a connection. Later connections have larger ids.
pub(crate) type Id = u64;

/// The socket of a waiting connection.
pub(crate) trait Socket {
    /// Whether the client has neither sent a byte nor disconnected.
    fn is_silent(&self) -> bool;
}

/// The connections of one port. `S` is the socket type of a waiting connection.
pub(crate) struct Admission<S> {
    limits: Limits,
    last_id: Id,
    waiting: BTreeMap<Id, Waiting<S>>,
    opening: BTreeMap<Id, Opening>,
    open: HashMap<Id, Open>,
    /// When the open connections were last checked.
    swept_at: Duration,
    addresses: HashMap<IpAddr, AddressEntry>,
    /// Addresses with waiting connections, in the order in which they are served.
    round_robin: VecDeque<IpAddr>,
    last_refusal: Option<Refusal>,
    /// When a connection without a request was last closed in favor of another, and its address.
    last_eviction: Option<(Duration, IpAddr)>,
    /// The connections that were closed before their first request but have not yet
    /// terminated, and so still hold descriptors.
    ending: HashSet<Id>,
}

/// The record of a connection that was rejected because open connections fill a limit, or closed
/// because the client did not read its responses.
#[derive(Clone, Copy)]
struct Refusal {
    at: Duration,
    address: IpAddr,
    reason: Reason,
}

struct Waiting<S> {
    address: IpAddr,
    accepted_at: Duration,
    socket: S,
}

struct Opening {
    address: IpAddr,
    admitted_at: Duration,
    shared_state: Arc<ConnectionState>,
}

struct Open {
    address: IpAddr,
    shared_state: Arc<ConnectionState>,
}

/// The result of checking the open connections.
pub(crate) struct SweepResult {
    /// Number of connections closed because they did not read their responses.
    pub(crate) closed_count: usize,
    /// Bytes of requests that are incomplete or waiting to be processed.
    pub(crate) unfinished_bytes: usize,
    /// Bytes of responses that clients have not read.
    pub(crate) unread_bytes: usize,
}

#[derive(Default)]
struct AddressEntry {
    connections: usize,
    opening: usize,
    waiting: VecDeque<Id>,
}

/// How many connections there are, by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) waiting: usize,
    pub(crate) opening: usize,
    pub(crate) open: usize,
}

/// A connection that has been admitted.
pub(crate) struct AdmittedConnection<S> {
    pub(crate) id: Id,
    pub(crate) socket: S,
    pub(crate) shared_state: Arc<ConnectionState>,
}

/// What the arrival of a connection has caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// The connection waits to be admitted.
    Queued,
    /// The connection waits to be admitted, and an older one was closed because of this limit.
    ReplacedOldest(Reason),
}

impl<S: Socket> Admission<S> {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            last_id: 0,
            waiting: BTreeMap::new(),
            opening: BTreeMap::new(),
            open: HashMap::new(),
            swept_at: Duration::ZERO,
            addresses: HashMap::new(),
            round_robin: VecDeque::new(),
            last_refusal: None,
            last_eviction: None,
            ending: HashSet::new(),
        }
    }

    pub(crate) fn counts(&self) -> Counts {
        Counts { waiting: self.waiting.len(), opening: self.opening.len(), open: self.open.len() }
    }

    /// Registers an accepted connection. If a limit is reached, an old connection without a
    /// request is closed to make space.
    ///
    /// # Errors
    /// The reason why the new connection itself is closed. This happens when every connection that
    /// counts toward the limit has already made a request.
    pub(crate) fn arrive(
        &mut self,
        address: IpAddr,
        socket: S,
        now: Duration,
    ) -> Result<Arrival, Reason> {
        let Some(reason) = self.reached_limit(address) else {
            self.enqueue(address, socket, now);
            return Ok(Arrival::Queued);
        };

        let only_from = if reason == Reason::AddressFull { Some(address) } else { None };
        let Some(id) = self.next_to_close(only_from) else {
            self.last_refusal = Some(Refusal { at: now, address, reason });
            return Err(reason);
        };

        self.evict(id, reason, now);
        self.enqueue(address, socket, now);
        Ok(Arrival::ReplacedOldest(reason))
    }

    /// Why new connections were recently rejected, or open ones closed, if any were.
    pub(crate) fn problem(&self, port: &str, now: Duration) -> Option<Problem> {
        let refusal = self.last_refusal.filter(|it| it.at + REFUSAL_REPORT_WINDOW >= now)?;
        let Limits { connections, per_address } = self.limits;
        let port = port.to_owned();
        let client = refusal.address;

        Some(if refusal.reason == Reason::NotReading {
            Problem::ClientNotReading { port, client }
        } else if refusal.reason == Reason::AddressFull {
            Problem::AddressLimitReached { port, client, limit: per_address }
        } else {
            Problem::PortLimitReached { port, limit: connections }
        })
    }

    /// Reports a recent eviction. It is not a problem, because an unauthenticated client can cause
    /// it, and must not be able to make the cluster unhealthy.
    pub(crate) fn warning(&self, port: &str, now: Duration) -> Option<NodeWarning> {
        let (_, client) =
            self.last_eviction.filter(|(at, _)| *at + REFUSAL_REPORT_WINDOW >= now)?;

        Some(NodeWarning {
            kind: WarningKind::Connections,
            problem: format!(
                "its {port} port has closed connections that had not logged in or made a request, \
                 to admit others, most recently from {client}"
            ),
            advice: "check whether that address floods the port, or many clients log in slowly; \
                     see the runbook ConnectionsRefused"
                .to_owned(),
            is_accepted: false,
        })
    }

    /// The limit that another connection from the address would exceed.
    fn reached_limit(&self, address: IpAddr) -> Option<Reason> {
        let address_connections = self.addresses.get(&address).map_or(0, |entry| entry.connections);
        if address_connections >= self.limits.per_address {
            Some(Reason::AddressFull)
        } else if self.len() >= self.limits.connections {
            Some(Reason::PortFull)
        } else {
            None
        }
    }

    fn enqueue(&mut self, address: IpAddr, socket: S, now: Duration) {
        self.last_id += 1;
        self.waiting.insert(self.last_id, Waiting { address, accepted_at: now, socket });
        let entry = self.addresses.entry(address).or_default();
        entry.connections += 1;
        entry.waiting.push_back(self.last_id);
        if entry.waiting.len() == 1 {
            self.round_robin.push_back(address);
        }
    }

    /// Admits the next connection, if one may be admitted. Addresses are served round-robin.
    pub(crate) fn admit_next(&mut self, now: Duration) -> Option<AdmittedConnection<S>> {
        if self.opening.len() >= OPENING_MAX && !self.round_robin.is_empty() {
            let id = self.evictable_connection(None, now)?;
            self.evict(id, Reason::Evicted, now);
        }

        // Skip addresses that are at their limit of opening connections. There can be only a few
        // such addresses, because the total number of opening connections is bounded.
        for _ in 0..self.round_robin.len() {
            let address = self.round_robin.pop_front()?;
            if self.opening_count(address) >= ADDRESS_OPENING_MAX {
                let Some(id) = self.evictable_connection(Some(address), now) else {
                    self.round_robin.push_back(address);
                    continue;
                };
                self.evict(id, Reason::Evicted, now);
            }
            return self.admit_from(address, now);
        }
        None
    }

    /// Closes the connections whose first request has timed out, and returns their number.
    pub(crate) fn expire(&mut self, now: Duration) -> usize {
        let is_due = |since: Duration| since + FIRST_REQUEST_WAIT <= now;
        let mut expired_count = 0;

        while let Some((&id, oldest)) = self.waiting.first_key_value()
            && is_due(oldest.accepted_at)
        {
            self.close(id, Reason::NoRequest);
            expired_count += 1;
        }
        while let Some((&id, oldest)) = self.longest_opening(None)
            && is_due(oldest.admitted_at)
        {
            self.close(id, Reason::NoRequest);
            expired_count += 1;
        }
        expired_count
    }

    /// Closes the open connections whose clients do not read their responses, and totals the memory
    /// that the remaining connections hold. Returns `None` if the next periodic check is not due
    /// yet.
    pub(crate) fn sweep(&mut self, now: Duration) -> Option<SweepResult> {
        if now < self.swept_at + BUCKET_WIDTH {
            return None;
        }
        self.swept_at = now;

        let stuck_ids: Vec<Id> = self
            .open
            .iter()
            .filter(|(_, open)| open.shared_state.unread.is_stuck(now))
            .map(|(id, _)| *id)
            .collect();
        for id in &stuck_ids {
            if let Some(Open { address, shared_state }) = self.open.remove(id) {
                let reason = Reason::NotReading;
                shared_state.close(reason);
                self.last_refusal = Some(Refusal { at: now, address, reason });
                self.release_address(address);
            }
        }

        let mut unfinished_bytes = 0;
        let mut unread_bytes = 0;
        for open in self.open.values() {
            unfinished_bytes += open.shared_state.unfinished_bytes();
            unread_bytes += open.shared_state.unread.bytes();
        }
        Some(SweepResult { closed_count: stuck_ids.len(), unfinished_bytes, unread_bytes })
    }

    /// The next time at which there is work to do even if no connection arrives or ends.
    pub(crate) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let waiting_timeout =
            self.waiting.values().next().map(|oldest| oldest.accepted_at + FIRST_REQUEST_WAIT);
        let admissions = || self.opening.values().map(|opening| opening.admitted_at);
        let opening_timeout = admissions().min().map(|at| at + FIRST_REQUEST_WAIT);
        let eviction = if self.waiting.is_empty() {
            None
        } else {
            admissions().map(|at| at + OPENING_TIME_MIN).filter(|at| *at > now).min()
        };
        let sweep = if self.open.is_empty() { None } else { Some(self.swept_at + BUCKET_WIDTH) };

        [waiting_timeout, opening_timeout, eviction, sweep].into_iter().flatten().min()
    }

    /// Records that a connection made its first valid request.
    pub(crate) fn record_opened(&mut self, id: Id) {
        if let Some(opening) = self.opening.remove(&id) {
            if let Some(entry) = self.addresses.get_mut(&opening.address) {
                entry.opening -= 1;
            }
            self.open
                .insert(id, Open { address: opening.address, shared_state: opening.shared_state });
        }
    }

    /// Whether another connection may be accepted now. Closing is slower than accepting, so without
    /// this limit, closed connections that still hold descriptors could accumulate.
    pub(crate) fn may_accept(&self) -> bool {
        self.ending.len() < ENDING_MAX
    }

    /// Records that a connection has terminated. Called once for each admitted connection.
    pub(crate) fn record_ended(&mut self, id: Id) {
        if let Some(open) = self.open.remove(&id) {
            self.release_address(open.address);
        } else {
            if self.opening.contains_key(&id) {
                self.close(id, Reason::Ended);
            }
            self.ending.remove(&id);
        }
    }

    /// Closes all connections that have made no request. Called when the port shuts down.
    pub(crate) fn close_unopened(&mut self) {
        while let Some(id) = self.oldest_without_request(None) {
            self.close(id, Reason::Ended);
        }
    }

    fn len(&self) -> usize {
        self.waiting.len() + self.opening.len() + self.open.len()
    }

    /// Admits the oldest waiting connection of the address that is not silent, or else its oldest.
    fn admit_from(&mut self, address: IpAddr, now: Duration) -> Option<AdmittedConnection<S>> {
        let entry = self.addresses.get_mut(&address)?;
        let has_sent = |id: &Id| self.waiting.get(id).is_some_and(|it| !it.socket.is_silent());
        let position = entry.waiting.iter().position(has_sent).unwrap_or(0);
        let id = entry.waiting.remove(position)?;
        entry.opening += 1;
        if !entry.waiting.is_empty() {
            self.round_robin.push_back(address);
        }

        let Waiting { address, socket, .. } = self.waiting.remove(&id)?;
        let shared_state = Arc::new(ConnectionState::default());
        let opening =
            Opening { address, admitted_at: now, shared_state: Arc::clone(&shared_state) };
        self.opening.insert(id, opening);
        Some(AdmittedConnection { id, socket, shared_state })
    }

    fn opening_count(&self, address: IpAddr) -> usize {
        self.addresses.get(&address).map_or(0, |entry| entry.opening)
    }

    /// A connection of the younger half that has been opening for at least `OPENING_TIME_MIN`: the
    /// oldest one from the address with the most opening connections.
    fn evictable_connection(&self, only_from: Option<IpAddr>, now: Duration) -> Option<Id> {
        let places = if only_from.is_some() { ADDRESS_OPENING_MAX } else { OPENING_MAX };
        let mut slow: Vec<(Duration, Id, IpAddr)> = self
            .opening
            .iter()
            .filter(|(_, opening)| only_from.is_none_or(|address| opening.address == address))
            .filter(|(_, opening)| opening.admitted_at + OPENING_TIME_MIN <= now)
            .map(|(id, opening)| (opening.admitted_at, *id, opening.address))
            .collect();
        let kept_count = places / 2;
        if slow.len() <= kept_count {
            return None;
        }

        slow.sort_unstable();
        slow.into_iter()
            .skip(kept_count)
            .min_by_key(|(_, _, address)| Reverse(self.opening_count(*address)))
            .map(|(_, id, _)| id)
    }

    /// The connection to close at a connection limit: the oldest silent one in the older half of
    /// the opening connections, or else the oldest without a request. In the younger half, a
    /// connection may appear silent only because its task has not run yet.
    fn next_to_close(&self, only_from: Option<IpAddr>) -> Option<Id> {
        let mut by_age: Vec<(Duration, Id, bool)> = self
            .opening
            .iter()
            .filter(|(_, opening)| only_from.is_none_or(|address| opening.address == address))
            .map(|(id, opening)| (opening.admitted_at, *id, opening.shared_state.is_silent()))
            .collect();
        by_age.sort_unstable();

        let older_half = &by_age[..by_age.len() / 2];
        match older_half.iter().find(|(_, _, is_silent)| *is_silent) {
            Some((_, id, _)) => Some(*id),
            None => self.oldest_without_request(only_from),
        }
    }

    /// The connection that has been opening longest, or else the one that has been waiting longest.
    fn oldest_without_request(&self, only_from: Option<IpAddr>) -> Option<Id> {
        if let Some((id, _)) = self.longest_opening(only_from) {
            return Some(*id);
        }
        match only_from {
            Some(address) => self.addresses.get(&address)?.waiting.front().copied(),
            None => self.waiting.keys().next().copied(),
        }
    }

    fn longest_opening(&self, only_from: Option<IpAddr>) -> Option<(&Id, &Opening)> {
        self.opening
            .iter()
            .filter(|(_, opening)| only_from.is_none_or(|address| opening.address == address))
            .min_by_key(|(id, opening)| (opening.admitted_at, **id))
    }

    /// Closes a connection that has made no request, in favor of another.
    fn evict(&mut self, id: Id, reason: Reason, now: Duration) {
        let address = match self.opening.get(&id) {
            Some(opening) => Some(opening.address),
            None => self.waiting.get(&id).map(|waiting| waiting.address),
        };
        self.last_eviction = address.map(|address| (now, address));
        self.close(id, reason);
    }

    /// Closes a connection that has made no request.
    fn close(&mut self, id: Id, reason: Reason) {
        if let Some(waiting) = self.waiting.remove(&id) {
            if let Some(entry) = self.addresses.get_mut(&waiting.address) {
                // The connection being closed is almost always the oldest, so try the front of the
                // queue before searching it.
                if entry.waiting.front() == Some(&id) {
                    entry.waiting.pop_front();
                } else {
                    entry.waiting.retain(|other| *other != id);
                }
                if entry.waiting.is_empty() {
                    self.round_robin.retain(|address| *address != waiting.address);
                }
            }
            self.release_address(waiting.address);
        } else if let Some(opening) = self.opening.remove(&id) {
            opening.shared_state.close(reason);
            self.ending.insert(id);
            if let Some(entry) = self.addresses.get_mut(&opening.address) {
                entry.opening -= 1;
            }
            self.release_address(opening.address);
        }
    }

    /// Stops counting one connection toward the limit of its address.
    fn release_address(&mut self, address: IpAddr) {
        if let Some(entry) = self.addresses.get_mut(&address) {
            entry.connections -= 1;
            if entry.connections == 0 {
                self.addresses.remove(&address);
            }
        }
    }
}

#[cfg(test)]
mod tests;
