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
const UNIT_BYTES: usize = 1 << 10;
/// Maximum bytes of responses that a node holds at a time, the same as the limit for requests.
const BYTES_MAX: usize = limits::NODE_REQUEST_BYTES_MAX;
/// Maximum bytes of fetch responses held for one IP address, so that a client that does not read
/// its responses leaves most of the memory to others.
const ADDRESS_BYTES_MAX: usize = BYTES_MAX / 4;
/// Maximum bytes of fetch responses held for one principal, over all its connections and addresses.
const PRINCIPAL_BYTES_MAX: usize = BYTES_MAX / 4;
/// Maximum bytes of fetch responses held for one connection. It allows two responses of the maximum
/// size, so that the next one can be read from the log while the previous one is being sent.
const CONNECTION_BYTES_MAX: usize = 2 * limits::FETCH_RESPONSE_BYTES_MAX;

const _: () = assert!(2 * CONNECTION_BYTES_MAX <= ADDRESS_BYTES_MAX);

/// Maximum bytes of a *fallback response*: a small response from a separate budget, for a
/// connection that cannot reserve ordinary fetch memory. It lets a client make progress while other
/// clients at the same address do not read their responses.
const FALLBACK_BYTES_MAX: usize = 128 << 10;
/// Maximum number of fallback responses (see [`FALLBACK_BYTES_MAX`]) that the node holds at a time.
/// A connection holds at most one.
const FALLBACKS_MAX: usize = 1_024;
/// Maximum number of fallback responses of one principal.
const PRINCIPAL_FALLBACKS_MAX: usize = FALLBACKS_MAX / 4;

/// Limit on the memory of one IP address's fetch requests that are in progress. A long poll holds
/// its share of the node's request memory while it waits, so without this limit one client could
/// block the requests of all others.
const ADDRESS_REQUEST_BYTES_MAX: usize = limits::NODE_REQUEST_BYTES_MAX / 8;
/// The estimated bytes of memory that a waiting fetch uses in addition to its request.
const FETCH_OVERHEAD_BYTES: usize = 4 << 10;
/// Each connection has this much memory of its own for fetch requests, so that it makes progress
/// while other clients at the same address use up the address's limit.
const CONNECTION_REQUEST_BYTES: usize = 64 << 10;

/// The memory available for fetch responses.
#[derive(Clone, Debug)]
pub(crate) struct FetchMemory {
    /// The node's memory for ordinary responses, in units.
    node: Arc<Semaphore>,
    /// One permit for each fallback response that the node may hold.
    fallback: Arc<Semaphore>,
    clients: Arc<Mutex<Clients>>,
}

/// The remaining quota of each principal, address and connection that fetches.
#[derive(Debug, Default)]
struct Clients {
    principals: HashMap<Principal, Weak<Semaphore>>,
    principal_fallback: HashMap<Principal, Weak<Semaphore>>,
    addresses: HashMap<IpAddr, Weak<Semaphore>>,
    connections: HashMap<SocketAddr, Weak<Semaphore>>,
    /// The single fallback response that each connection may hold.
    fallback: HashMap<SocketAddr, Weak<Semaphore>>,
    address_requests: HashMap<IpAddr, Weak<Semaphore>>,
    connection_requests: HashMap<SocketAddr, Weak<Semaphore>>,
}

/// The memory quotas to which a client's fetch requests and their responses are charged.
#[derive(Clone, Debug)]
pub struct FetchQuota {
    principal: Arc<Semaphore>,
    principal_fallback: Arc<Semaphore>,
    connection: Arc<Semaphore>,
    address: Arc<Semaphore>,
    fallback: Arc<Semaphore>,
    address_requests: Arc<Semaphore>,
    connection_requests: Arc<Semaphore>,
}

impl FetchQuota {
    /// Waits until the client may start another fetch whose request has `bytes` bytes. Hold the
    /// permit until the fetch completes. Dropping the future reserves nothing.
    pub async fn admit_request(&self, bytes: usize) -> OwnedSemaphorePermit {
        let bytes = bytes.saturating_add(FETCH_OVERHEAD_BYTES).min(ADDRESS_REQUEST_BYTES_MAX);
        let from_connection = acquire_units(Arc::clone(&self.connection_requests), units(bytes));
        tokio::select! {
            biased;
            permit = from_connection, if bytes <= CONNECTION_REQUEST_BYTES => permit,
            permit = acquire_units(Arc::clone(&self.address_requests), units(bytes)) => permit,
        }
    }
}

impl Default for FetchQuota {
    /// The quota for the node's own reads, which may use all fetch memory.
    fn default() -> Self {
        Self {
            principal: new_semaphore(BYTES_MAX),
            principal_fallback: new_semaphore(UNIT_BYTES),
            connection: new_semaphore(BYTES_MAX),
            address: new_semaphore(BYTES_MAX),
            fallback: new_semaphore(UNIT_BYTES),
            address_requests: new_semaphore(ADDRESS_REQUEST_BYTES_MAX),
            connection_requests: new_semaphore(CONNECTION_REQUEST_BYTES),
        }
    }
}

impl Default for FetchMemory {
    fn default() -> Self {
        let fallback = Arc::new(Semaphore::new(FALLBACKS_MAX));
        Self { node: new_semaphore(BYTES_MAX), fallback, clients: Arc::default() }
    }
}

/// Memory reserved for the next read.
pub(crate) struct Reservation {
    /// The permits to pass to [`FetchPermit::grow`] once the size of the response is known. `None`
    /// for a fallback response, whose permits the response already holds.
    pub(crate) permits: Option<QuotaPermits>,
    /// Size limit of the whole response.
    pub(crate) bytes_max: usize,
}

impl Reservation {
    /// A reservation of all the requested memory, which does not lower the response's size limit.
    fn full(permits: QuotaPermits) -> Self {
        Self { permits: Some(permits), bytes_max: usize::MAX }
    }
}

/// Permits for the same amount of memory from the quotas of the connection, its principal, its
/// address, and the node.
type QuotaPermits = [OwnedSemaphorePermit; 4];
/// The permits for a fallback response, from the connection, its principal, and the node.
type FallbackPermits = [OwnedSemaphorePermit; 3];

impl FetchMemory {
    /// Returns the quota of a principal's client at the given address.
    pub(crate) fn principal_quota(&self, principal: Principal, client: SocketAddr) -> FetchQuota {
        let anonymous = self.anonymous_quota(client);
        let mut clients = self.clients.lock();
        let Clients { principals, principal_fallback, .. } = &mut *clients;
        FetchQuota {
            principal: client_semaphore(principals, principal.clone(), PRINCIPAL_BYTES_MAX),
            principal_fallback: client_semaphore(
                principal_fallback,
                principal,
                PRINCIPAL_FALLBACKS_MAX * UNIT_BYTES,
            ),
            ..anonymous
        }
    }

    /// Returns the quota of a client without credentials at the given address.
    pub(crate) fn anonymous_quota(&self, client: SocketAddr) -> FetchQuota {
        let mut clients = self.clients.lock();
        let Clients {
            addresses, connections, fallback, address_requests, connection_requests, ..
        } = &mut *clients;
        let address = client.ip().to_canonical();
        FetchQuota {
            principal: new_semaphore(BYTES_MAX),
            principal_fallback: new_semaphore(UNIT_BYTES),
            fallback: client_semaphore(fallback, client, UNIT_BYTES),
            connection: client_semaphore(connections, client, CONNECTION_BYTES_MAX),
            address: client_semaphore(addresses, address, ADDRESS_BYTES_MAX),
            address_requests: client_semaphore(
                address_requests,
                address,
                ADDRESS_REQUEST_BYTES_MAX,
            ),
            connection_requests: client_semaphore(
                connection_requests,
                client,
                CONNECTION_REQUEST_BYTES,
            ),
        }
    }

    /// Reserves `bytes` if that much is available.
    pub(crate) fn try_acquire(&self, quota: &FetchQuota, bytes: usize) -> Option<QuotaPermits> {
        let units = units(bytes.max(1));
        let take =
            |semaphore: &Arc<Semaphore>| Arc::clone(semaphore).try_acquire_many_owned(units).ok();
        Some([
            take(&quota.connection)?,
            take(&quota.principal)?,
            take(&quota.address)?,
            take(&self.node)?,
        ])
    }

    /// Waits until the connection's previous fallback response has been sent, and reserves the next
    /// one.
    async fn acquire_fallback(&self, quota: &FetchQuota) -> FallbackPermits {
        let connection = acquire_units(Arc::clone(&quota.fallback), 1).await;
        let principal = acquire_units(Arc::clone(&quota.principal_fallback), 1).await;
        [connection, principal, acquire_units(Arc::clone(&self.fallback), 1).await]
    }

    /// Reserves memory to read up to `bytes` more into a response that holds `permit`. Waits for
    /// memory only if the response holds none yet. Returns `None` if the response must be sent with
    /// the data that it already has.
    pub(crate) async fn reserve(
        &self,
        quota: &FetchQuota,
        permit: &mut FetchPermit,
        bytes: usize,
    ) -> Option<Reservation> {
        if let Some(permits) = self.try_acquire(quota, bytes) {
            return Some(Reservation::full(permits));
        }
        if !permit.is_empty() {
            return None;
        }

        // Both futures are cancel-safe: the future that is dropped releases what it has reserved.
        tokio::select! {
            biased;
            fallback = self.acquire_fallback(quota) => {
                permit.fallback = Some(fallback);
                Some(Reservation { permits: None, bytes_max: FALLBACK_BYTES_MAX })
            }
            permits = self.acquire(quota, bytes) => Some(Reservation::full(permits)),
        }
    }

    /// Waits until `bytes` can be reserved. Only fetches that hold no memory yet may wait, so that
    /// fetches never deadlock.
    async fn acquire(&self, quota: &FetchQuota, bytes: usize) -> QuotaPermits {
        let units = units(bytes.max(1));
        // Acquire in this order, so that a fetch that waits for its own quota holds nothing that
        // other clients wait for.
        let connection = acquire_units(Arc::clone(&quota.connection), units).await;
        let principal = acquire_units(Arc::clone(&quota.principal), units).await;
        let address = acquire_units(Arc::clone(&quota.address), units).await;
        [connection, principal, address, acquire_units(Arc::clone(&self.node), units).await]
    }

    /// Bytes of responses that are being read or have not been sent yet.
    pub(crate) fn held_bytes(&self) -> usize {
        let fallback = FALLBACKS_MAX - self.fallback.available_permits();
        BYTES_MAX - self.node.available_permits() * UNIT_BYTES + fallback * FALLBACK_BYTES_MAX
    }
}

async fn acquire_units(semaphore: Arc<Semaphore>, units: u32) -> OwnedSemaphorePermit {
    semaphore.acquire_many_owned(units).await.expect("the semaphore is never closed")
}

fn new_semaphore(bytes: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(bytes / UNIT_BYTES))
}

/// Returns the semaphore of `client`, or creates one with permits for `bytes`. The map holds it
/// weakly, so it exists only while a quota or a permit refers to it.
fn client_semaphore<K: Hash + Eq>(
    clients: &mut HashMap<K, Weak<Semaphore>>,
    client: K,
    bytes: usize,
) -> Arc<Semaphore> {
    if let Some(semaphore) = clients.get(&client).and_then(Weak::upgrade) {
        return semaphore;
    }
    clients.retain(|_, semaphore| semaphore.strong_count() > 0);
    let semaphore = new_semaphore(bytes);
    clients.insert(client, Arc::downgrade(&semaphore));
    semaphore
}

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.min(BYTES_MAX).div_ceil(UNIT_BYTES))
        .expect("the node's limit in KiB fits in u32")
}

/// The memory reserved for a response. Dropping the permit releases it.
#[derive(Debug, Default)]
pub struct FetchPermit {
    permits: Option<QuotaPermits>,
    fallback: Option<FallbackPermits>,
}

impl FetchPermit {
    /// Whether nothing is held.
    fn is_empty(&self) -> bool {
        self.permits.is_none() && self.fallback.is_none()
    }

    /// Merges additional permits, then releases everything above `bytes`.
    pub(crate) fn grow(&mut self, mut permits: QuotaPermits, bytes: usize) {
        if let Some(held_permits) = self.permits.take() {
            for (permit, held_permit) in permits.iter_mut().zip(held_permits) {
                permit.merge(held_permit);
            }
        }

        let needed_units = usize::try_from(units(bytes)).unwrap_or(usize::MAX);
        for permit in &mut permits {
            let surplus_units = permit.num_permits().saturating_sub(needed_units);
            drop(permit.split(surplus_units));
        }
        self.permits = Some(permits);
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
        let quota = memory.anonymous_quota(([10, 0, 0, 1], 1).into());
        let mut permit = FetchPermit::default();
        for bytes in [10 * UNIT_BYTES, 20 * UNIT_BYTES] {
            let more = memory.try_acquire(&quota, 1 << 20).expect("memory is available");
            permit.grow(more, bytes);
            assert_eq!(memory.held_bytes(), bytes);
            let left = (CONNECTION_BYTES_MAX - bytes) / UNIT_BYTES;
            assert_eq!(quota.connection.available_permits(), left);
        }
        drop(permit);
        assert_eq!(memory.held_bytes(), 0);
    }

    #[test]
    fn clients_that_do_not_read_responses_leave_memory_for_other_clients() {
        let memory = FetchMemory::default();
        let take = |address: u8, port: u16, held: &mut Vec<QuotaPermits>| {
            let quota = memory.anonymous_quota(([10, 0, 0, address], port).into());
            held.extend(memory.acquire(&quota, LARGEST).now_or_never());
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
            memory.held_bytes(),
            BYTES_MAX / 4,
            "an address holds at most a quarter of the memory"
        );
        take(2, 1, &mut held);
        assert_eq!(memory.held_bytes(), BYTES_MAX / 4 + LARGEST);
        // Two hundred more connections from the first address: each gets exactly one fallback
        // response.
        let quotas = (100..300).map(|port| memory.anonymous_quota(([10, 0, 0, 1], port).into()));
        let fallback: Vec<_> = quotas
            .map(|quota| {
                assert!(
                    memory.try_acquire(&quota, 1).is_none(),
                    "the quota of the address is exhausted"
                );
                let fallback = memory
                    .acquire_fallback(&quota)
                    .now_or_never()
                    .expect("a fallback response is available");
                assert!(memory.acquire_fallback(&quota).now_or_never().is_none());
                fallback
            })
            .collect();
        drop((held, fallback));
        assert_eq!(memory.held_bytes(), 0);
        memory.anonymous_quota(([10, 0, 0, 9], 9).into());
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
            let quota = memory.principal_quota(Principal::user(user).expect("valid"), client);
            let mut permit = FetchPermit::default();
            let admitted = memory.reserve(&quota, &mut permit, LARGEST).now_or_never()??;
            Some((admitted, permit))
        };
        let unread: Vec<_> = (0..2_000).filter_map(|host| fetch("stuck", host)).collect();
        assert_eq!(memory.held_bytes(), (BYTES_MAX + FALLBACKS_MAX * FALLBACK_BYTES_MAX) / 4);
        let (admitted, _) = fetch("other", 9_000).expect("memory is left");
        assert_eq!(admitted.bytes_max, usize::MAX, "it is not a fallback response");
        drop(unread);
        assert!(fetch("stuck", 0).is_some());
    }

    #[test]
    fn a_fetch_that_waits_for_memory_continues_when_the_small_response_before_it_is_written() {
        let memory = FetchMemory::default();
        let quota = |port| memory.anonymous_quota(([10, 0, 0, 1], port).into());
        let _unread: Vec<_> =
            (0..4).map(|port| memory.try_acquire(&quota(port), LARGEST)).collect();
        let quota = quota(9);
        let mut first = FetchPermit::default();
        let mut second = FetchPermit::default();
        assert!(memory.reserve(&quota, &mut first, LARGEST).now_or_never().is_some());
        let mut waiting = Box::pin(memory.reserve(&quota, &mut second, LARGEST));
        assert!((&mut waiting).now_or_never().is_none());
        drop(first);
        let admitted = waiting.now_or_never().flatten().expect("the small response is free");
        assert_eq!(admitted.bytes_max, FALLBACK_BYTES_MAX);
    }

    #[test]
    fn the_long_polls_of_one_client_leave_request_memory_to_all_others() {
        let memory = FetchMemory::default();
        let fill = |address: u8, port: u16| {
            let quota = memory.anonymous_quota(([10, 0, 0, address], port).into());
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
