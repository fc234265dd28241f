//! The connection rule, which keeps a late request of a Kafka client out of its next transaction
//! (KAFKA-17754).
//!
//! The coordinator accepts a producer's request only on the connection of its previous request. On
//! any other, it rejects each request until one of them comes again. A live client retries on the
//! same connection, and a request that was delayed on an abandoned one is never repeated.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_group_state::GroupName;
use quipu_types::{ProducerId, Term};

use crate::GroupError;

/// The connection of a producer that is idle for this long is forgotten, which costs it one retry.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// How many rejected requests of a producer are remembered.
const REJECTED_MAX: usize = 64;

/// Distinguishes the connections of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionId(u64);

/// Identifies a producer at one of its coordinators.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// At the coordinator of its transactional id.
    TransactionalId(GroupName),
    /// At the coordinator of a group in which it stages positions.
    Staging { group: GroupName, producer: ProducerId },
}

/// The last connection of each producer.
#[derive(Debug, Default)]
pub(crate) struct Connections(Mutex<BTreeMap<Key, LastConnection>>);

#[derive(Debug)]
struct LastConnection {
    connection: ConnectionId,
    /// The connection counts only in the term in which it was recorded.
    term: Term,
    /// The hashes of the commands that were rejected on this connection. Empty once the connection
    /// is accepted. One hash is not enough, because the Java client retries several requests in
    /// turn.
    rejected: Vec<u64>,
    used_at: Duration,
}

impl ConnectionId {
    /// An id that no other connection of this process has.
    #[must_use]
    pub fn unique() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl Connections {
    /// Calls `queue` with the command if `request` passes the connection rule of this module. If
    /// `request` is `None`, the rule does not apply. The check and `queue` run under one lock, so
    /// that commands are queued in the order in which they were accepted.
    pub(crate) fn queue_if_accepted<T>(
        &self,
        request: Option<(Key, ConnectionId)>,
        term: Term,
        now: Duration,
        command: Bytes,
        queue: impl FnOnce(Bytes) -> T,
    ) -> Result<T, GroupError> {
        let Some((key, connection)) = request else { return Ok(queue(command)) };
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&command);

        let mut known = self.0.lock();
        let last =
            known.remove(&key).filter(|last| last.connection == connection && last.term == term);
        // A test can plant a deliberate bug that accepts every request.
        let is_accepted = last
            .as_ref()
            .is_some_and(|last| last.rejected.is_empty() || last.rejected.contains(&hash))
            || quipu_failpoint::is_planted("plant.transaction.connection-unchecked");

        let mut rejected = Vec::new();
        if !is_accepted {
            rejected = last.map(|it| it.rejected).unwrap_or_default();
            // The Java client retries its oldest request, and librdkafka its newest. A full list
            // therefore keeps its oldest hashes, and replaces only the last.
            rejected.truncate(REJECTED_MAX - 1);
            rejected.push(hash);
        }
        known.insert(key, LastConnection { connection, term, rejected, used_at: now });
        if is_accepted { Ok(queue(command)) } else { Err(GroupError::OtherConnection) }
    }

    pub(super) fn accept(&self, key: Key, term: Term, connection: ConnectionId, now: Duration) {
        self.0
            .lock()
            .insert(key, LastConnection { connection, term, rejected: Vec::new(), used_at: now });
    }

    pub(super) fn forget(&self, key: &Key) {
        self.0.lock().remove(key);
    }

    pub(super) fn forget_idle(&self, now: Duration) {
        self.0.lock().retain(|_, last| now.saturating_sub(last.used_at) < IDLE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_accepted_when_it_repeats_its_request_in_the_same_term() {
        let known = Connections::default();
        let key = Key::TransactionalId(GroupName::new("t").unwrap());
        let old = ConnectionId::unique();
        let new = ConnectionId::unique();
        let passes = |(connection, term, command): (_, _, &'static str)| {
            let request = Some((key.clone(), connection));
            known
                .queue_if_accepted(request, Term::new(term), Duration::ZERO, command.into(), drop)
                .is_ok()
        };
        let live = [(new, 1, "end"), (new, 1, "end"), (new, 1, "add")];
        assert_eq!(live.map(passes), [false, true, true]);
        let pipelined = [(old, 1, "add"), (old, 1, "end")];
        assert_eq!(pipelined.map(passes), [false, false]);
        assert_eq!(live.map(passes), [false, true, true]);
        let in_turns = [(new, 2, "add a"), (new, 2, "add b"), (new, 2, "add a"), (new, 2, "add b")];
        assert_eq!(in_turns.map(passes), [false, false, true, true]);
    }
}
