//! Memory for fetch responses. It is reserved before reading and released once the response has
//! been sent.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quipu_access::Principal;
use quipu_types::limits;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A permit counts in units of this many bytes.
const UNIT: usize = 1 << 10;
/// Maximum bytes of responses that a node holds at a time, the same as the limit for requests.
const BYTES_MAX: usize = limits::NODE_REQUEST_BYTES_MAX;
/// The limit for one IP address, so that a client that does not read its responses leaves most of
/// the memory to others.
const ADDRESS_BYTES_MAX: usize = BYTES_MAX / 4;
/// The limit for one principal, over all its connections and addresses.
const PRINCIPAL_BYTES_MAX: usize = BYTES_MAX / 4;
/// The limit for one connection: two responses of the maximum size, so that the next response can
/// be read from the log while the previous one is being sent.
const CONNECTION_BYTES_MAX: usize = 2 * limits::FETCH_RESPONSE_BYTES_MAX;

const _: () = assert!(2 * CONNECTION_BYTES_MAX <= ADDRESS_BYTES_MAX);

/// Size limit of the fallback response for a connection that cannot reserve memory. It lets a
/// client make progress while other clients at the same address do not read their responses.
const SMALL_BYTES_MAX: usize = 128 << 10;
/// Maximum number of connections that hold such a fallback response at a time.
const SMALL_MAX: usize = 1_024;
/// Maximum number of fallback responses of one principal.
const PRINCIPAL_SMALL_MAX: usize = SMALL_MAX / 4;

/// Limit on the memory of one IP address's fetch requests that are in progress. A long poll holds
/// its share of the node's request memory while it waits, so without this limit one client could
/// block the requests of all others.
const ADDRESS_REQUEST_BYTES_MAX: usize = limits::NODE_REQUEST_BYTES_MAX / 8;
/// The memory that a waiting fetch uses in addition to its request.
const FETCH_OVERHEAD_BYTES: usize = 4 << 10;
/// Each connection has this much memory of its own for fetch requests, so that it makes progress
/// while other clients at the same address use up the address's limit.
const CONNECTION_REQUEST_BYTES: usize = 64 << 10;

/// The memory available for fetch responses.
#[derive(Clone, Debug)]
pub(crate) struct FetchMemory {
    room: Arc<Semaphore>,
    small: Arc<Semaphore>,
    clients: Arc<Mutex<Clients>>,
}

/// The remaining quota of each principal, address and connection that fetches.
#[derive(Debug, Default)]
struct Clients {
    principals: HashMap<Principal, Weak<Semaphore>>,
    principal_small: HashMap<Principal, Weak<Semaphore>>,
    addresses: HashMap<IpAddr, Weak<Semaphore>>,
    connections: HashMap<SocketAddr, Weak<Semaphore>>,
    /// The single fallback response that each connection may hold.
    small: HashMap<SocketAddr, Weak<Semaphore>>,
    address_requests: HashMap<IpAddr, Weak<Semaphore>>,
    connection_requests: HashMap<SocketAddr, Weak<Semaphore>>,
}

/// The memory quotas to which a client's fetch requests and their responses are charged.
#[derive(Clone, Debug)]
pub struct FetchQuota {
    principal: Arc<Semaphore>,
    principal_small: Arc<Semaphore>,
    connection: Arc<Semaphore>,
    address: Arc<Semaphore>,
    small: Arc<Semaphore>,
    address_requests: Arc<Semaphore>,
    connection_requests: Arc<Semaphore>,
}

impl FetchQuota {
    /// Waits until the client may start another fetch whose request has `bytes` bytes. Hold the
    /// permit until the fetch completes. Dropping the future reserves nothing.
    pub async fn admit_request(&self, bytes: usize) -> OwnedSemaphorePermit {
        let bytes = bytes.saturating_add(FETCH_OVERHEAD_BYTES).min(ADDRESS_REQUEST_BYTES_MAX);
        let own = wait(Arc::clone(&self.connection_requests), units(bytes));
        tokio::select! {
            biased;
            permit = own, if bytes <= CONNECTION_REQUEST_BYTES => permit,
            permit = wait(Arc::clone(&self.address_requests), units(bytes)) => permit,
        }
    }
}

impl Default for FetchQuota {
    /// The quota for the node's own reads, which may use all fetch memory.
    fn default() -> Self {
        Self {
            principal: room(BYTES_MAX),
            principal_small: room(UNIT),
            connection: room(BYTES_MAX),
            address: room(BYTES_MAX),
            small: room(UNIT),
            address_requests: room(ADDRESS_REQUEST_BYTES_MAX),
            connection_requests: room(CONNECTION_REQUEST_BYTES),
        }
    }
}

impl Default for FetchMemory {
    fn default() -> Self {
        let small = Arc::new(Semaphore::new(SMALL_MAX));
        Self { room: room(BYTES_MAX), small, clients: Arc::default() }
    }
}

/// Memory reserved for the next read.
pub(crate) struct Admitted {
    /// Permits to merge with those that the response already holds, once its size is known.
    pub(crate) room: Option<QuotaPermits>,
    /// Size limit of the whole response.
    pub(crate) bytes_max: usize,
}

/// Permits for the same amount of memory from the quotas of the connection, its principal, its
/// address, and the node.
type QuotaPermits = [OwnedSemaphorePermit; 4];
/// The permits for a fallback response, from the connection, its principal, and the node.
type FallbackPermits = [OwnedSemaphorePermit; 3];

impl FetchMemory {
    /// Returns the quota of a principal's client at the given address.
    pub(crate) fn share_of(&self, principal: Principal, client: SocketAddr) -> FetchQuota {
        let anonymous = self.share(client);
        let mut clients = self.clients.lock();
        let Clients { principals, principal_small, .. } = &mut *clients;
        FetchQuota {
            principal: shared(principals, principal.clone(), PRINCIPAL_BYTES_MAX),
            principal_small: shared(principal_small, principal, PRINCIPAL_SMALL_MAX * UNIT),
            ..anonymous
        }
    }

    /// Returns the quota of a client without credentials at the given address.
    pub(crate) fn share(&self, client: SocketAddr) -> FetchQuota {
        let mut clients = self.clients.lock();
        let Clients {
            addresses, connections, small, address_requests, connection_requests, ..
        } = &mut *clients;
        let address = client.ip().to_canonical();
        FetchQuota {
            principal: room(BYTES_MAX),
            principal_small: room(UNIT),
            small: shared(small, client, UNIT),
            connection: shared(connections, client, CONNECTION_BYTES_MAX),
            address: shared(addresses, address, ADDRESS_BYTES_MAX),
            address_requests: shared(address_requests, address, ADDRESS_REQUEST_BYTES_MAX),
            connection_requests: shared(connection_requests, client, CONNECTION_REQUEST_BYTES),
        }
    }

    /// Reserves `bytes` if that much is available.
    pub(crate) fn take(&self, share: &FetchQuota, bytes: usize) -> Option<QuotaPermits> {
        let units = units(bytes.max(1));
        let take = |room: &Arc<Semaphore>| Arc::clone(room).try_acquire_many_owned(units).ok();
        Some([
            take(&share.connection)?,
            take(&share.principal)?,
            take(&share.address)?,
            take(&self.room)?,
        ])
    }

    /// Waits until the connection's previous fallback response has been sent, and reserves the next
    /// one.
    async fn wait_small(&self, share: &FetchQuota) -> FallbackPermits {
        let connection = wait(Arc::clone(&share.small), 1).await;
        let principal = wait(Arc::clone(&share.principal_small), 1).await;
        [connection, principal, wait(Arc::clone(&self.small), 1).await]
    }

    /// Reserves memory to read up to `bytes` more into a response that holds `permit`. Waits for
    /// memory only if the response holds none yet. Returns `None` if the response must be sent with
    /// the data that it already has.
    pub(crate) async fn admit(
        &self,
        share: &FetchQuota,
        permit: &mut FetchPermit,
        bytes: usize,
    ) -> Option<Admitted> {
        let whole = |room| Some(Admitted { room: Some(room), bytes_max: usize::MAX });
        if let Some(room) = self.take(share, bytes) {
            return whole(room);
        }
        if !permit.is_empty() {
            return None;
        }

        // Both futures are cancel-safe: the future that is dropped releases what it has reserved.
        tokio::select! {
            biased;
            small = self.wait_small(share) => {
                permit.small = Some(small);
                Some(Admitted { room: None, bytes_max: SMALL_BYTES_MAX })
            }
            room = self.wait(share, bytes) => whole(room),
        }
    }

    /// Waits until `bytes` can be reserved. Only fetches that hold no memory yet may wait, so that
    /// fetches never deadlock.
    async fn wait(&self, share: &FetchQuota, bytes: usize) -> QuotaPermits {
        let units = units(bytes.max(1));
        // Acquire in this order, so that a fetch that waits for its own quota holds nothing that
        // other clients wait for.
        let connection = wait(Arc::clone(&share.connection), units).await;
        let principal = wait(Arc::clone(&share.principal), units).await;
        let address = wait(Arc::clone(&share.address), units).await;
        [connection, principal, address, wait(Arc::clone(&self.room), units).await]
    }

    /// Bytes of responses that are being read or have not been sent yet.
    pub(crate) fn held(&self) -> usize {
        let small = SMALL_MAX - self.small.available_permits();
        BYTES_MAX - self.room.available_permits() * UNIT + small * SMALL_BYTES_MAX
    }
}

async fn wait(room: Arc<Semaphore>, units: u32) -> OwnedSemaphorePermit {
    room.acquire_many_owned(units).await.expect("the semaphore is never closed")
}

fn room(bytes: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(bytes / UNIT))
}

/// Returns a client's quota, which exists for as long as the client is fetching.
fn shared<K: Hash + Eq>(
    clients: &mut HashMap<K, Weak<Semaphore>>,
    client: K,
    bytes: usize,
) -> Arc<Semaphore> {
    if let Some(room) = clients.get(&client).and_then(Weak::upgrade) {
        return room;
    }
    clients.retain(|_, room| room.strong_count() > 0);
    let room = room(bytes);
    clients.insert(client, Arc::downgrade(&room));
    room
}

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.min(BYTES_MAX).div_ceil(UNIT)).expect("the node's limit in KiB fits in u32")
}

/// The memory reserved for a response. Dropping the permit releases it.
#[derive(Debug, Default)]
pub struct FetchPermit {
    rooms: Option<QuotaPermits>,
    small: Option<FallbackPermits>,
}

impl FetchPermit {
    /// Whether nothing is held.
    fn is_empty(&self) -> bool {
        self.rooms.is_none() && self.small.is_none()
    }

    /// Merges additional permits, then releases everything above `bytes`.
    pub(crate) fn grow(&mut self, mut more: QuotaPermits, bytes: usize) {
        let needed = usize::try_from(units(bytes)).unwrap_or(usize::MAX);
        for (more, held) in more.iter_mut().zip(self.rooms.take().into_iter().flatten()) {
            more.merge(held);
        }
        for room in &mut more {
            let surplus = room.num_permits().saturating_sub(needed);
            drop(room.split(surplus));
        }
        self.rooms = Some(more);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const LARGEST: usize = limits::FETCH_RESPONSE_BYTES_MAX;

    #[test]
    fn a_response_keeps_only_the_memory_it_needs_and_releases_it() {
        let memory = FetchMemory::default();
        let share = memory.share(([10, 0, 0, 1], 1).into());
        let mut permit = FetchPermit::default();
        for bytes in [10 * UNIT, 20 * UNIT] {
            let more = memory.take(&share, 1 << 20).expect("memory is available");
            permit.grow(more, bytes);
            assert_eq!(memory.held(), bytes);
            let left = (CONNECTION_BYTES_MAX - bytes) / UNIT;
            assert_eq!(share.connection.available_permits(), left);
        }
        drop(permit);
        assert_eq!(memory.held(), 0);
    }

    #[test]
    fn clients_that_do_not_read_responses_leave_memory_for_other_clients() {
        let memory = FetchMemory::default();
        let take = |address: u8, port: u16, held: &mut Vec<QuotaPermits>| {
            let share = memory.share(([10, 0, 0, address], port).into());
            held.extend(memory.wait(&share, LARGEST).now_or_never());
        };
        let mut held = Vec::new();
        // One connection requests sixty responses, followed by other connections from the same
        // address.
        (0..60).for_each(|_| take(1, 1, &mut held));
        assert_eq!(held.len(), 2, "a connection holds at most two responses");
        take(1, 2, &mut held);
        assert_eq!(held.len(), 3, "another connection has its own quota");
        (0..50).for_each(|port| take(1, port, &mut held));
        assert_eq!(
            memory.held(),
            BYTES_MAX / 4,
            "an address holds at most a quarter of the memory"
        );
        take(2, 1, &mut held);
        assert_eq!(memory.held(), BYTES_MAX / 4 + LARGEST);
        // Two hundred more connections from the first address: each gets exactly one fallback
        // response.
        let shares = (100..300).map(|port| memory.share(([10, 0, 0, 1], port).into()));
        let small: Vec<_> = shares
            .map(|share| {
                assert!(memory.take(&share, 1).is_none(), "the quota of the address is exhausted");
                let small = memory
                    .wait_small(&share)
                    .now_or_never()
                    .expect("a fallback response is available");
                assert!(memory.wait_small(&share).now_or_never().is_none());
                small
            })
            .collect();
        drop((held, small));
        assert_eq!(memory.held(), 0);
        memory.share(([10, 0, 0, 9], 9).into());
        let clients = memory.clients.lock();
        assert_eq!(
            (clients.addresses.len(), clients.connections.len()),
            (1, 1),
            "clients that no longer fetch are removed"
        );
    }

    #[test]
    fn one_principal_holds_at_most_a_quarter_of_the_memory_from_any_number_of_addresses() {
        let memory = FetchMemory::default();
        let fetch = |user: &str, host: u32| {
            let client = (std::net::Ipv4Addr::from(host), 1).into();
            let share = memory.share_of(Principal::user(user).expect("valid"), client);
            let mut permit = FetchPermit::default();
            let admitted = memory.admit(&share, &mut permit, LARGEST).now_or_never()??;
            Some((admitted, permit))
        };
        let unread: Vec<_> = (0..2_000).filter_map(|host| fetch("stuck", host)).collect();
        assert_eq!(memory.held(), (BYTES_MAX + SMALL_MAX * SMALL_BYTES_MAX) / 4);
        let (admitted, _) = fetch("other", 9_000).expect("memory is left");
        assert_eq!(admitted.bytes_max, usize::MAX, "it is not a fallback response");
        drop(unread);
        assert!(fetch("stuck", 0).is_some());
    }

    #[test]
    fn a_fetch_that_waits_for_memory_continues_when_the_small_response_before_it_is_written() {
        let memory = FetchMemory::default();
        let share = |port| memory.share(([10, 0, 0, 1], port).into());
        let _unread: Vec<_> = (0..4).map(|port| memory.take(&share(port), LARGEST)).collect();
        let share = share(9);
        let mut first = FetchPermit::default();
        let mut second = FetchPermit::default();
        assert!(memory.admit(&share, &mut first, LARGEST).now_or_never().is_some());
        let mut waiting = Box::pin(memory.admit(&share, &mut second, LARGEST));
        assert!((&mut waiting).now_or_never().is_none());
        drop(first);
        let admitted = waiting.now_or_never().flatten().expect("the small response is free");
        assert_eq!(admitted.bytes_max, SMALL_BYTES_MAX);
    }

    #[test]
    fn the_long_polls_of_one_client_leave_request_memory_to_all_others() {
        let memory = FetchMemory::default();
        let fill = |address: u8, port: u16| {
            let quota = memory.share(([10, 0, 0, address], port).into());
            let admitted = std::iter::from_fn(|| quota.admit_request(0).now_or_never());
            (admitted.take(100_000).collect::<Vec<_>>(), quota)
        };
        let own = CONNECTION_REQUEST_BYTES / FETCH_OVERHEAD_BYTES;
        let all = own + ADDRESS_REQUEST_BYTES_MAX / FETCH_OVERHEAD_BYTES;
        let (first, _first_quota) = fill(1, 1);
        assert_eq!(first.len(), all);
        let (neighbour, quota) = fill(1, 2);
        assert_eq!(neighbour.len(), own, "another connection from the same address");
        assert_eq!(fill(2, 1).0.len(), all, "another address");
        let mut largest = Box::pin(quota.admit_request(usize::MAX));
        assert!((&mut largest).now_or_never().is_none());
        drop(first);
        assert!(largest.now_or_never().is_some());
    }
}
