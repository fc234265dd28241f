//! The sentence of each kind of problem.

use std::fmt;

use super::problem::{Moving, Problem, StopCause};
use crate::named;

/// The name of the listener for Quipu's own clients.
pub const CLIENT_LISTENER: &str = "client";

/// The sentence of each problem, including its advice.
#[must_use]
pub fn sentences(problems: &[Problem]) -> Vec<String> {
    problems.iter().map(Problem::to_string).collect()
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = self.what();
        match (self, self.advice()) {
            (_, None) => f.write_str(&what),
            (Self::ShardStopped { .. }, Some(advice)) => write!(f, "{what}. Remedy: {advice}"),
            (_, Some(advice)) => write!(f, "{what}. To fix this, {advice}"),
        }
    }
}

impl Problem {
    /// What is wrong, without the [advice](Self::advice).
    #[must_use]
    pub fn what(&self) -> String {
        match self {
            Self::Removed { node } => {
                format!("node {node} was removed from the cluster: use another node")
            }
            Self::CutOff { node, missing } => format!(
                "node {node} is cut off from the majority, or the majority does not respond: a \
                 connection to or from {} is missing; `quipu doctor` compares the views of all nodes",
                named("node", missing)
            ),
            Self::NoMetadataMajority { missing } => format!(
                "the metadata group has no majority, so topics cannot be changed: {missing}"
            ),
            Self::NoMetadataLeader => {
                "the metadata group has no leader: topics cannot be changed".to_owned()
            }
            Self::NotRegistered => "this node is not registered in the cluster yet".to_owned(),
            Self::NoShards => {
                "the cluster has no shards yet: not all of its nodes have registered".to_owned()
            }
            Self::FounderNotRegistered { node } => {
                format!("node {node}, one of the first nodes, has not registered yet")
            }
            Self::NodeDown { node, address, reason } => match reason {
                Some(reason) => format!("node {node} ({address}) does not respond: {reason}"),
                None => format!("node {node} ({address}) does not respond"),
            },
            Self::RejectedByPeer { node, reason, .. } => {
                format!("node {node} rejects this node: {reason}")
            }
            Self::PeerRejected { node, reason, .. } => {
                format!("this node rejects node {node}: {reason}")
            }
            Self::DuplicatePeer { node, reason } => format!(
                "this node rejects node {node}: {reason} (seen within the last minute; this \
                 report clears itself a minute after the second process has exited)"
            ),
            Self::ReplacedNodeReturned { old, new } => format!(
                "node {old} has returned to the address of node {new}, which was replacing it: to \
                 keep it, run `quipu node undrain {old}` and `quipu node replace {new}`"
            ),
            Self::NoLeader { shard, partitions } => {
                format!("shard {shard} has no leader{}", not_served(*partitions))
            }
            Self::NoMajority { shard, partitions } => {
                format!("shard {shard} has a leader without a majority{}", read_only(*partitions))
            }
            Self::BelowMinInsync { shard, partitions } => format!(
                "shard {shard} has fewer live replicas than min-insync requires{}",
                read_only(*partitions)
            ),
            Self::UnderReplicated { partitions } => match partitions {
                1 => "1 partition has fewer replicas than it should".to_owned(),
                _ => format!("{partitions} partitions have fewer replicas than they should"),
            },
            Self::Rebuilding { node, replicas_left } => format!(
                "node {node} lost its journal and is being rebuilt: {replicas_left} of its lost \
                 replicas still have to be replaced"
            ),
            Self::MoveStalled { moving, down } => {
                format!("{moving} cannot move without {}", named("node", down))
            }
            Self::OpenFailed { shard, reason } => {
                format!("shard {shard} cannot be opened here: {reason}")
            }
            Self::ShardStopped { shard, entry, reason, .. } => {
                format!("entry {entry} of shard {shard} cannot be applied: {reason}")
            }
            Self::DiskFull { space } => format!("this node rejects writes: {space}"),
            Self::DiskHung => "this node's disk hangs: see the runbook FlushSlow".to_owned(),
            Self::PartitionDamaged { topic, partition, offset, reason } => format!(
                "partition {topic}/{partition} is damaged at offset {offset} on this node: \
                 {reason}"
            ),
            Self::ArchiveStalled { reason } => {
                format!("archiving is stalled on this node: {reason}")
            }
            Self::ArchiveDamaged { topic, partition, url } => {
                format!("the archive of {topic}/{partition} has a missing or damaged object: {url}")
            }
            Self::ArchiveConflict { url } => {
                format!("nothing is deleted from the archive: {url} has another cluster's token")
            }
            Self::QueueReadFailed { topic, partition, reason } => {
                format!("queues cannot read partition {topic}/{partition} on this node: {reason}")
            }
            Self::StreamsUnavailable { topic, partition, reason } => {
                format!("this node cannot serve the streams of {topic}/{partition}: {reason}")
            }
            Self::DelaysUnavailable { topic, partition, reason } => {
                format!("this node cannot serve the delays of {topic}/{partition}: {reason}")
            }
            Self::InHiddenTopic => {
                "a hidden topic has a problem: the details need the permission describe".to_owned()
            }
            Self::ClockDiffers { ahead_s } => {
                let seconds = ahead_s.unsigned_abs();
                let side = if *ahead_s < 0 { "behind" } else { "ahead of" };
                format!("this node's clock is {seconds} s {side} those of most nodes: correct it")
            }
            Self::ClientNotReading { port, client } => format!(
                "a client at {client} did not read its responses on the {port} port for 30 s: its \
                 connection was closed"
            ),
            Self::AddressLimitReached { port, client, limit } => format!(
                "{client} has reached the per-address limit of {limit} connections to the {port} \
                 port, and further ones are refused"
            ),
            Self::PortLimitReached { port, limit } => format!(
                "the {port} port has reached its limit of {limit} connections, and further ones \
                 are refused"
            ),
            Self::CertificateExpired { port, not_after } => format!(
                "the certificate of the {port} port expired at {not_after}, so new TLS \
                 connections fail"
            ),
            Self::AdvertisedUnreachable { listener, address, reason } => format!(
                "this node cannot connect to its advertised {listener} address {address}, and no \
                 client has used it: {reason}"
            ),
            Self::MappedUnreachable { address, reason } => format!(
                "the console and the HTTP API of this node cannot connect to a running node at \
                 {address}: {reason}"
            ),
            Self::AddressShared { node, address } => {
                format!("this node and node {node} both advertise {address} to clients")
            }
            Self::ShardOpening { shard } => format!("shard {shard} is not open yet"),
            Self::QueryingLeaders => {
                "this node is querying the progress of its shards' leaders".to_owned()
            }
            Self::CatchingUp { shard, entries } => {
                format!("shard {shard} is {entries} entries behind where its leader was")
            }
            Self::RaftGroupStopped { shard } => format!("the group of shard {shard} has stopped"),
            Self::ShuttingDown => "this node is shutting down".to_owned(),
            Self::Unknown { what, .. } => what.clone(),
        }
    }

    /// What to do, if the reporting node can know that.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "most kinds have no advice")]
    pub fn advice(&self) -> Option<String> {
        let advice = match self {
            Self::MoveStalled { down, .. } => {
                format!("start {}, and the move continues", named("node", down))
            }
            Self::ShardStopped { shard, entry, cause: StopCause::Undecodable, .. } => format!(
                "install the release that wrote it, if that is newer; else restart every node \
                 that has a replica of this shard with quipu serve --skip-entry {shard}:{entry}"
            ),
            Self::ShardStopped { cause: StopCause::ApplyFailed, .. } => {
                "restart this node; if the same entry stops the shard again, install another \
                 release"
                    .to_owned()
            }
            Self::CertificateExpired { .. } => {
                "issue a new one and replace the files; the node reloads them without a restart"
                    .to_owned()
            }
            Self::AdvertisedUnreachable { listener, .. } => {
                let otherwise = if listener == CLIENT_LISTENER {
                    "list it in http.node-addresses"
                } else {
                    "use listeners.kafka-external instead"
                };
                format!(
                    "correct listeners.{listener}-advertise; if only outside clients can reach \
                     the address, {otherwise}"
                )
            }
            Self::MappedUnreachable { .. } => "correct http.node-addresses".to_owned(),
            Self::AddressShared { .. } => {
                "set listeners.client-advertise to an address that reaches only this node"
                    .to_owned()
            }
            Self::ArchiveDamaged { .. } => {
                "put the object back, or restore the topic from a backup".to_owned()
            }
            Self::ArchiveConflict { .. } => {
                "stop any copy of this cluster, and run quipu archive claim".to_owned()
            }
            Self::Unknown { advice, .. } => advice.clone()?,
            _ => return None,
        };
        Some(advice)
    }
}

impl fmt::Display for Moving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Partitions(topic) => write!(f, "partitions of {topic}"),
            Self::Shard(shard) => write!(f, "shard {shard}"),
        }
    }
}

fn not_served(partitions: usize) -> String {
    match partitions {
        0 => String::new(),
        1 => ": 1 partition is not served".to_owned(),
        _ => format!(": {partitions} partitions are not served"),
    }
}

fn read_only(partitions: usize) -> String {
    match partitions {
        0 => String::new(),
        1 => ": 1 partition accepts no records".to_owned(),
        _ => format!(": {partitions} partitions accept no records"),
    }
}
