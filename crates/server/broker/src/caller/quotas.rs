//! The quotas of a caller. Nodes and the users in `auth.admins` have none, so that no quota can lock
//! them out. Neither have callers without credentials, because the operator may be among them.
//! For the same reason, the limit on connections does not apply to a caller with `govern`.

use std::time::Duration;

use quipu_access::{AccessError, Action, Limit, Quota, QuotaTarget};
use quipu_runtime::Deadline;

use super::{Caller, Credential};
use crate::fetch::Fetched;
use crate::quotas::{ConnectionAccounts, Meter, Throttled};

/// What a request is charged to, in addition to the limit on requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// A produce request of this many bytes.
    Publish(usize),
    /// A fetch or a search. Its bytes are charged when they have been read.
    Fetch,
    /// Nothing else.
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
        let deadline = Deadline::after(self.clock(), timeout);
        for (limit, amount) in usage.charges() {
            // Boxed, so that it does not enlarge the future of every request.
            Box::pin(self.meter(limit).take(amount, deadline)).await?;
        }
        Ok(())
    }

    /// How long the client should wait before it sends another such request: at most 2 s.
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
    pub(super) fn fetch_bytes_max(&self, requested: usize) -> usize {
        let rate = self.has_quotas().then(|| self.meter(Limit::Fetch).value()).flatten();
        rate.and_then(|rate| usize::try_from(rate).ok()).map_or(requested, |it| it.min(requested))
    }

    pub(super) fn charge_fetched(&self, fetched: &Fetched) {
        let read = fetched.partitions.iter().filter_map(|it| it.result.as_ref().ok());
        self.charge_read(read.flat_map(|it| &it.batches).map(|batch| batch.len() as u64));
    }

    /// Charges the sum of `bytes` to the limit on fetching.
    pub(super) fn charge_read(&self, bytes: impl IntoIterator<Item = u64>) {
        if self.has_quotas() {
            self.meter(Limit::Fetch).charge(bytes.into_iter().sum());
        }
    }

    fn is_exempt(&self) -> bool {
        self.credential() == Credential::None || self.principal().is_node() || self.is_admin()
    }

    fn meter(&self, limit: Limit) -> Meter<'_, impl Fn(&QuotaTarget) -> Option<u64>> {
        let broker = self.broker();
        let mut targets = vec![QuotaTarget::User(self.principal().clone())];
        targets.extend(self.tenant().map(|tenant| QuotaTarget::Tenant(tenant.into())));

        let governs = move || self.rights().is_ok_and(|rights| rights.allow(Action::Govern, ""));
        let value_of = move |target: &QuotaTarget| {
            let value = broker.image().access.quotas.limit(target, limit);
            value.filter(|_| limit != Limit::Connections || !governs())
        };
        Meter { accounts: &broker.inner.accounts, clock: self.clock(), targets, limit, value_of }
    }
}
