//! Simulation layer L2: a seeded cluster with clients. It checks the guarantees given to producers
//! and consumer group members while nodes fail and old records are deleted.
//!
//! It builds on L1, with the same nodes, disks, network and faults, and the same model that every
//! replica is compared with. Each node also runs the real broker: producing with its bundler,
//! fetching, group coordination with sessions and expiry, retention, and deletion of records.
//!
//! - The clients are the real producer, consumer, reader and admin of `quipu_client`. They call the
//!   real listener through `network`, which replaces only HTTP/2 and TCP. `producer` and `member`
//!   are the applications; `member_slot` kills, suspends and disconnects members; `tap` records
//!   offset commits.
//! - There is no metadata group, and the simulator issues the producer ids. In every fourth seed,
//!   `controller` declares and recreates queues and moves partitions, the nodes learn of that late,
//!   and `receiver` is a further application. Half of these seeds add hot keys, delays,
//!   cancellations and an `operator`. In every eighth seed, `stream_client` uses a store
//!   whose partitions move.
//! - The checker consists of the modules `checker`, which holds its state, and `rules`. It runs when
//!   a command is first applied and when a client receives a response, and checks these properties:
//!   - An acknowledged record is stored exactly once, at its offset.
//!   - Stored records are in their producer's order, including abandoned records that arrive late.
//!   - Reads match the log and have no gaps.
//!   - Epochs increase.
//!   - A partition is reassigned only after its owner released it or left the group.
//!   - Offset commits come from the partition's owner, never move backwards and never pass an
//!     unhandled record.
//!   - An acknowledged commit is not lost.
//!   - Only eligible records are deleted.
//!   - Only the last lock settles a record of a queue, and an acked record is not delivered again.
//!   - A queue delivers no record early, and none that is cancelled or dropped.
//!   - A partition keeps a queue for as long as the queue exists.
//!   - The appends, conflicts and reads of each stream are linearizable.
//!   - At the end of every run, all records are read, committed and acked.
//! - Retention trusts a wall clock that has been wrong since its process started, which is a
//!   documented limitation. The simulator therefore makes clocks jump only while a process runs.
//! - Start reading at [`run_seed`], then `world.rs`, then `rules.rs`.

mod broker_env;
mod changes;
mod checker;
mod client_env;
mod controller;
mod member;
mod member_slot;
mod network;
mod offset_observer;
mod operator;
mod plan;
mod plant;
mod producer;
mod receiver;
mod rules;
mod run;
mod stream_client;
mod tap;
mod trouble;
pub(crate) mod world;

pub use crate::l1::{Census, Event};
pub(crate) use broker_env::BrokerSimEnv;
pub(crate) use plan::has_feature_of;
pub use plant::Plant;
pub use run::{run_seed, run_seeds};
