//! The bounds of requests. `docs/reference/schema-registry.md` lists them for users.

use std::time::Duration;

/// Maximum size of a request's line and headers.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a request's body: a schema of 1 MiB, and space for the escapes of a JSON string.
pub(crate) const BODY_BYTES_MAX: usize = 4 << 20;
/// Bodies up to this size need no reservation, so large bodies never block small ones.
pub(crate) const SMALL_BODY_BYTES_MAX: usize = 64 << 10;
/// Memory for the larger bodies of all requests and responses.
pub(crate) const MEMORY_BYTES: usize = 32 << 20;
/// Maximum size of a token or a JWT. All headers of a call to the node must fit into 16 KiB.
pub(crate) const TOKEN_BYTES_MAX: usize = 15 << 10;
/// Timeout for the head of a request, which also closes idle connections.
pub(crate) const HEAD_WAIT: Duration = Duration::from_secs(30);
/// Timeout for the body of a request.
pub(crate) const BODY_WAIT: Duration = Duration::from_secs(30);
/// Timeout of a call to the cluster, including retries.
pub(crate) const CALL_WAIT: Duration = Duration::from_secs(25);
