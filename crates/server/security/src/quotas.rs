//! Enforces quotas on this node: what each user and tenant has used, and the queue of its requests.
//!
//! A request waits in the queue of its account until the account has no debt, and is then charged in
//! full. Requests wait before they reserve any memory that other clients need.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_access::{AccessError, Bucket, Limit, Principal, QuotaTarget, TOKEN_CHANGES_PER_MINUTE};
use quipu_node::metrics::OTHER;
use quipu_runtime::{Clock, Deadline, LogLimiter};
use quipu_types::OperationError;

use crate::metrics;

#[cfg(test)]
mod tests;

/// The longest pause that a client is asked to make. A client then notices soon that its quota was
/// raised, and a heartbeat on the same connection is not late.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The pause that a client is asked to make after its connection was rejected for a quota.
const CONNECTION_PAUSE: Duration = Duration::from_millis(500);
/// How often the first request of a queue checks whether its quota has changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of accounts that get their own label in metrics. All further ones share a label.
const LABELS_MAX: usize = 100;
/// Maximum number of accounts toward whose quotas one connection counts; the oldest are dropped. A
/// proxy may send the calls of any number of principals over one connection.
const CONNECTION_ACCOUNTS_MAX: usize = 32;
/// The minimum number of accounts in the table before unused ones are removed.
const EVICTION_THRESHOLD_MIN: usize = 64;
/// A principal may change its own tokens once in this many seconds, on average.
const TOKEN_CHANGE_SECONDS: u64 = 60 / TOKEN_CHANGES_PER_MINUTE;
/// The refill rate of `Account::token_changes`, in units per second. A unit stands for one second,
/// and each change costs [`TOKEN_CHANGE_SECONDS`] units.
const TOKEN_BUCKET_RATE: u64 = 1;
/// The debt of `Account::token_changes` up to which a principal may still change its tokens. It
/// allows the changes of a whole minute in one burst.
const TOKEN_DEBT_MAX: Duration = Duration::from_secs(60 - TOKEN_CHANGE_SECONDS);

/// A request or a connection was rejected because of a quota. It had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[error(
    "{account} is at its limit of {} on {} for this node: {}, or raise the limit with `quipu quota \
     set`",
    limit.format(*value),
    limit.name(),
    if *limit == Limit::Connections { "close other connections" } else { "slow down" }
)]
#[op(Throttled, effect = None, retry = *pause, account, quota = limit.name(), limit = value)]
pub struct Throttled {
    /// The user or tenant.
    pub account: QuotaTarget,
    /// The limit that it has reached.
    pub limit: Limit,
    /// The value of that limit.
    pub value: u64,
    /// How long the client should wait: 1 ms to 2 s.
    pub pause: Duration,
}

/// The usage of one user or tenant. The arrays are indexed by [`Limit`].
#[derive(Debug)]
struct Account {
    target: QuotaTarget,
    /// One lock per limit, which serves as the queue of waiting requests: the first of them holds
    /// it. The lock is fair, so no stream is starved.
    queues: [tokio::sync::Mutex<()>; Limit::ALL.len()],
    buckets: Mutex<[Bucket; Limit::ALL.len()]>,
    /// Counts the changes of the user's own tokens.
    token_changes: Mutex<Bucket>,
    connections: AtomicU64,
}

impl Account {
    /// Whether the account has recovered from all charges, and is therefore like a new one.
    fn is_refilled(&self, now: Duration) -> bool {
        self.buckets.lock().iter().all(|bucket| bucket.is_full(now))
            && self.token_changes.lock().is_full(now)
    }
}

/// The accounts that are in use or have recently been charged.
#[derive(Debug, Default)]
pub struct Accounts {
    table: Mutex<Table>,
    labelled: Mutex<HashSet<QuotaTarget>>,
    log: LogLimiter,
}

#[derive(Debug, Default)]
struct Table {
    accounts: HashMap<QuotaTarget, Arc<Account>>,
    /// The size at which unused accounts are removed next.
    eviction_threshold: usize,
}

/// The accounts for which a connection counts. Keep it for as long as the connection is open.
#[derive(Debug, Default)]
pub struct ConnectionAccounts {
    counted: Mutex<VecDeque<CountedConnection>>,
}

/// Counts as one connection of an account until it is dropped.
#[derive(Debug)]
struct CountedConnection {
    account: Arc<Account>,
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.account.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Checks and charges one limit of one caller, in the accounts of its user and its tenant.
pub struct Meter<'a, F> {
    /// The node's accounts.
    pub accounts: &'a Accounts,
    /// The node's clock.
    pub clock: &'a Clock,
    /// The caller's user, then its tenant. The fixed order prevents deadlocks between queues.
    pub targets: Vec<QuotaTarget>,
    /// What is limited.
    pub limit: Limit,
    /// Returns the current value of the limit for a target.
    pub value_of: F,
}

impl Accounts {
    /// Charges a change of a principal's own tokens. That needs no permission, but each change adds
    /// an entry to the metadata log and a record to the audit log. `now` is from the monotonic clock.
    pub fn admit_token_change(
        &self,
        principal: &Principal,
        now: Duration,
    ) -> Result<(), AccessError> {
        let account = self.get_or_insert(&QuotaTarget::User(principal.clone()), now);
        let mut bucket = account.token_changes.lock();
        let pause = bucket.pause(TOKEN_BUCKET_RATE, now).saturating_sub(TOKEN_DEBT_MAX);
        if !pause.is_zero() {
            return Err(AccessError::TooManyTokenChanges { pause });
        }
        bucket.charge(TOKEN_CHANGE_SECONDS, TOKEN_BUCKET_RATE, now);
        Ok(())
    }

    fn get_or_insert(&self, target: &QuotaTarget, now: Duration) -> Arc<Account> {
        let mut table = self.table.lock();
        if let Some(account) = table.accounts.get(target) {
            return Arc::clone(account);
        }

        if table.accounts.len() >= table.eviction_threshold {
            table.accounts.retain(|_, account| {
                let is_in_use = Arc::strong_count(account) > 1;
                is_in_use || !account.is_refilled(now)
            });
            table.eviction_threshold = EVICTION_THRESHOLD_MIN.max(2 * table.accounts.len());
        }

        let account = Arc::new(Account {
            target: target.clone(),
            queues: Default::default(),
            buckets: Mutex::default(),
            token_changes: Mutex::default(),
            connections: AtomicU64::new(0),
        });
        table.accounts.insert(target.clone(), Arc::clone(&account));
        account
    }

    /// The account's label in metrics. Only the first [`LABELS_MAX`] accounts get their own.
    fn assign_label(&self, target: &QuotaTarget) -> String {
        let mut labelled = self.labelled.lock();
        if labelled.len() < LABELS_MAX {
            labelled.insert(target.clone());
        }
        if labelled.contains(target) { target.to_string() } else { OTHER.to_owned() }
    }
}

impl<F: Fn(&QuotaTarget) -> Option<u64>> Meter<'_, F> {
    /// The lower of the user's and the tenant's value of the limit, or `None` if neither has one.
    pub fn value(&self) -> Option<u64> {
        self.targets.iter().filter_map(&self.value_of).min()
    }

    /// Waits until no account has a debt, then charges `amount`. Dropping the future charges nothing.
    pub async fn wait_and_charge(&self, amount: u64, deadline: Deadline) -> Result<(), Throttled> {
        let accounts = self.limited_accounts();
        let mut turns = Vec::with_capacity(accounts.len());
        for (account, value) in &accounts {
            if !self.debt(account).is_zero() {
                metrics::quota_delayed(self.accounts.assign_label(&account.target), self.limit);
            }
            match deadline.timeout(self.clock, self.wait_for_turn(account)).await {
                Ok(turn) => turns.push(turn),
                Err(_) => return Err(self.reject(account, *value, self.debt(account))),
            }
        }

        self.charge(amount);
        Ok(())
    }

    /// Charges `amount` without waiting.
    pub fn charge(&self, amount: u64) {
        for (account, rate) in self.limited_accounts() {
            let mut buckets = account.buckets.lock();
            buckets[self.limit as usize].charge(amount, rate, self.clock.monotonic());
        }
    }

    /// How long the client should wait before its next request.
    pub fn pause(&self) -> Duration {
        let debts = self.limited_accounts().into_iter().map(|(account, _)| self.debt(&account));
        debts.max().unwrap_or_default().min(PAUSE_MAX)
    }

    /// Counts a connection for the accounts that do not count it yet. It is counted even without a
    /// limit, because one may be set later.
    pub fn connect(&self, connection: &ConnectionAccounts) -> Result<(), Throttled> {
        let mut counted = connection.counted.lock();
        let mut added = Vec::new();
        for target in &self.targets {
            if counted.iter().any(|entry| entry.account.target == *target) {
                continue;
            }

            let account = self.accounts.get_or_insert(target, self.clock.monotonic());
            let connections_max = (self.value_of)(target).unwrap_or(u64::MAX);
            let other_connections = account.connections.fetch_add(1, Ordering::Relaxed);
            let entry = CountedConnection { account };
            if other_connections >= connections_max {
                // Dropping `entry` and `added` takes their counts back.
                return Err(self.reject(&entry.account, connections_max, CONNECTION_PAUSE));
            }
            added.push(entry);
        }

        counted.extend(added);
        let surplus = counted.len().saturating_sub(CONNECTION_ACCOUNTS_MAX);
        counted.drain(..surplus);
        Ok(())
    }

    /// The accounts that have the limit, each with its value.
    fn limited_accounts(&self) -> Vec<(Arc<Account>, u64)> {
        let mut accounts = Vec::new();
        for target in &self.targets {
            if let Some(value) = (self.value_of)(target) {
                accounts.push((self.accounts.get_or_insert(target, self.clock.monotonic()), value));
            }
        }
        accounts
    }

    /// The time until the account's bucket has refilled enough to cover its past charges.
    fn debt(&self, account: &Account) -> Duration {
        let Some(rate) = (self.value_of)(&account.target) else { return Duration::ZERO };
        account.buckets.lock()[self.limit as usize].pause(rate, self.clock.monotonic())
    }

    /// Waits until the request is the first in the account's queue, and the account has no debt.
    async fn wait_for_turn<'a>(&self, account: &'a Account) -> tokio::sync::MutexGuard<'a, ()> {
        let turn = account.queues[self.limit as usize].lock().await;
        loop {
            let debt = self.debt(account);
            if debt.is_zero() {
                return turn;
            }
            tokio::time::sleep(debt.min(RECHECK_INTERVAL)).await;
        }
    }

    fn reject(&self, account: &Account, value: u64, pause: Duration) -> Throttled {
        let account = account.target.clone();
        let limit = self.limit;
        metrics::quota_rejected(self.accounts.assign_label(&account), limit);
        if let Some(suppressed) = self.accounts.log.admit(self.clock) {
            tracing::warn!(%account, quota = limit.name(), value, suppressed, "a client was throttled");
        }
        Throttled { account, limit, value, pause: pause.clamp(Duration::from_millis(1), PAUSE_MAX) }
    }
}
