//! A node must refuse to start, with a clear error, on an invalid configuration or on a data
//! directory that is damaged or belongs to another node or cluster.

mod config;
mod directory;
mod flags;
mod foreign;
mod journal;
pub(crate) mod node;
mod quipu;
mod settings;
mod version;
