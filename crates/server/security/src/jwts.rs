//! Verifies the JWTs that clients present, and remembers the valid ones.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_access::{Digest, Directory, InvalidJwt, Issuer, Jwt, KeySet, VerifiedJwt};
use quipu_runtime::{Clock, run_blocking};
use tokio::sync::Semaphore;

use crate::issuer_keys::{IssuerKeys, Keys};
use crate::metrics;

/// Maximum total bytes of the JWTs in each of the two generations of the [`Cache`].
const GENERATION_BYTES: usize = 4 << 20;
/// The number of queues in which JWTs wait for their signature check. A hash of the client's
/// address selects the queue.
const QUEUES: u64 = 256;

/// A JWT with a valid signature, and what it was verified with.
#[derive(Debug)]
pub struct Accepted {
    /// The verified claims.
    pub jwt: VerifiedJwt,
    issuer_name: Arc<str>,
    /// Its issuer, as it was at the time of the check.
    pub issuer: Arc<Issuer>,
    key_set: Arc<KeySet>,
}

/// Why a JWT was not accepted. The texts are for the log.
#[derive(Debug)]
pub enum JwtFailure {
    /// It cannot be decoded.
    Malformed(String),
    /// No issuer has its `iss`.
    UnknownIssuer(String),
    /// Its signature or one of its claims is wrong.
    Invalid(String),
    /// The node cannot decide, because it cannot fetch the issuer's keys.
    NoKeys(String),
}

/// Verifies JWTs, and caches the valid ones.
///
/// Signatures are checked one at a time on the blocking pool, so forged JWTs use at most one
/// thread. Each address has at most one JWT that waits for that thread, so a flood from one address
/// delays the login of another by one check.
#[derive(Debug)]
pub struct Jwts {
    /// The keys of the issuers.
    pub keys: IssuerKeys,
    cache: Mutex<Cache>,
    queues: Vec<Semaphore>,
    hasher: RandomState,
    thread: Arc<Semaphore>,
}

/// The verified JWTs by their digest, in two generations that bound the memory. When `newer` is
/// full, it replaces `older`. Only valid JWTs enter the cache.
#[derive(Debug, Default)]
struct Cache {
    newer: HashMap<Digest, Arc<Accepted>>,
    newer_bytes: usize,
    older: HashMap<Digest, Arc<Accepted>>,
}

impl Cache {
    fn get(&self, digest: &Digest) -> Option<Arc<Accepted>> {
        self.newer.get(digest).or_else(|| self.older.get(digest)).cloned()
    }

    fn insert(&mut self, digest: Digest, bytes: usize, accepted: Arc<Accepted>) {
        if self.newer_bytes + bytes > GENERATION_BYTES {
            self.older = std::mem::take(&mut self.newer);
            self.newer_bytes = 0;
        }
        self.newer_bytes += bytes;
        self.newer.insert(digest, accepted);
    }
}

impl Accepted {
    /// Whether its issuer still exists and has not been changed.
    pub fn has_issuer(&self, directory: &Directory) -> bool {
        directory.issuers.get(&self.issuer_name) == Some(&self.issuer)
    }

    fn has_current_keys(&self, keys: &IssuerKeys, clock: &Clock) -> bool {
        let current = keys.get_or_insert(&self.issuer_name, &self.issuer, clock).current(clock);
        current.is_some_and(|key_set| Arc::ptr_eq(&key_set, &self.key_set))
    }
}

impl Default for Jwts {
    fn default() -> Self {
        Self {
            keys: IssuerKeys::default(),
            cache: Mutex::default(),
            queues: (0..QUEUES).map(|_| Semaphore::new(1)).collect(),
            hasher: RandomState::new(),
            thread: Arc::new(Semaphore::new(1)),
        }
    }
}

impl Jwts {
    /// Checks everything but the JWT's times. Cancel-safe.
    pub async fn verify(
        &self,
        text: &str,
        address: Option<IpAddr>,
        directory: &Directory,
        clock: &Clock,
    ) -> Result<Arc<Accepted>, JwtFailure> {
        let digest = Digest::of(text);
        let cached = self.cache.lock().get(&digest);
        if let Some(accepted) = cached
            && accepted.has_issuer(directory)
            && accepted.has_current_keys(&self.keys, clock)
        {
            return Ok(accepted);
        }

        let jwt =
            Arc::new(Jwt::parse(text).map_err(|error| JwtFailure::Malformed(error.to_string()))?);
        let Some((name, issuer)) =
            directory.issuers.iter().find(|(_, issuer)| issuer.iss == jwt.iss())
        else {
            let iss = format!("{:.300}", jwt.iss());
            return Err(JwtFailure::UnknownIssuer(format!("no issuer has the iss {iss:?}")));
        };

        let keys = self.keys.get_or_insert(name, issuer, clock);
        let mut result = self.check_signature(&jwt, &keys, address, clock).await;
        if let Err(error @ (InvalidJwt::UnknownKey | InvalidJwt::WrongKey)) = &result {
            // The issuer may have rotated its keys.
            let are_keys_current = keys.refresh(clock).await;
            if are_keys_current {
                result = self.check_signature(&jwt, &keys, address, clock).await;
            } else if *error == InvalidJwt::UnknownKey {
                return Err(JwtFailure::NoKeys(format!("the keys of issuer {name} are missing")));
            }
        }

        let accepted = match result {
            Ok(accepted) => Arc::new(accepted),
            Err(error) => return Err(JwtFailure::Invalid(format!("issuer {name}: {error}"))),
        };
        self.cache.lock().insert(digest, text.len(), Arc::clone(&accepted));
        Ok(accepted)
    }

    async fn check_signature(
        &self,
        jwt: &Arc<Jwt>,
        keys: &Keys,
        address: Option<IpAddr>,
        clock: &Clock,
    ) -> Result<Accepted, InvalidJwt> {
        let queue = usize::try_from(self.hasher.hash_one(address) % QUEUES).unwrap_or(0);
        let _queue_permit = self.queues[queue].acquire().await;
        let thread_permit = Arc::clone(&self.thread).acquire_owned().await;

        let key_set = keys.current(clock).ok_or(InvalidJwt::UnknownKey)?;
        let jwt = Arc::clone(jwt);
        let issuer_name = Arc::clone(&keys.name);
        let issuer = Arc::clone(&keys.issuer);
        metrics::jwt_checked();
        let checking = run_blocking(move || {
            // The job holds the permit, because it continues if the client cancels its call.
            let _thread_permit = thread_permit;
            let jwt = jwt.verify(&issuer_name, &issuer, &key_set)?;
            Ok(Accepted { jwt, issuer_name, issuer, key_set })
        });
        checking.await.unwrap_or_else(|lost| Err(InvalidJwt::Rejected(lost.to_string())))
    }
}
