//! A quota in the topology file.

use quipu_access::Limit;
use quipu_client::Quota;
use serde::{Deserialize, Serialize};

use crate::args::QuotaTargetArgs;
use crate::quota::target_of;

/// A quota with all its limits. The keys and values are the flags of `quipu quota set`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct QuotaSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    default: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    publish: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fetch: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    requests: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    connections: Option<u64>,
}

impl QuotaSpec {
    pub(super) fn of(quota: &Quota) -> Self {
        let name = |prefix| quota.target.strip_prefix(prefix).map(str::to_owned);
        let user = name("user:");
        let tenant = name("tenant:");
        Self {
            default: user.is_none() && tenant.is_none(),
            user,
            tenant,
            publish: quota.publish_bytes_per_second.map(|it| Limit::Publish.format(it)),
            fetch: quota.fetch_bytes_per_second.map(|it| Limit::Fetch.format(it)),
            requests: quota.requests_per_second.map(|it| Limit::Requests.format(it)),
            connections: quota.connections,
        }
    }

    pub(super) fn parse(&self) -> anyhow::Result<Quota> {
        let Self { user, tenant, default, publish, fetch, requests, connections } = self.clone();
        let rate = |limit: Limit, text: Option<String>| text.map(|it| limit.parse(&it)).transpose();
        Ok(Quota {
            target: target_of(QuotaTargetArgs { user, tenant, default })?,
            publish_bytes_per_second: rate(Limit::Publish, publish)?,
            fetch_bytes_per_second: rate(Limit::Fetch, fetch)?,
            requests_per_second: rate(Limit::Requests, requests)?,
            connections,
        })
    }
}
