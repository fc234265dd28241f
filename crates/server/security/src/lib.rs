//! The state that one node keeps for access control: verified JWTs and the keys of their issuers,
//! the usage of quotas, recent denials, and the audit log. It also ties producer ids to principals.
//!
//! - Must not know: the broker's operations, sockets. `quipu-access` decides what is allowed, and
//!   the broker's `Gate` and `Caller` apply it to requests.
//! - Tasks: `audit-file`, `audit-topic` and `audit-heads`, only if the node records. The broker runs
//!   the loop that fetches keys.
//! - Architecture invariants: signature checks use at most one thread; a remembered JWT counts only
//!   while its issuer and its keys are unchanged.
//! - Only flushed audit records leave the node, so a crash never forks a chain. A head is reported
//!   only after its record is in the topic.
//! - A request waits for its quota before it reserves shared memory. Requests that keep a consumer
//!   in its group never wait.
//! - Start reading at [`jwts`], then [`quotas`], then [`audit::AuditLog`].

pub mod audit;
pub mod denials;
pub mod issuer_keys;
pub mod jwts;
pub mod metrics;
pub mod producer_id;
pub mod quotas;
