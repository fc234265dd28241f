//! The Kafka ports. They are bound early, so that a port conflict fails the start immediately, and
//! served last.

use anyhow::Context;
use quipu_connections::{Limits, Port};
use quipu_listener::kafka::{self, Address};
use quipu_metadata::KafkaAddresses;
use quipu_runtime::Clock;

use crate::config::{Config, KafkaListener};

/// A Kafka port that is bound but not served yet.
pub(super) struct KafkaPort {
    pub(super) port: Port,
    pub(super) config: kafka::Config,
}

/// Binds every configured Kafka port.
pub(super) fn bind(
    config: &Config,
    limits: Limits,
    clock: &Clock,
) -> anyhow::Result<Vec<KafkaPort>> {
    let mut ports = Vec::new();
    for listener in &config.listeners.kafka {
        let KafkaListener { name, address, advertise, may_change_port } = listener;
        let socket = super::listen_or_move(*address, *may_change_port)
            .with_context(|| format!("cannot listen on listeners.{name} {address}"))?;
        let bound = Address::from(socket.local_addr()?);
        let settings = kafka::Config {
            listener: name,
            advertised: advertise.clone().unwrap_or(bound),
            creates_topics: config.kafka.creates_topics,
            default_partitions: config.kafka.default_partitions,
            group_initial_delay: config.kafka.group_initial_delay,
            data_dir: config.node.data_dir.display().to_string(),
        };
        ports.push(KafkaPort { port: Port::new(socket, name, limits, clock), config: settings });
    }
    Ok(ports)
}

/// The addresses that the node publishes in the metadata.
pub(super) fn addresses(ports: &[KafkaPort]) -> KafkaAddresses {
    ports
        .iter()
        .map(|port| (port.config.listener.to_owned(), port.config.advertised.to_string()))
        .collect()
}
