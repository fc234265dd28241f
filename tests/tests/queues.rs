//! Queues, delays and the outbox.

pub(crate) mod cluster;
mod commands;
mod outbox;
mod receiver;
mod worker;
