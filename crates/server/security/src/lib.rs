//! The state that one node keeps for access control: verified JWTs and the keys of their issuers,
//! the usage of quotas, recent denials, and the audit records that are not yet in their topic.
//!
//! - Must not know: the broker's operations, sockets. `quipu-access` decides what is allowed, and
//!   the broker's `Gate` and `Caller` apply it to requests.
//! - Tasks: none. The broker runs the loops that fetch keys and move audit records.
//! - Architecture invariants: signature checks use at most one thread; a remembered JWT counts only
//!   while its issuer and its keys are unchanged; only flushed audit records leave the node.
//! - A request waits for its quota before it reserves shared memory. Requests that keep a consumer
//!   in its group never wait.
//! - Start reading at [`jwts`], then [`quotas`], then [`audit::Recorder`].

pub mod audit;
pub mod denials;
pub mod issuer_keys;
pub mod jwts;
pub mod metrics;
pub mod quotas;
