//! The heads of the audit log's chains. Field names are those of the CLI's JSON.

use quipu_proto::v1;
use serde::Serialize;

use super::Admin;
use crate::Result;

/// The last record of a chain that its node has reported. That record and all earlier ones were in
/// the topic `__audit` at that time. The topic may have later ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AuditHead {
    /// The node that writes the chain.
    pub node: u64,
    /// The chain's id.
    pub chain: String,
    /// The record's number in the chain, from 1.
    pub number: u64,
    /// The record's hash, in hexadecimal.
    pub hash: String,
    /// The record's time, in milliseconds since 1970.
    pub time_ms: i64,
}

/// The state of the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AuditDescription {
    /// A node has one chain for each data directory that it has had.
    pub heads: Vec<AuditHead>,
    /// The nodes that did not complete a requested flush. Their latest records may be missing.
    pub unflushed_nodes: Vec<u64>,
    /// Whether the responding node records.
    pub is_enabled: bool,
}

impl Admin {
    /// Returns the heads of the chains. With `flush`, every node first stores all that it has
    /// recorded so far and reports its head, which takes up to 5 seconds.
    ///
    /// # Errors
    /// `DENIED` without `subscribe:__audit`; `CONTROLLER_UNAVAILABLE` if the responding node cannot
    /// confirm that its heads are current.
    pub async fn describe_audit(&self, flush: bool) -> Result<AuditDescription> {
        let request = v1::DescribeAuditRequest { flush, ..<_>::default() };
        let v1::DescribeAuditResponse { heads, unflushed_nodes, is_enabled, .. } =
            self.shared.call("describe the audit log", request).await?;
        let heads =
            heads.into_iter().map(|v1::AuditHead { node, chain, number, hash, time_ms }| {
                AuditHead { node, chain, number, hash, time_ms }
            });
        Ok(AuditDescription { heads: heads.collect(), unflushed_nodes, is_enabled })
    }
}
