//! The quotas of a caller. No quota may lock out the operator. Nodes and the users in `auth.admins`
//! are therefore exempt, and so are anonymous callers, because the operator may be among them. A
//! caller with `govern` is exempt from the limit on connections.

use std::time::Duration;

use quipu_access::{AccessError, Action, Limit, Quota, QuotaTarget};
use quipu_runtime::Deadline;

use super::{CLUSTER, Caller, Credential};
use crate::fetch::Fetched;
use crate::quotas::{ConnectionAccounts, Meter, Throttled};

/// What a request is charged to, in addition to the limit on requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// A produce request of this many bytes.
    Publish(usize),
    /// A fetch or a search. Its bytes are charged when they have been read.
    Fetch,
    /// A request that counts only toward the limit on requests.
    Other,
}

impl Usage {
    fn charges(self) -> impl Iterator<Item = (Limit, u64)> {
        let bytes = match self {
            Self::Publish(bytes) => Some((Limit::Publish, bytes as u64)),
            Self::Fetch => Some((Limit::Fetch, 0)),
            Self::Other => None,
        };
        // Bytes come last, so that they are not charged for a request that is then rejected.
        std::iter::once((Limit::Requests, 1)).chain(bytes)
    }
}

impl Caller {
    /// Whether any quota may apply to the caller.
    #[must_use]
    pub fn has_quotas(&self) -> bool {
        !self.is_exempt() && !self.broker().image().access.quotas.is_empty()
    }

    /// Waits until the caller's quotas admit a request, and charges it. Call it before memory is
    /// reserved for the request. Dropping the future charges no bytes.
    ///
    /// # Errors
    /// If the request would have to wait for longer than `timeout`.
    pub async fn throttle(&self, usage: Usage, timeout: Duration) -> Result<(), Throttled> {
        if !self.has_quotas() {
            return Ok(());
        }
        if usage == Usage::Fetch {
            // Loads from the archive outlive the requests that have started them.
            self.charge_unused_downloads(0);
        }

        let deadline = Deadline::after(self.clock(), timeout);
        for (limit, amount) in usage.charges() {
            // Boxed, so that it does not enlarge the future of every request.
            Box::pin(self.meter(limit).wait_and_charge(amount, deadline)).await?;
        }
        Ok(())
    }

    /// How long the client should wait before its next request of the kind `usage`: at most 2 s.
    #[must_use]
    pub fn quota_pause(&self, usage: Usage) -> Duration {
        if !self.has_quotas() {
            return Duration::ZERO;
        }
        usage.charges().map(|(limit, _)| self.meter(limit).pause()).max().unwrap_or_default()
    }

    /// Counts a connection for the caller, unless it is counted already.
    ///
    /// # Errors
    /// If the caller or its tenant has as many other connections as its quota allows.
    pub fn count_connection(&self, connection: &ConnectionAccounts) -> Result<(), Throttled> {
        if self.is_exempt() { Ok(()) } else { self.meter(Limit::Connections).connect(connection) }
    }

    /// All quotas. Needs `govern`.
    ///
    /// # Errors
    /// If the permission is missing.
    pub async fn quotas(
        &self,
        deadline: Deadline,
    ) -> Result<Vec<(QuotaTarget, Quota)>, AccessError> {
        let directory = self.directory(deadline).await?;
        Ok(directory.quotas.iter().map(|(target, quota)| (target.clone(), *quota)).collect())
    }

    /// Lowers the size limit of a fetch to one second of quota, so that events arrive evenly.
    pub(super) fn fetch_bytes_max(&self, requested_bytes: usize) -> usize {
        if !self.has_quotas() {
            return requested_bytes;
        }
        let Some(rate) = self.meter(Limit::Fetch).value() else { return requested_bytes };
        requested_bytes.min(usize::try_from(rate).unwrap_or(usize::MAX))
    }

    pub(super) fn charge_fetched(&self, fetched: &Fetched) {
        let batch_sizes = fetched
            .partitions
            .iter()
            .filter_map(|partition| partition.result.as_ref().ok())
            .flat_map(|result| &result.batches)
            .map(|batch| batch.len() as u64);
        self.charge_read(batch_sizes);
    }

    /// Charges the sum of `bytes`, and unused downloads from the archive, to the limit on fetching.
    pub(super) fn charge_read(&self, bytes: impl IntoIterator<Item = u64>) {
        if self.has_quotas() {
            let bytes: u64 = bytes.into_iter().sum();
            self.meter(Limit::Fetch).charge(bytes);
            self.charge_unused_downloads(bytes);
        }
    }

    /// Charges what was downloaded from the archive for the caller, beyond `delivered_bytes`.
    fn charge_unused_downloads(&self, delivered_bytes: u64) {
        let loader = &self.broker().node.loader;
        let surplus = loader.take_surplus(self.principal().as_str(), delivered_bytes);
        self.meter(Limit::Fetch).charge(surplus);
    }

    fn is_exempt(&self) -> bool {
        self.credential() == Credential::None || self.principal().is_node() || self.is_admin()
    }

    fn meter(&self, limit: Limit) -> Meter<'_, impl Fn(&QuotaTarget) -> Option<u64>> {
        let broker = self.broker();
        let mut targets = vec![QuotaTarget::User(self.principal().clone())];
        if let Some(tenant) = self.tenant() {
            targets.push(QuotaTarget::Tenant(tenant.into()));
        }

        let value_of = move |target: &QuotaTarget| {
            let value = broker.image().access.quotas.limit(target, limit)?;
            let is_exempt = limit == Limit::Connections
                && self.rights().is_ok_and(|rights| rights.allows(Action::Govern, CLUSTER));
            if is_exempt { None } else { Some(value) }
        };
        Meter { accounts: &broker.inner.accounts, clock: self.clock(), targets, limit, value_of }
    }
}
