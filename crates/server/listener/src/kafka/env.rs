//! The settings and dependencies of a Kafka port.

use std::time::Duration;

use quipu_broker::Gate;
use quipu_tls::Encryption;

use super::address::Address;
use crate::{RequestMemory, Spans};

/// The settings of one Kafka port.
#[derive(Clone, Debug)]
pub struct Config {
    /// `kafka` or `kafka-external`. Responses list the other nodes' addresses for the same listener.
    pub listener: &'static str,
    /// The address of this node in responses. The protocol does not say which name the client
    /// dialed, so each port has its own.
    pub advertised: Address,
    /// Whether Metadata creates a missing topic if the client allows that.
    pub creates_topics: bool,
    /// The number of partitions of a topic whose creator does not choose one.
    pub default_partitions: u32,
    /// How long an empty group waits for more members before its first assignment.
    pub group_initial_delay: Duration,
    /// The node's data directory, as DescribeLogDirs reports it.
    pub data_dir: String,
}

/// The dependencies of a Kafka port.
#[derive(Clone, Debug)]
pub struct KafkaEnv {
    /// Executes the requests.
    pub gate: Gate,
    /// Whether the port uses TLS.
    pub encryption: Encryption,
    /// The memory for requests, which all ports of the node share.
    pub memory: RequestMemory,
    /// The destination of request spans.
    pub spans: Spans,
    /// The settings of this port.
    pub config: Config,
}
