//! The Kafka port, with requests that the tests encode. `tests/kafka` runs real clients.

mod bad_input;
mod groups;
mod port;
pub(crate) mod requests;
mod transactions;
