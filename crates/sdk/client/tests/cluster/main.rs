//! Tests of the client against scripted in-process servers.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod calling_leaders;
mod careless;
mod connecting;
mod consuming;
mod consuming_handlers;
mod consuming_sessions;
mod fake;
mod groups;
mod growing;
mod invalid_records;
mod producing;
mod reading;
mod redirects;
mod warnings;
