//! The Kafka port, which serves unmodified Kafka clients. `docs/reference/kafka.md` lists its APIs.
//!
//! `server` accepts connections. `connection` reads each request with `frame`, checks with `login`
//! that the client may send it, passes it to `dispatch`, and writes the responses in request order.
//! Each API has one handler that validates the request, calls the broker and builds the response.
//! `error_map` converts errors to Kafka's codes, and `config_map` converts topic settings.
//!
//! The port creates no fetch sessions (KIP-227). It reports leader epochs (KIP-320) only for
//! restored topics, because replication never truncates a log below the high watermark.

mod acls;
mod address;
mod alter_configs;
mod api_versions;
mod call;
mod client_profile;
mod closed;
mod cluster;
mod config_map;
mod connection;
mod create_partitions;
mod delete_records;
mod describe_configs;
mod dispatch;
mod env;
mod epochs;
mod error_map;
mod fetch;
mod frame;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod groups;
mod init_producer;
mod list_offsets;
mod log;
mod log_dirs;
mod login;
mod metadata;
mod placement;
mod produce;
mod quotas;
mod racks;
mod reference;
mod sasl;
mod server;
mod topics;
mod transactions;

pub use address::{Address, InvalidAddress};
pub(crate) use closed::Closed;
pub use env::{Config, KafkaEnv};
pub use reference::reference;
pub use server::serve;
