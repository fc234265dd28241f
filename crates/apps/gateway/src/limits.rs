//! The bounds of requests. `docs/reference/http.md` and `schema-registry.md` list them for users.

use std::time::Duration;

/// Maximum size of a request's line and headers.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a request's body: a schema of 1 MiB, and space for the escapes of a JSON string.
pub(crate) const BODY_BYTES_MAX: usize = 4 << 20;
/// Bodies up to this size need no reservation, so large bodies never block small ones.
pub(crate) const SMALL_BODY_BYTES_MAX: usize = 64 << 10;
/// Memory for the larger bodies of all requests and responses of the registry.
pub(crate) const MEMORY_BYTES: usize = 32 << 20;
/// Maximum size of a list of schemas, which leaves memory for two large requests.
pub(crate) const LIST_BYTES_MAX: usize = MEMORY_BYTES - 2 * BODY_BYTES_MAX;
/// Maximum size of a token or a JWT. All headers of a call to the node must fit into 16 KiB.
pub(crate) const TOKEN_BYTES_MAX: usize = 15 << 10;
/// Timeout for the head of a request, which also closes idle connections.
pub(crate) const HEAD_WAIT: Duration = Duration::from_secs(30);
/// Timeout for the body of a request.
pub(crate) const BODY_WAIT: Duration = Duration::from_secs(30);
/// Timeout of a call to the cluster, including retries.
pub(crate) const CALL_WAIT: Duration = Duration::from_secs(25);
/// The same on the HTTP port for all calls except publishing. It covers an election.
pub(crate) const CLUSTER_WAIT: Duration = Duration::from_secs(10);
/// How long the requests in progress may take when the node stops.
pub(crate) const STOP_WAIT: Duration = Duration::from_secs(2);

/// Maximum number of records in a request or a response of `/v1`.
pub(crate) const RECORDS_MAX: usize = 1_000;
/// The number of records in a response if the request has no `limit`.
pub(crate) const RECORDS_DEFAULT: usize = 100;
/// Maximum size of the events between two ids of a stream, which a reconnect may repeat.
pub(crate) const WRITE_BYTES_MAX: usize = 256 << 10;
/// The records that one request locks. Their documents are larger.
pub(crate) const RECEIVE_BYTES_MAX: u32 = 2 << 20;
/// The dead letters that one request writes concurrently, each with a job of its principal.
pub(crate) const DEAD_LETTERS_MAX: usize = 8;
/// A body with an input, an output or a signal of 64 KiB, each byte of which may be escaped.
pub(crate) const FLOW_BODY_BYTES_MAX: usize = 512 << 10;
/// The tasks that one request locks. Their locks are not renewed until it responds.
pub(crate) const TASKS_MAX: usize = 64;
/// The histories that such a request has in memory.
pub(crate) const INSTANCES_MAX: usize = 8;
/// The flows whose definitions a session remembers between two sweeps.
pub(crate) const FLOWS_MAX: usize = 32;
/// These two stay below the idle timeouts of common proxies.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(15);
pub(crate) const RECEIVE_WAIT_MAX: Duration = Duration::from_secs(30);

/// What the callers of the HTTP port may use concurrently.
pub(crate) struct Resources {
    /// Clients of the cluster, each with up to three connections per node.
    pub(crate) sessions: usize,
    /// Pages and reads in progress, each with a thread and a few MiB.
    pub(crate) jobs: usize,
    /// The jobs that compute.
    pub(crate) cores: usize,
    /// Large bodies. The document of the largest record has 48 MiB.
    pub(crate) bytes: usize,
}
pub(crate) const PORT: Resources =
    Resources { sessions: 200, jobs: 64, cores: 2, bytes: 256 << 20 };
pub(crate) const PRINCIPAL: Resources =
    Resources { sessions: 10, jobs: 16, cores: 1, bytes: 64 << 20 };
/// The requests of a session that wait for events. They fit into one connection to each node.
pub(crate) const STREAMS_MAX: usize = 200;
/// The addresses of one token that the audit log can distinguish.
pub(crate) const ADDRESSES_MAX: usize = 4;
/// The logins of one address that are checked concurrently.
pub(crate) const LOGINS_MAX: usize = 4;
/// The permissions that a session remembers between two sweeps.
pub(crate) const VERDICTS_MAX: usize = 100;
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// How long a session stays open without a request.
pub(crate) const IDLE_WAIT: Duration = Duration::from_secs(60);
/// The buffer of a session's producer, which fits the largest record.
pub(crate) const PRODUCER_BYTES: usize = 16 << 20;
/// After partitions are added, two nodes may choose different ones for a key for this long.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
