//! Authorization. The operations of [`Broker`] are private to this crate. Front ends call them
//! through a [`Caller`], whose methods check a permission first, so no front end can omit the check.
//!
//! The permissions are listed in `docs/reference/access.md`. They are checked against the current
//! metadata for every request, so a change of a role or a token needs no invalidation.

mod access;
mod announcements;
mod approval;
mod audit;
mod backup;
mod browser;
mod cluster;
mod dead_letters;
mod erasure;
mod group_views;
mod groups;
mod names;
mod queues;
mod quotas;
mod records;
mod restore;
mod schema_users;
mod schemas;
mod streams;
mod topics;
mod transactions;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quipu_access::{AccessError, Action, Claims, Grants, Permission, Principal, TokenId, Verdict};
use quipu_metadata::Image;
use quipu_node::Known;
use quipu_runtime::{Clock, Deadline};
use quipu_security::audit::Actor;
use quipu_security::jwts::Accepted;
use quipu_types::{Enforcement, NodeId, OperationError, TopicId};

use crate::Broker;
use crate::error::RouteError;
use crate::fetch::FetchQuota;
use crate::gate::{CONFIRM_WAIT, Gate};

pub use access::{AccessChangeError, Identity, NewToken};
pub use announcements::AnnounceError;
pub use groups::Member;
pub use quotas::Usage;
pub use records::Admitted;

/// How a caller was authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    /// It was not.
    None,
    /// By `auth.admin-token`.
    AdminToken,
    /// By a client certificate.
    Certificate,
    /// By an API token or a browser token.
    Token(TokenId),
    /// By a JWT, whose issuer is the prefix of the principal.
    Jwt,
}

impl fmt::Display for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::AdminToken => f.write_str("auth.admin-token"),
            Self::Certificate => f.write_str("certificate"),
            Self::Token(id) => write!(f, "token {id}"),
            Self::Jwt => f.write_str("jwt"),
        }
    }
}

/// The result of checking a credential.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) principal: Principal,
    pub(crate) credential: Credential,
    /// In milliseconds since 1970.
    pub(crate) expires_ms: Option<i64>,
    /// Of a JWT, or of the JWT that created a browser token.
    pub(crate) claims: Option<Arc<Claims>>,
    pub(crate) jwt: Option<Arc<Accepted>>,
    /// Which certificate or JWT it is, for the audit log.
    pub(crate) identity: Option<Arc<str>>,
    /// The serial number of a certificate.
    pub(crate) serial: Option<Arc<str>>,
}

impl Login {
    pub(crate) const fn new(
        principal: Principal,
        credential: Credential,
        expires_ms: Option<i64>,
    ) -> Self {
        Self {
            principal,
            credential,
            expires_ms,
            claims: None,
            jwt: None,
            identity: None,
            serial: None,
        }
    }

    /// Whether the credential is an ID token for the console.
    pub(crate) fn is_for_console(&self) -> bool {
        self.jwt.as_ref().is_some_and(|it| it.jwt.is_for_console)
    }

    pub(crate) fn of_jwt(accepted: Arc<Accepted>) -> Self {
        Self {
            principal: accepted.jwt.principal.clone(),
            credential: Credential::Jwt,
            expires_ms: Some(accepted.jwt.expires_ms),
            claims: Some(Arc::clone(&accepted.jwt.claims)),
            identity: Some(Arc::clone(&accepted.jwt.identity)),
            serial: None,
            jwt: Some(accepted),
        }
    }
}

/// The sender of a request or a stream, with the operations that it may attempt. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Caller {
    gate: Gate,
    login: Login,
    address: Option<IpAddr>,
    /// When the credential expires. This uses the monotonic clock, so that setting the wall clock
    /// back does not extend an open stream.
    ends: Option<Deadline>,
    /// The caller's name in the audit log, if the node has one.
    actor: Option<Arc<Actor>>,
    /// The trace id of the request.
    trace: Option<[u8; 16]>,
    /// Only for the audit log. `actor` lacks it if the caller has claimed too many addresses.
    claimed_address: Option<IpAddr>,
}

/// The error of an operation that needs a permission.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum Guarded<E> {
    /// The operation was not attempted.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The operation failed.
    #[error(transparent)]
    Failed(E),
}

/// A caller's rights as of one image.
struct Rights<'a> {
    caller: &'a Caller,
    known: Known,
    /// `None` if access control is off.
    grants: Option<Grants>,
}

impl Caller {
    pub(crate) fn new(gate: Gate, login: Login, address: Option<IpAddr>) -> Self {
        let node = &gate.broker().node;
        let ends_ms = login.jwt.as_ref().map(|it| it.jwt.ends_ms()).or(login.expires_ms);
        let ends = ends_ms.map(|ends_ms| {
            let left = ends_ms.saturating_sub(node.cluster_time().get());
            Deadline::after(&node.clock, Duration::from_millis(left.try_into().unwrap_or(0)))
        });

        let actor = gate.broker().audit().recorder().map(|_| {
            let principal = login.principal.clone();
            let mut credential = login.credential.to_string();
            credential.extend(login.serial.iter().flat_map(|serial| [" ", &**serial]));
            Arc::new(Actor { principal, credential, address, claimed_address: None })
        });

        Self { gate, login, address, ends, actor, trace: None, claimed_address: None }
    }

    /// The caller's name.
    #[must_use]
    pub const fn principal(&self) -> &Principal {
        &self.login.principal
    }

    /// The tenant in the caller's JWT, or in the JWT that created its browser token.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        self.login.claims.as_ref()?.tenant.as_deref()
    }

    /// How the caller was authenticated.
    #[must_use]
    pub const fn credential(&self) -> Credential {
        self.login.credential
    }

    /// The broker, for what needs no permission.
    #[must_use]
    pub fn broker(&self) -> &Broker {
        self.gate.broker()
    }

    /// The broker's clock.
    #[must_use]
    pub fn clock(&self) -> &Clock {
        self.broker().clock()
    }

    /// This node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.broker().node()
    }

    /// The fetch memory quota of the client at an address.
    #[must_use]
    pub fn fetch_share(&self, client: SocketAddr) -> FetchQuota {
        let memory = &self.broker().inner.fetch_memory;
        if self.credential() == Credential::None {
            return memory.share(client);
        }
        memory.share_of(self.principal().clone(), client)
    }

    /// For how long the credential is still accepted, if it expires.
    #[must_use]
    pub fn expires_in(&self) -> Option<Duration> {
        self.ends.map(|ends| ends.remaining(self.clock()))
    }

    /// Waits until the credential expires or is revoked, or its user is disabled. Cancel-safe.
    pub async fn ended(&self) -> AccessError {
        self.lost(|_| Ok(())).await
    }

    /// Why the credential is no longer valid, as a label for metrics.
    pub(crate) fn why_ended(&self, image: &Image) -> Option<&'static str> {
        let access = &image.access;
        let is_revoked = |id| access.tokens.get(&id).is_none_or(|token| token.is_revoked);
        if self.ends.is_some_and(|ends| ends.is_past(self.clock())) {
            Some("expired")
        } else if matches!(self.credential(), Credential::Token(id) if is_revoked(id))
            || self.login.jwt.as_ref().is_some_and(|jwt| !jwt.has_issuer(access))
        {
            Some("revoked")
        } else if !self.is_admin()
            && access.users.get(self.principal()).is_some_and(|user| user.is_disabled)
        {
            Some("disabled")
        } else if self.principal().is_node()
            && image.expelled.iter().any(|node| *self.principal() == Principal::node(Some(*node)))
        {
            Some("revoked")
        } else {
            None
        }
    }

    fn enforcement(&self) -> Enforcement {
        self.gate.0.config.enforcement
    }

    fn is_admin(&self) -> bool {
        self.credential() == Credential::AdminToken
            || self.gate.0.config.admins.contains(self.principal())
    }

    /// The caller's rights according to this node's image.
    fn rights(&self) -> Result<Rights<'_>, AccessError> {
        let known = Known { image: self.broker().image(), is_confirmed: false };
        if self.enforcement() == Enforcement::Off {
            return Ok(Rights { caller: self, known, grants: None });
        }
        if self.why_ended(&known.image).is_some() {
            return Err(AccessError::Ended);
        }

        let access = &known.image.access;
        let token = if let Credential::Token(id) = self.credential() {
            access.tokens.get(&id)
        } else {
            None
        };
        let Login { principal, claims, jwt, .. } = &self.login;
        let scopes = token.map(|it| &it.scopes).or_else(|| jwt.as_ref().map(|it| &it.jwt.scopes));
        let scopes = scopes.cloned().unwrap_or_default();

        let grants =
            Some(access.grants_with(principal, self.is_admin(), scopes, claims.as_deref()));
        Ok(Rights { caller: self, known, grants })
    }

    /// The caller's rights. If they do not suffice, the image is first brought up to date, because
    /// a rule may have been added a moment ago through another node.
    async fn rights_for(
        &self,
        suffice: impl Fn(&Rights<'_>) -> bool,
    ) -> Result<Rights<'_>, AccessError> {
        let rights = self.rights()?;
        if !rights.is_enforced() || suffice(&rights) {
            return Ok(rights);
        }

        let deadline = Deadline::after(self.clock(), CONFIRM_WAIT);
        let is_confirmed = self.broker().node.confirm_image(deadline).await;
        let mut rights = self.rights()?;
        rights.known.is_confirmed = is_confirmed;
        Ok(rights)
    }

    /// Checks one permission. The name is empty for an action on the cluster.
    async fn require(&self, action: Action, name: &str) -> Result<(), AccessError> {
        self.rights_for(|rights| rights.allow(action, name)).await?.check(action, name)
    }

    /// Checks a permission, and runs the operation only if it is granted.
    fn guard<T, E>(
        &self,
        action: Action,
        name: &str,
        operation: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, Guarded<E>>> {
        // Boxed, because the future would otherwise have space for the large operation twice.
        let operation = Box::pin(operation);
        async move {
            self.require(action, name).await?;
            operation.await.map_err(Guarded::Failed)
        }
    }

    /// Checks an action on each of the topics with these ids. Returns one result per id.
    async fn check_topics(
        &self,
        action: Action,
        ids: impl Iterator<Item = TopicId> + Clone,
    ) -> Vec<Result<(), RouteError>> {
        let suffice = |rights: &Rights<'_>| rights.allow_topics(action, ids.clone());
        let rights = self.rights_for(suffice).await;

        // A request lists the partitions of a topic together, so each topic is judged once.
        let mut last: Option<(TopicId, Result<(), RouteError>)> = None;
        let check = |id| match (&rights, &last) {
            (Err(error), _) => Err(error.clone().into()),
            (_, Some((same, result))) if *same == id => result.clone(),
            (Ok(rights), _) => {
                let result = rights.check_topic(action, id);
                last = Some((id, result.clone()));
                result
            }
        };
        ids.map(check).collect()
    }

    /// Waits until the credential ends, or `check` fails after a change of the rules. Cancel-safe.
    async fn lost(&self, check: impl Fn(&Rights<'_>) -> Result<(), AccessError>) -> AccessError {
        if self.credential() == Credential::None {
            return std::future::pending().await;
        }

        let mut images = self.broker().node.metadata.watch();
        let watching = async {
            loop {
                let (access, expelled) = {
                    let image = images.borrow_and_update();
                    (Arc::clone(&image.access), image.expelled.len())
                };
                if let Err(error) = self.rights().and_then(|rights| check(&rights)) {
                    return error;
                }

                let has_changed = |image: &Arc<Image>| {
                    !Arc::ptr_eq(&image.access, &access) || image.expelled.len() != expelled
                };
                if images.wait_for(has_changed).await.is_err() {
                    return std::future::pending().await;
                }
            }
        };

        match self.ends {
            Some(ends) => ends.timeout(self.clock(), watching).await.unwrap_or(AccessError::Ended),
            None => watching.await,
        }
    }
}

impl Rights<'_> {
    fn is_enforced(&self) -> bool {
        self.caller.enforcement() == Enforcement::Require
    }

    /// `govern` is enforced even with `accept`. Otherwise anyone could create a token that is valid
    /// after the change to `require`. So is `backup`, which reveals users and the hashes of tokens.
    fn enforces(&self, action: Action) -> bool {
        self.is_enforced() || matches!(action, Action::Govern | Action::Backup)
    }

    /// Whether a check would pass. Use it to filter lists; it records nothing.
    fn allow(&self, action: Action, name: &str) -> bool {
        let grants = self.grants.as_ref().filter(|_| self.enforces(action));
        grants.is_none_or(|grants| grants.judge(action, name).is_allowed())
    }

    fn holds(&self, test: impl FnOnce(&Grants) -> bool) -> bool {
        self.grants.as_ref().filter(|_| self.is_enforced()).is_none_or(test)
    }

    /// Whether all these topics are known and the action is allowed on them.
    fn allow_topics(&self, action: Action, mut ids: impl Iterator<Item = TopicId>) -> bool {
        let mut last = None;
        let allow = |id| self.name_of(id).is_some_and(|name| self.allow(action, name));
        !self.is_enforced() || ids.all(|id| last.replace(id) == Some(id) || allow(id))
    }

    fn name_of(&self, id: TopicId) -> Option<&str> {
        self.known.image.topic_by_id(&id).map(|topic| topic.name.as_str())
    }

    fn check(&self, action: Action, name: &str) -> Result<(), AccessError> {
        self.check_with(action, name, |grants| grants.judge(action, name))
    }

    /// Like [`Self::check`], for a topic that the caller has reached by its id or through an alias.
    /// Without `describe`, the error has neither the name nor the deciding rule, which would show it.
    fn check_unnamed(&self, action: Action, name: &str) -> Result<(), AccessError> {
        self.check(action, name).map_err(|error| {
            if self.allow(Action::Describe, name) {
                return error;
            }
            let principal = self.caller.principal().clone();
            let permission = Box::new(Permission { action, name: "(a hidden topic)".to_owned() });
            let reason = format!(
                "{principal} lacks {permission}; `quipu access denied` shows an administrator its \
                 name"
            );
            AccessError::Denied { principal, permission, reason }
        })
    }

    /// An unknown id fails here, because the operation could find the topic in a later image.
    fn check_topic(&self, action: Action, id: TopicId) -> Result<(), RouteError> {
        match self.name_of(id) {
            Some(name) => Ok(self.check_unnamed(action, name)?),
            None if self.is_enforced() => Err(self.known.missing(id)),
            None => Ok(()),
        }
    }

    /// Records a verdict that denies a permission, and returns it as an error if it is enforced.
    fn check_with(
        &self,
        action: Action,
        name: &str,
        judge: impl FnOnce(&Grants) -> Verdict<'_>,
    ) -> Result<(), AccessError> {
        let Some(grants) = &self.grants else { return Ok(()) };
        let verdict = judge(grants);
        if verdict.is_allowed() {
            return Ok(());
        }

        // The name may be as long as the request, and one error is built per partition.
        let permission = Permission { action, name: format!("{name:.300}") };
        if !self.enforces(action) {
            self.caller.list_denial(&permission);
            return Ok(());
        }

        self.caller.record_denial(&permission, verdict, &grants.explain(verdict, &permission));
        Err(grants.denial(verdict, permission))
    }

    /// Checks that the action is allowed on at least one name.
    fn check_any(&self, action: Action) -> Result<(), AccessError> {
        if self.grants.as_ref().is_none_or(|grants| grants.has_any(action)) {
            return Ok(());
        }
        self.check_with(action, "(any topic)", |_| Verdict::NoRule)
    }
}

/// The items whose check passed.
fn passed<T, E>(items: impl IntoIterator<Item = T>, checks: &[Result<(), E>]) -> Vec<T> {
    items.into_iter().zip(checks).filter(|(_, check)| check.is_ok()).map(|(item, _)| item).collect()
}

/// One result per check: the next of `results` if the check passed, or else `refused` of the
/// check's index and error.
fn merged<T, E>(
    checks: Vec<Result<(), E>>,
    results: Vec<T>,
    refused: impl Fn(usize, E) -> T,
) -> Vec<T> {
    let mut results = results.into_iter();
    let merge = |(at, check): (usize, Result<(), E>)| match check {
        Ok(()) => results.next().expect("there is one result for each item that passed"),
        Err(error) => refused(at, error),
    };
    checks.into_iter().enumerate().map(merge).collect()
}
