//! Quotas, and the arithmetic that enforces a rate.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use quipu_types::ByteCount;
use serde::{Deserialize, Serialize};

use crate::{Claims, InvalidAccess, Principal};

/// Maximum number of quotas in a cluster. It is enough to give each user its own.
const QUOTAS_MAX: usize = 10_000;
const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Bytes per second of produce requests.
    Publish,
    /// Bytes per second of fetched batches.
    Fetch,
    /// Requests per second.
    Requests,
    /// Open connections.
    Connections,
}

impl Limit {
    /// Every limit.
    pub const ALL: [Self; 4] = [Self::Publish, Self::Fetch, Self::Requests, Self::Connections];

    /// The word in flags, files, errors and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Publish => "publish",
            Self::Fetch => "fetch",
            Self::Requests => "requests",
            Self::Connections => "connections",
        }
    }

    /// A value as users write it: `10MiB/s`, `1000/s` or `100`.
    #[must_use]
    pub fn format(self, value: u64) -> String {
        match self {
            Self::Publish | Self::Fetch => format!("{}/s", ByteCount::new(value)),
            Self::Requests => format!("{value}/s"),
            Self::Connections => value.to_string(),
        }
    }

    /// Parses what [`Self::format`] writes. The `/s` is optional.
    ///
    /// # Errors
    /// If the text is malformed or 0.
    pub fn parse(self, text: &str) -> Result<u64, InvalidAccess> {
        let rate = text.strip_suffix("/s").unwrap_or(text);
        let (value, example) = match self {
            Self::Publish | Self::Fetch => (rate.parse().ok().map(ByteCount::get), "10MiB/s"),
            Self::Requests => (rate.parse().ok(), "1000/s"),
            Self::Connections => (text.parse().ok(), "100"),
        };
        value.filter(|value| *value > 0).ok_or_else(|| {
            let name = self.name();
            let text = format!("{text:.64}");
            InvalidAccess::Invalid(format!(
                "{text:?} is not a limit on {name}: write a whole number above 0, such as {example}"
            ))
        })
    }
}

/// The callers to which a quota applies, written `default`, `tenant:NAME` or `user:NAME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum QuotaTarget {
    /// Each principal separately, for the limits that its own quota does not set.
    Default,
    /// All principals of a tenant together.
    Tenant(Arc<str>),
    /// One principal.
    User(Principal),
}

impl FromStr for QuotaTarget {
    type Err = InvalidAccess;

    fn from_str(text: &str) -> Result<Self, InvalidAccess> {
        match text.split_once(':') {
            None if text == "default" => Ok(Self::Default),
            Some(("tenant", name)) => Ok(Self::Tenant(Claims::parse_tenant(name)?)),
            Some(("user", name)) => Ok(Self::User(Principal::user(name)?)),
            _ => Err(InvalidAccess::Invalid(format!(
                "{:?} cannot have a quota: write user:NAME, tenant:NAME or default",
                format!("{text:.300}")
            ))),
        }
    }
}

impl fmt::Display for QuotaTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::Tenant(name) => write!(f, "tenant:{name}"),
            Self::User(name) => write!(f, "user:{name}"),
        }
    }
}

impl TryFrom<String> for QuotaTarget {
    type Error = InvalidAccess;

    fn try_from(text: String) -> Result<Self, InvalidAccess> {
        text.parse()
    }
}

impl From<QuotaTarget> for String {
    fn from(target: QuotaTarget) -> Self {
        target.to_string()
    }
}

/// The limits of one target on each node. Names of fields are persisted; never reuse one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Quota {
    /// The limit on produce requests, in bytes per second.
    pub publish: Option<u64>,
    /// The limit on fetched batches, in bytes per second.
    pub fetch: Option<u64>,
    /// The limit on requests per second.
    pub requests: Option<u64>,
    /// The limit on open connections.
    pub connections: Option<u64>,
}

impl Quota {
    /// The value of one limit, if it is set.
    #[must_use]
    pub const fn get(&self, limit: Limit) -> Option<u64> {
        match limit {
            Limit::Publish => self.publish,
            Limit::Fetch => self.fetch,
            Limit::Requests => self.requests,
            Limit::Connections => self.connections,
        }
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut texts = Vec::new();
        for limit in Limit::ALL {
            if let Some(value) = self.get(limit) {
                texts.push(format!("{} {}", limit.name(), limit.format(value)));
            }
        }
        f.write_str(&texts.join(", "))
    }
}

/// All quotas of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Quotas(BTreeMap<QuotaTarget, Quota>);

impl Quotas {
    /// Whether there is no quota.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a target has a quota of its own.
    #[must_use]
    pub fn contains(&self, target: &QuotaTarget) -> bool {
        self.0.contains_key(target)
    }

    /// The default, then the quotas of tenants, then those of users.
    pub fn iter(&self) -> impl Iterator<Item = (&QuotaTarget, &Quota)> {
        self.0.iter()
    }

    /// The value of a limit that applies to a user or a tenant. The default applies only to users.
    #[must_use]
    pub fn limit(&self, target: &QuotaTarget, limit: Limit) -> Option<u64> {
        let value_of = |target: &QuotaTarget| self.0.get(target)?.get(limit);
        let is_user = matches!(target, QuotaTarget::User(_));
        let own_value = value_of(target);
        if own_value.is_none() && is_user { value_of(&QuotaTarget::Default) } else { own_value }
    }

    pub(crate) fn set(&mut self, target: QuotaTarget, quota: Quota) -> Result<(), InvalidAccess> {
        let why = if quota == Quota::default() {
            "it has no limit; set publish, fetch, requests or connections".to_owned()
        } else if let Some(limit) = Limit::ALL.into_iter().find(|it| quota.get(*it) == Some(0)) {
            format!("the limit on {} is 0; use a rule to deny an action", limit.name())
        } else if self.0.len() >= QUOTAS_MAX && !self.contains(&target) {
            format!("at most {QUOTAS_MAX} quotas are allowed; use the default quota")
        } else {
            self.0.insert(target, quota);
            return Ok(());
        };
        Err(InvalidAccess::Invalid(format!("the quota {target} is invalid: {why}")))
    }

    pub(crate) fn remove(&mut self, target: &QuotaTarget) {
        self.0.remove(target);
    }
}

/// A token bucket that holds one second of its rate, and may go into debt. A request of any size
/// passes while there is no debt, and later requests wait until the debt is paid.
///
/// Rates are in units per second and above 0. Times are those of a monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Bucket {
    /// What the bucket holds, in billionths of a unit. It is negative while there is a debt.
    balance: i128,
    rate: u64,
    updated_at: Duration,
}

impl Default for Bucket {
    /// A bucket that is full at any rate.
    fn default() -> Self {
        Self { balance: i128::MAX, rate: 0, updated_at: Duration::ZERO }
    }
}

impl Bucket {
    /// How long it takes to pay the debt at `rate`. Zero if a request may pass now.
    pub fn pause(&mut self, rate: u64, now: Duration) -> Duration {
        self.refill(rate, now);
        let nanos = self.balance.min(0).unsigned_abs().div_ceil(rate.max(1).into());
        Duration::from_nanos(nanos.try_into().unwrap_or(u64::MAX))
    }

    /// Takes `amount` units.
    pub fn charge(&mut self, amount: u64, rate: u64, now: Duration) {
        self.refill(rate, now);
        self.balance = self.balance.saturating_sub(i128::from(amount) * NANOS_PER_SECOND);
    }

    /// Whether the bucket has refilled at its last rate, so that a new one can replace it.
    pub fn is_full(&self, now: Duration) -> bool {
        let mut refilled = *self;
        refilled.refill(self.rate, now);
        refilled.balance == i128::from(self.rate) * NANOS_PER_SECOND
    }

    fn refill(&mut self, rate: u64, now: Duration) {
        let elapsed_nanos = now.saturating_sub(self.updated_at).as_nanos();
        let gained = i128::try_from(elapsed_nanos).unwrap_or(i128::MAX).saturating_mul(rate.into());
        self.balance = self.balance.saturating_add(gained).min(i128::from(rate) * NANOS_PER_SECOND);
        self.rate = rate;
        self.updated_at = now.max(self.updated_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn target(text: &str) -> QuotaTarget {
        text.parse().expect("valid")
    }

    #[test]
    fn a_request_larger_than_the_bucket_passes_and_delays_the_next() {
        let mut bucket = Bucket::default();
        assert!(bucket.is_full(SECOND) && bucket.pause(100, SECOND).is_zero());
        bucket.charge(1_100, 100, SECOND);
        assert_eq!(bucket.pause(100, SECOND), 10 * SECOND);
        assert_eq!(bucket.pause(100, 6 * SECOND), 5 * SECOND);
        assert_eq!(bucket.pause(500, 6 * SECOND), SECOND, "a higher rate pays the debt sooner");
        assert!(!bucket.is_full(7 * SECOND) && bucket.is_full(8 * SECOND));
    }

    #[test]
    fn neither_an_idle_hour_nor_an_earlier_rate_gives_more_than_one_second() {
        let mut bucket = Bucket::default();
        let later = 3_600 * SECOND;
        bucket.charge(1, u64::MAX, Duration::ZERO);
        bucket.charge(200, 100, later);
        assert_eq!(bucket.pause(100, later), SECOND);
        bucket.charge(u64::MAX, 1, later);
        assert_eq!(bucket.pause(1, later), Duration::from_nanos(u64::MAX));
    }

    #[test]
    fn the_default_supplies_each_limit_that_a_user_lacks_and_none_of_a_tenant() {
        let mut quotas = Quotas::default();
        let publish = |rate| Quota { publish: Some(rate), ..Quota::default() };
        quotas.set(target("default"), Quota { fetch: Some(2), ..publish(1) }).expect("valid");
        quotas.set(target("user:fees"), publish(3)).expect("valid");
        quotas.set(target("tenant:acme"), publish(4)).expect("valid");
        let limits = |of: &str| Limit::ALL.map(|limit| quotas.limit(&target(of), limit));
        assert_eq!(limits("user:fees"), [Some(3), Some(2), None, None]);
        assert_eq!(limits("user:corp/ana"), [Some(1), Some(2), None, None]);
        assert_eq!(limits("tenant:acme"), [Some(4), None, None, None]);
        assert_eq!(limits("tenant:fees"), [None; 4]);
        let stored = serde_json::to_string(&quotas).expect("JSON");
        assert_eq!(serde_json::from_str::<Quotas>(&stored).expect("valid"), quotas);
    }

    #[test]
    fn invalid_targets_limits_and_quotas_are_rejected() {
        for text in ["", "fees", "user:", "user:node/1", "user:anonymous", "tenant:*", "role:a"] {
            assert!(text.parse::<QuotaTarget>().is_err(), "{text}");
        }
        for (limit, valid) in Limit::ALL.into_iter().zip(["10MiB/s", "512B/s", "1000/s", "100"]) {
            assert_eq!(limit.format(limit.parse(valid).expect("valid")), valid);
            for text in ["", "0", "-1", "1.5", "10/min", "99999999999999999999"] {
                assert!(limit.parse(text).is_err(), "{text}");
            }
        }
        let mut quotas = Quotas::default();
        let fetch = |rate| Quota { fetch: Some(rate), ..Quota::default() };
        assert!(quotas.set(QuotaTarget::Default, Quota::default()).is_err());
        assert!(quotas.set(QuotaTarget::Default, fetch(0)).is_err());
        let mut set = |number| quotas.set(target(&format!("user:u{number}")), fetch(1));
        assert_eq!((0..=QUOTAS_MAX).position(|number| set(number).is_err()), Some(QUOTAS_MAX));
        assert!(set(0).is_ok(), "an existing quota can be replaced");
    }
}
