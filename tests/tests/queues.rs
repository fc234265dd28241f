//! Queues, delays and the outbox.

mod cluster;
mod commands;
mod outbox;
mod receiver;
mod worker;
