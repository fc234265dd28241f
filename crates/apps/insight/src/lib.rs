//! What the command line, the HTTP API and the console all compute from the responses of a cluster.
//!
//! - Must not know: terminals, HTTP, or the internals of a cluster.
//! - Invariants: every call has the rights of the client that the caller passes; each step of a
//!   search or a copy is bounded, and its tokens continue it at any node.

pub mod access;
pub mod audit;
pub mod diff;
pub mod doctor;
pub mod extent;
pub mod filter;
pub mod flows;
pub mod groups;
pub mod history;
pub mod json;
pub mod loss;
pub mod problems;
pub mod queues;
pub mod racks;
pub mod replay;
pub mod retention;
pub mod scan;
pub mod summary;
pub mod text;
pub mod trace;

mod cache;
mod compiler;
mod content;
pub mod decode;
pub mod document;
pub mod encode;
mod named;
mod subjects;
