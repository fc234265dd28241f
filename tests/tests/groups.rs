//! Consumer groups on three real nodes: no record is skipped, no partition has two owners, and
//! committed offsets are durable.

mod absences;
mod bad_input;
mod churn;
pub(crate) mod committed_reads;
mod dead_letters;
mod fairness;
mod faults;
mod growth;
pub(crate) mod harness;
mod members;
mod pipes;
mod positions;
mod process;
mod restarts;
mod revocations;
mod scale;
mod sinks;
mod starts;
mod topics;
mod watch;
mod windows;
