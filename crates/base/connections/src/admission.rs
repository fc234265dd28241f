//! Admission control for a port: which connections are kept, served next, or closed.
//!
//! This module uses no sockets and no clock. A connection is *waiting* until it is admitted. It is
//! then *opening*, which means that the node reads from it but has not received a valid request.
//! After its first valid request it is *open*. The number of opening connections is limited, so a
//! thousand services that reconnect together are admitted gradually. Opening connections that send
//! nothing are evicted in favor of waiting connections.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quipu_types::health::Problem;

use crate::connection_state::{ConnectionState, Reason};
use crate::unread_responses::AGE;

/// Timeout from accepting a connection to its first valid request.
pub const FIRST_REQUEST_WAIT: Duration = Duration::from_secs(10);
/// A connection that has been opening for this long may be evicted in favor of a waiting one. This
/// is enough for an intercontinental handshake.
const OPENING_TIME_MIN: Duration = Duration::from_millis(500);
/// How long after a rejection the port keeps reporting it as a problem.
const REFUSAL_REPORT_WINDOW: Duration = Duration::from_secs(60);
/// The port stops accepting while this many connections have been closed but still hold their
/// descriptors.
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

/// The connections of one port. `S` is the socket type of a waiting connection.
pub(crate) struct Admission<S> {
    limits: Limits,
    last: Id,
    waiting: BTreeMap<Id, Waiting<S>>,
    opening: BTreeMap<Id, Opening>,
    open: HashMap<Id, Open>,
    /// When the open connections were last checked.
    swept: Duration,
    addresses: HashMap<IpAddr, Address>,
    /// Addresses with waiting connections, in the order in which they are served.
    round_robin: VecDeque<IpAddr>,
    last_refusal: Option<Refusal>,
    /// Number of connections that were closed before their first request but have not yet
    /// terminated, and so still hold descriptors.
    ending: usize,
}

/// The record of a connection that was closed or rejected, either because a limit was reached or
/// because the client did not read its responses.
#[derive(Clone, Copy)]
struct Refusal {
    at: Duration,
    address: IpAddr,
    reason: Reason,
    /// True if the newly arrived connection was closed, false if an existing connection was.
    of_new: bool,
}

struct Waiting<S> {
    address: IpAddr,
    since: Duration,
    socket: S,
}

struct Opening {
    address: IpAddr,
    since: Duration,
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
    pub(crate) stuck: usize,
    /// Bytes of requests that are incomplete or waiting to be processed.
    pub(crate) unfinished: usize,
    /// Bytes of responses that clients have not read.
    pub(crate) unread: usize,
}

#[derive(Default)]
struct Address {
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

impl<S> Admission<S> {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            last: 0,
            waiting: BTreeMap::new(),
            opening: BTreeMap::new(),
            open: HashMap::new(),
            swept: Duration::ZERO,
            addresses: HashMap::new(),
            round_robin: VecDeque::new(),
            last_refusal: None,
            ending: 0,
        }
    }

    pub(crate) fn counts(&self) -> Counts {
        Counts { waiting: self.waiting.len(), opening: self.opening.len(), open: self.open.len() }
    }

    /// Registers an accepted connection. If a limit is reached, the oldest connection without a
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
    ) -> Result<Option<Reason>, Reason> {
        let arrived = self.take_in(address, socket, now);
        if let Ok(Some(reason)) | Err(reason) = arrived {
            let of_new = arrived.is_err();
            self.last_refusal = Some(Refusal { at: now, address, reason, of_new });
        }
        arrived
    }

    /// Why connections were recently rejected or closed, if any were.
    pub(crate) fn problem(&self, port: &str, now: Duration) -> Option<Problem> {
        let refusal = self.last_refusal.filter(|it| it.at + REFUSAL_REPORT_WINDOW >= now)?;
        let Limits { connections, per_address } = self.limits;
        let port = port.to_owned();
        let client = refusal.address;

        Some(match (refusal.reason, refusal.of_new) {
            (Reason::NotReading, _) => Problem::ClientNotReading { port, client },
            (Reason::AddressFull, true) => {
                Problem::AddressLimitReached { port, client, limit: per_address }
            }
            (_, true) => Problem::PortLimitReached { port, limit: connections },
            (_, false) => Problem::SilentConnections { port, client },
        })
    }

    fn take_in(
        &mut self,
        address: IpAddr,
        socket: S,
        now: Duration,
    ) -> Result<Option<Reason>, Reason> {
        let from_there = self.addresses.get(&address).map_or(0, |it| it.connections);
        let mut closed = None;
        if from_there >= self.limits.per_address {
            closed = Some(Reason::AddressFull);
            if !self.close_oldest(Some(address), Reason::AddressFull) {
                return Err(Reason::AddressFull);
            }
        } else if self.len() >= self.limits.connections {
            closed = Some(Reason::PortFull);
            if !self.close_oldest(None, Reason::PortFull) {
                return Err(Reason::PortFull);
            }
        }

        self.last += 1;
        self.waiting.insert(self.last, Waiting { address, since: now, socket });
        let place = self.addresses.entry(address).or_default();
        place.connections += 1;
        place.waiting.push_back(self.last);
        if place.waiting.len() == 1 {
            self.round_robin.push_back(address);
        }
        Ok(closed)
    }

    /// The next connection to serve, if one may be admitted. Addresses are served round-robin.
    pub(crate) fn next(&mut self, now: Duration) -> Option<AdmittedConnection<S>> {
        if self.opening.len() >= OPENING_MAX && !self.round_robin.is_empty() {
            self.evict_opening(None, now)?;
        }

        // Skip addresses that are at their limit of opening connections. There can be only a few
        // such addresses, because the total number of opening connections is bounded.
        for _ in 0..self.round_robin.len() {
            let address = self.round_robin.pop_front()?;
            let opening = self.addresses.get(&address).map_or(0, |place| place.opening);
            if opening >= ADDRESS_OPENING_MAX && self.evict_opening(Some(address), now).is_none() {
                self.round_robin.push_back(address);
                continue;
            }
            return self.admit_from(address, now);
        }
        None
    }

    /// Closes the connections whose first request has timed out, and returns their number.
    pub(crate) fn expire(&mut self, now: Duration) -> usize {
        let is_due = |since: Duration| since + FIRST_REQUEST_WAIT <= now;
        let mut expired = 0;

        while let Some((id, _)) = self.waiting.first_key_value().filter(|(_, it)| is_due(it.since))
        {
            self.close(*id, Reason::NoRequest);
            expired += 1;
        }
        while let Some((id, _)) = self.opening.first_key_value().filter(|(_, it)| is_due(it.since))
        {
            self.close(*id, Reason::NoRequest);
            expired += 1;
        }
        expired
    }

    /// Closes the open connections whose clients do not read their responses, and totals the memory
    /// that the remaining connections hold. Returns `None` if the next periodic check is not due
    /// yet.
    pub(crate) fn sweep(&mut self, now: Duration) -> Option<SweepResult> {
        if now < self.swept + AGE {
            return None;
        }
        self.swept = now;

        let is_stuck = |(_, it): &(&Id, &Open)| it.shared_state.unread.is_stuck(now);
        let stuck: Vec<Id> = self.open.iter().filter(is_stuck).map(|(id, _)| *id).collect();
        for id in &stuck {
            if let Some(Open { address, shared_state }) = self.open.remove(id) {
                let reason = Reason::NotReading;
                shared_state.close(reason);
                self.last_refusal = Some(Refusal { at: now, address, reason, of_new: false });
                self.forget(address);
            }
        }

        let held = self
            .open
            .values()
            .map(|it| (it.shared_state.unfinished(), it.shared_state.unread.bytes()));
        let (unfinished, unread) = held.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
        Some(SweepResult { stuck: stuck.len(), unfinished, unread })
    }

    /// The next time at which there is work to do even if no connection arrives or ends.
    pub(crate) fn due(&self) -> Option<Duration> {
        let waiting = self.waiting.values().next().map(|it| it.since);
        let opening = self.opening.values().next().map(|it| it.since);
        let silent =
            waiting.into_iter().chain(opening).min().map(|since| since + FIRST_REQUEST_WAIT);

        let admitted_at = self
            .opening
            .values()
            .map(|it| it.admitted_at)
            .min()
            .map(|admitted_at| admitted_at + OPENING_TIME_MIN);
        let admitted_at = if self.waiting.is_empty() { None } else { admitted_at };
        let sweep = (!self.open.is_empty()).then(|| self.swept + AGE);
        silent.into_iter().chain(admitted_at).chain(sweep).min()
    }

    /// Records that a connection made its first valid request.
    pub(crate) fn opened(&mut self, id: Id) {
        if let Some(opening) = self.opening.remove(&id) {
            if let Some(place) = self.addresses.get_mut(&opening.address) {
                place.opening -= 1;
            }
            self.open
                .insert(id, Open { address: opening.address, shared_state: opening.shared_state });
        }
    }

    /// Whether another connection may be accepted now. Closing is slower than accepting, so without
    /// this limit, closed connections that still hold descriptors could accumulate.
    pub(crate) fn may_accept(&self) -> bool {
        self.ending < ENDING_MAX
    }

    /// Records that a connection has terminated. Called once for each admitted connection.
    pub(crate) fn left(&mut self, id: Id) {
        if let Some(open) = self.open.remove(&id) {
            self.forget(open.address);
        } else {
            if self.opening.contains_key(&id) {
                self.close(id, Reason::Ended);
            }
            self.ending = self.ending.saturating_sub(1);
        }
    }

    /// Closes all connections that have made no request. Called when the port shuts down.
    pub(crate) fn close_unopened(&mut self) {
        while self.close_oldest(None, Reason::Ended) {}
    }

    fn len(&self) -> usize {
        self.waiting.len() + self.opening.len() + self.open.len()
    }

    fn admit_from(&mut self, address: IpAddr, now: Duration) -> Option<AdmittedConnection<S>> {
        let place = self.addresses.get_mut(&address)?;
        let id = place.waiting.pop_front()?;
        place.opening += 1;
        if !place.waiting.is_empty() {
            self.round_robin.push_back(address);
        }

        let Waiting { address, since, socket } = self.waiting.remove(&id)?;
        let shared_state = Arc::new(ConnectionState::default());
        let opening =
            Opening { address, since, admitted_at: now, shared_state: Arc::clone(&shared_state) };
        self.opening.insert(id, opening);
        Some(AdmittedConnection { id, socket, shared_state })
    }

    /// Evicts the connection that has been opening longest, provided that it has been opening for
    /// at least `OPENING_TIME_MIN`. If `of` is set, only connections from that address are considered.
    fn evict_opening(&mut self, of: Option<IpAddr>, now: Duration) -> Option<()> {
        let (id, admitted_at) = self.longest_opening(of)?;
        if admitted_at + OPENING_TIME_MIN > now {
            return None;
        }
        self.close(id, Reason::Evicted);
        Some(())
    }

    /// Closes one connection that has made no request: the one that has been opening longest, or
    /// else the one that has been waiting longest. If `of` is set, only connections from that
    /// address are considered.
    fn close_oldest(&mut self, of: Option<IpAddr>, reason: Reason) -> bool {
        let oldest = self.longest_opening(of).map(|(id, _)| id).or_else(|| match of {
            Some(address) => self.addresses.get(&address)?.waiting.front().copied(),
            None => self.waiting.keys().next().copied(),
        });
        let Some(id) = oldest else { return false };
        self.close(id, reason);
        true
    }

    fn longest_opening(&self, of: Option<IpAddr>) -> Option<(Id, Duration)> {
        let opening = self.opening.iter().filter(|(_, it)| of.is_none_or(|of| it.address == of));
        opening
            .map(|(id, it)| (*id, it.admitted_at))
            .min_by_key(|(id, admitted_at)| (*admitted_at, *id))
    }

    /// Closes a connection that has made no request.
    fn close(&mut self, id: Id, reason: Reason) {
        if let Some(waiting) = self.waiting.remove(&id) {
            if let Some(place) = self.addresses.get_mut(&waiting.address) {
                // The connection being closed is almost always the oldest.
                match place.waiting.front() {
                    Some(first) if *first == id => drop(place.waiting.pop_front()),
                    _ => place.waiting.retain(|other| *other != id),
                }
                if place.waiting.is_empty() {
                    self.round_robin.retain(|address| *address != waiting.address);
                }
            }
            self.forget(waiting.address);
        } else if let Some(opening) = self.opening.remove(&id) {
            opening.shared_state.close(reason);
            self.ending += 1;
            if let Some(place) = self.addresses.get_mut(&opening.address) {
                place.opening -= 1;
            }
            self.forget(opening.address);
        }
    }

    fn forget(&mut self, address: IpAddr) {
        if let Some(place) = self.addresses.get_mut(&address) {
            place.connections -= 1;
            if place.connections == 0 {
                self.addresses.remove(&address);
            }
        }
    }
}

#[cfg(test)]
mod tests;
