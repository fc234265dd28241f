//! Which nodes Kafka clients can reach, and at which addresses.

use quipu_metadata::{Image, KafkaAddresses};
use quipu_types::NodeId;
use quipu_types::health::WarningKind;

use crate::{Broker, NodeWarning};

impl Broker {
    /// The `host:port` of each node that has published one for a listener.
    #[must_use]
    pub fn kafka_addresses(&self, listener: &str) -> Vec<(NodeId, String)> {
        let image = self.image();
        image
            .kafka
            .iter()
            .filter_map(|(node, addresses)| Some((*node, addresses.get(listener)?.clone())))
            .collect()
    }

    /// What keeps Kafka clients from using this node.
    #[must_use]
    pub fn kafka_warnings(&self, own_addresses: &KafkaAddresses) -> Vec<NodeWarning> {
        warnings(&self.image(), self.node(), own_addresses)
    }
}

fn warnings(image: &Image, node: NodeId, own_addresses: &KafkaAddresses) -> Vec<NodeWarning> {
    let warning = |problem, advice: &str| NodeWarning {
        kind: WarningKind::Kafka,
        problem,
        advice: advice.to_owned(),
        is_accepted: false,
    };

    let mut other_listeners = Vec::new();
    for (other, addresses) in image.kafka.iter().filter(|(other, _)| **other != node) {
        for (listener, address) in addresses {
            other_listeners.push((other, listener, address));
        }
    }

    let mut warnings = Vec::new();
    let missing_here =
        other_listeners.iter().find(|(_, listener, _)| !own_addresses.contains_key(*listener));
    if let Some((other, listener, _)) = missing_here {
        warnings.push(warning(
            format!(
                "listeners.{listener} is set on node {other} but not here, so its Kafka clients \
                 cannot use the partitions and groups that this node leads"
            ),
            "open the same Kafka listeners on all nodes",
        ));
    }

    let with_same_address = other_listeners
        .iter()
        .find(|(_, listener, address)| own_addresses.get(*listener) == Some(*address));
    if let Some((other, listener, address)) = with_same_address {
        warnings.push(warning(
            format!("this node and node {other} both advertise {address} to Kafka clients"),
            &format!(
                "set listeners.{listener}-advertise to an address that reaches only this node, \
                 not to that of a load balancer"
            ),
        ));
    }

    for (listener, address) in own_addresses {
        let owner = image.nodes.iter().find(|(_, record)| {
            record.address_client == *address || record.address_peer == *address
        });
        if let Some((other, _)) = owner {
            warnings.push(warning(
                format!(
                    "Kafka clients are sent to {address}, which is another port of node {other}"
                ),
                &format!("set listeners.{listener}-advertise to the address of the Kafka port"),
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_listener_and_a_shared_address_are_reported() {
        let addresses = |address: &str| KafkaAddresses::from([("kafka".into(), address.into())]);
        let mut image = Image::default();
        image.kafka.insert(NodeId::new(1), addresses("a:9092"));
        let problems = |node, own: &KafkaAddresses| {
            let warnings = warnings(&image, NodeId::new(node), own);
            warnings.into_iter().map(|warning| warning.problem).collect::<String>()
        };
        assert_eq!(problems(1, &addresses("a:9092")), "");
        assert_eq!(problems(2, &addresses("b:9092")), "");
        assert!(problems(2, &addresses("a:9092")).contains("node 1 both advertise a:9092"));
        assert!(problems(2, &KafkaAddresses::new()).contains("set on node 1 but not here"));
    }
}
