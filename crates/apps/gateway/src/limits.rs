//! The bounds of requests. `docs/reference/http.md` and `schema-registry.md` list them for users.
//!
//! A *session* is the cached client of one credential (`session.rs`). A *job* is the part of a
//! request that reads or decodes much, and runs on a thread of its own (`share.rs`).

use std::time::Duration;

/// Maximum size of a request's line and headers.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a request's body: a schema of 1 MiB, and space for the escapes of a JSON string.
pub(crate) const BODY_BYTES_MAX: usize = 4 << 20;
/// Bodies up to this size need no reservation, so large bodies never block small ones.
pub(crate) const SMALL_BODY_BYTES_MAX: usize = 64 << 10;
/// Memory budget of the schema registry for all request and response bodies above
/// [`SMALL_BODY_BYTES_MAX`].
pub(crate) const MEMORY_BYTES: usize = 32 << 20;
/// Maximum size of a list of schemas, which leaves memory for two large requests.
pub(crate) const LIST_BYTES_MAX: usize = MEMORY_BYTES - 2 * BODY_BYTES_MAX;
/// Maximum size of a token or a JWT. All headers of a call to the node must fit into 16 KiB.
pub(crate) const TOKEN_BYTES_MAX: usize = 15 << 10;
/// Timeout for the head of a request, which also closes idle connections.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the body of a request.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of a call to the cluster, including retries.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(25);
/// Timeout of the HTTP port's calls to the cluster, except for changes, which have
/// [`CALL_TIMEOUT`]. It is long enough for a leader election.
pub(crate) const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the requests in progress may take when the node stops.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that stops tries to defer the locked records that no caller has received.
pub(crate) const DEFER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of records in a request or a response of `/v1`.
pub(crate) const RECORDS_MAX: usize = 1_000;
/// The number of records in a response if the request has no `limit`.
pub(crate) const RECORDS_DEFAULT: usize = 100;
/// Maximum size of one write to a stream of server-sent events. Only the last event of a write has
/// an `id` to resume from, so a client that reconnects may receive this much again.
pub(crate) const WRITE_BYTES_MAX: usize = 256 << 10;
/// Maximum total size of the queue records that one request locks. The response is larger, because
/// it has the records as JSON.
pub(crate) const RECEIVE_BYTES_MAX: u32 = 2 << 20;
/// Maximum number of streams to which one list of records is appended concurrently.
pub(crate) const APPENDS_MAX: usize = 256;
/// Maximum number of dead letters that one request writes concurrently. Each occupies one job of
/// the caller's principal.
pub(crate) const DEAD_LETTERS_MAX: usize = 8;
/// Maximum size of a request body with the input of a flow, the output of a task, or a signal. It
/// fits a value of 64 KiB even if JSON escapes every byte.
pub(crate) const FLOW_BODY_BYTES_MAX: usize = 512 << 10;
/// Maximum number of flow tasks that one request locks. Nothing renews their locks while the
/// response is prepared, so that must not take long.
pub(crate) const TASKS_MAX: usize = 64;
/// Maximum number of flow instances whose histories one request for tasks loads concurrently. This
/// bounds its memory.
pub(crate) const INSTANCES_MAX: usize = 8;
/// The first pause of a request that polls for the end of an instance. Each further one doubles.
pub(crate) const STATUS_PAUSE_MIN: Duration = Duration::from_millis(10);
/// The longest such pause. It is below [`STOP_TIMEOUT`], so a node that stops still responds.
pub(crate) const STATUS_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Maximum number of flows whose definitions a session caches. The cache is cleared every
/// [`CLEANUP_INTERVAL`].
pub(crate) const CACHED_FLOWS_MAX: usize = 32;
/// How long a stream of server-sent events may be silent before a comment is sent. It is below the
/// idle timeouts of common proxies.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// The longest `wait` that a request may ask for. It is below the idle timeouts of common proxies.
pub(crate) const RECEIVE_WAIT_MAX: Duration = Duration::from_secs(30);

/// What the callers of the HTTP port may use concurrently.
pub(crate) struct Resources {
    /// Number of open sessions. Each is a client of the cluster, with up to three connections per
    /// node.
    pub(crate) sessions: usize,
    /// Number of jobs in progress, such as console pages and reads. Each has a thread and a few
    /// MiB.
    pub(crate) jobs: usize,
    /// Number of jobs that use a CPU at the same time. A job that waits for the cluster does not
    /// count.
    pub(crate) cores: usize,
    /// Memory for bodies above [`SMALL_BODY_BYTES_MAX`]. It must fit the largest record as JSON,
    /// which has 48 MiB.
    pub(crate) bytes: usize,
}
/// The limits for all callers of the HTTP port together.
pub(crate) const PORT_BUDGET: Resources =
    Resources { sessions: 200, jobs: 64, cores: 2, bytes: 256 << 20 };
/// The limits for one principal, so that it cannot use up [`PORT_BUDGET`] alone.
pub(crate) const PRINCIPAL_BUDGET: Resources =
    Resources { sessions: 10, jobs: 16, cores: 1, bytes: 64 << 20 };
/// Maximum number of requests of one session that wait for events concurrently. This many calls fit
/// into one connection to each node.
pub(crate) const STREAMS_MAX: usize = 200;
/// Maximum number of client addresses per token that get their own session, and so appear in the
/// audit log. Further addresses share one session.
pub(crate) const ADDRESSES_MAX: usize = 4;
/// Maximum number of logins from one client address that are checked concurrently.
pub(crate) const LOGINS_MAX: usize = 4;
/// Maximum number of results of permission checks that a session caches. The cache is cleared every
/// [`CLEANUP_INTERVAL`].
pub(crate) const CACHED_PERMISSIONS_MAX: usize = 100;
/// How often idle sessions are closed, and the caches of the other sessions are cleared.
pub(crate) const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);
/// How long a session stays open without a request.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The buffer of a session's producer, which fits the largest record.
pub(crate) const PRODUCER_BYTES: usize = 16 << 20;
/// How often a session's client refreshes its metadata of topics. It is short because, after
/// partitions are added, two gateways may send one key to different partitions until both have
/// refreshed.
pub(crate) const METADATA_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
