//! The services of `proto/`.
//!
//! Each request has one function that validates it, calls the broker and builds the response. Its
//! file registers it in the table of `methods`, and `call` does what is common to all requests.
//! `error_map` is the only place that converts errors to wire messages.

mod access;
mod announcements;
mod append_each;
mod archive;
mod backup;
mod call;
mod cluster;
mod context;
mod erasure;
mod error_map;
mod fetch;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod groups;
mod health;
mod init_producer;
mod join;
mod list_offsets;
mod login;
mod metadata;
mod methods;
mod names;
mod nodes;
mod pipeline;
mod policies;
mod produce;
mod queues;
mod quotas;
pub(crate) mod refusal;
mod restore;
mod schemas;
mod search;
mod server;
mod services;
mod streams;
mod summary;
mod topics;
mod transactions;
mod validate;

pub use server::{ServeError, routes, serve};
