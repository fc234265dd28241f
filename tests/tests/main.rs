//! End-to-end tests of Quipu's guarantees on real processes on loopback, with one folder per
//! feature, built as one program.

mod api;
mod archive;
mod backup;
mod cli;
mod cluster;
mod groups;
mod http;
mod kafka;
mod load;
mod queues;
mod schemas;
mod security;
mod slow;
mod storage;
mod workflows;
