#![doc = include_str!("../README.md")]
//!
//! # Design
//!
//! - A [`Worker`] calls a handler for each event of a group or queue, retries it, and stores a dead
//!   letter when no attempt succeeds. [`DeadLetters`] lists, redrives and discards dead letters. A
//!   [`Breaker`] suspends calls to a dependency that keeps failing.
//! - Must not know: the wire protocol. It reaches a cluster only through the client.
//! - Tasks: one per call of a handler.
//! - Invariant: an event counts as processed after its handler succeeded or its dead letter is
//!   stored, never before.
//! - Tests against fake servers are in `crates/sdk/client/tests/cluster`, where those servers are.
//!   Tests on queues are in `crates/sdk/events/tests`, which has the memory broker.
//! - Start reading at [`Worker`].

#![warn(missing_docs)]

mod breaker;
mod dead_letters;
mod metrics;
mod worker;

pub use breaker::{Breaker, BreakerBuilder, BreakerOpen, CallError};
pub use dead_letters::{
    Audience, DeadLetter, DeadLetterTopic, DeadLetterWriter, DeadLetters, Failure, OpenLetters,
    Readers, RedriveError, Unread,
};
#[doc(hidden)]
pub use dead_letters::{
    REDRIVE_GROUP, REDRIVE_ORIGIN, is_for_others, is_letter, topic_of as dead_letter_topic,
};
#[doc(hidden)]
pub use metrics::describe as describe_metrics;
pub use worker::{Attempt, Nack, Retries, Worker, retry_errors};
