//! Records and topics through the native API.

pub(crate) mod bad_input;
mod event_search;
mod examples;
mod idle_connections;
mod replay;
mod topic_names;
mod trace;
mod typed_events;
