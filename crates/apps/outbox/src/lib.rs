//! The outbox relay: publishes the rows that services insert into a PostgreSQL table, and keeps
//! them in a second table for a while, in case the cluster loses their events.
//!
//! - Must not know: the server. It is a client of the cluster, without rights of its own.
//! - This is the only crate of the product that uses PostgreSQL.
//! - Tasks: one that drives the connection to PostgreSQL.
//! - Invariants: a row is moved only after its acknowledgement; only the first row of a key is
//!   published; a row gets an `error` only for its own content; no message contains the URL; no
//!   setting, lock or prepared statement outlasts a transaction, because a pooler may give the
//!   session to another client.
//! - Start reading at [`run`].

mod database;
mod lease;
mod metrics;
mod relay;
mod republish;
mod row;
mod table;
mod tls;

pub use database::{Database, DatabaseError};
pub use relay::run;
pub use republish::{Republished, republish};

pub use self::metrics::{describe_metrics, register_metrics};

/// The SQL that creates the tables, unless they exist.
pub const SCHEMA: &str = include_str!("schema.sql");
/// The relay's name in PostgreSQL and in the cluster, and the source of events that have none.
pub const SERVICE: &str = "quipu-outbox";

/// Compiles the code examples in the documentation as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../../docs/how-to/outbox.md")]
mod shown {}
