//! Quotas. Field names are those of the CLI's JSON.

use quipu_proto::v1;
use serde::Serialize;

use super::Admin;
use crate::Result;

/// Limits that each node enforces separately. At least one is set, and none is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Quota {
    /// `user:NAME`, `tenant:NAME` (all its principals together) or `default` (each principal, for the
    /// limits that its own quota does not set).
    pub target: String,
    /// Bytes per second of produce requests.
    pub publish_bytes_per_second: Option<u64>,
    /// Bytes per second of fetched batches.
    pub fetch_bytes_per_second: Option<u64>,
    /// Requests per second, not counting metadata, heartbeats and the positions of groups.
    pub requests_per_second: Option<u64>,
    /// Open connections. A client opens up to three to each node.
    pub connections: Option<u64>,
}

impl From<Quota> for v1::Quota {
    fn from(quota: Quota) -> Self {
        Self {
            target: quota.target,
            publish_bytes_per_second: quota.publish_bytes_per_second,
            fetch_bytes_per_second: quota.fetch_bytes_per_second,
            requests_per_second: quota.requests_per_second,
            connections: quota.connections,
        }
    }
}

impl Admin {
    /// All quotas: the default, then those of tenants, then those of users. To change them, use
    /// [`Self::change_access`].
    ///
    /// # Errors
    /// `DENIED` without `govern`.
    pub async fn list_quotas(&self) -> Result<Vec<Quota>> {
        let listed = self.shared.call("list quotas", v1::ListQuotasRequest {}).await?;
        let quotas = listed.quotas.into_iter().map(|quota| Quota {
            target: quota.target,
            publish_bytes_per_second: quota.publish_bytes_per_second,
            fetch_bytes_per_second: quota.fetch_bytes_per_second,
            requests_per_second: quota.requests_per_second,
            connections: quota.connections,
        });
        Ok(quotas.collect())
    }
}
