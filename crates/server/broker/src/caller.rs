//! Authorization. The operations of [`Broker`] are private to this crate. Front ends call them
//! through a [`Caller`], whose methods check a permission first, so no front end can omit the check.
//!
//! The permissions are listed in `docs/reference/access.md`. They are checked against the current
//! metadata for every request, so a change of a role or a token needs no invalidation.

#![expect(clippy::result_large_err, reason = "only administrative calls have large errors")]

mod access;
mod announcements;
mod approval;
mod archive;
mod audit;
mod backup;
mod browser;
mod cancel;
mod cluster;
mod commit_audit;
mod dead_letters;
mod erasure;
mod group_views;
mod groups;
mod names;
mod queues;
mod quotas;
mod records;
mod requests;
mod restore;
mod schema_users;
mod schemas;
mod stream_lists;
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
use crate::gate::{CONFIRM_TIMEOUT, Gate};

pub use access::{AccessChangeError, Identity, IssuedToken, NewToken, TestedAccess};
pub use announcements::AnnounceError;
pub use archive::ArchiveCallError;
pub use groups::Member;
pub use quotas::Usage;
pub use records::Admitted;

/// The resource name of a permission on the whole cluster. Other permissions have the name of a
/// topic or a group in its place.
const CLUSTER: &str = "";

/// How a caller was authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    /// The caller is anonymous.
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

/// Why a credential is no longer valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndReason {
    Expired,
    Revoked,
    Disabled,
}

/// The result of checking a credential.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) principal: Principal,
    pub(crate) credential: Credential,
    /// When the credential expires, in milliseconds since 1970. `None` if it never does.
    pub(crate) expires_ms: Option<i64>,
    /// The claims of a JWT, or of the JWT that created a browser token.
    pub(crate) claims: Option<Arc<Claims>>,
    pub(crate) jwt: Option<Arc<Accepted>>,
    /// A text that identifies the certificate or the JWT in the audit log.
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
        self.jwt.as_ref().is_some_and(|accepted| accepted.jwt.is_for_console)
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
    expires_at: Option<Deadline>,
    /// The caller's name in the audit log, if the node has one.
    actor: Option<Arc<Actor>>,
    /// The trace id of the request.
    trace: Option<[u8; 16]>,
    /// The address on whose behalf the caller, for example a proxy, claims to act. It is
    /// unverified, and used only for the audit log. `actor` has a copy, unless the caller has
    /// claimed more addresses than the audit log tracks for one login.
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

/// A caller's permissions according to one version of the metadata.
struct Rights<'a> {
    caller: &'a Caller,
    known: Known,
    /// Whether newer rules may be about to arrive, so that a denial would be premature.
    is_behind: bool,
    /// The rules that apply to the caller, or `None` if access control is off.
    grants: Option<Grants>,
}

impl Caller {
    pub(crate) fn new(gate: Gate, login: Login, address: Option<IpAddr>) -> Self {
        let node = &gate.broker().node;
        let ends_ms =
            login.jwt.as_ref().map(|accepted| accepted.jwt.ends_ms()).or(login.expires_ms);
        let expires_at = ends_ms.map(|ends_ms| {
            let remaining_ms = ends_ms.saturating_sub(node.cluster_time().get());
            let remaining = Duration::from_millis(remaining_ms.try_into().unwrap_or(0));
            Deadline::after(&node.clock, remaining)
        });

        let mut actor = None;
        if gate.broker().audit().recorder().is_some() {
            let principal = login.principal.clone();
            let credential = match &login.serial {
                Some(serial) => format!("{} {serial}", login.credential),
                None => login.credential.to_string(),
            };
            actor = Some(Arc::new(Actor { principal, credential, address, claimed_address: None }));
        }

        Self { gate, login, address, expires_at, actor, trace: None, claimed_address: None }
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

    /// The broker. Its public methods are those that need no permission.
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
            return memory.anonymous_quota(client);
        }
        memory.principal_quota(self.principal().clone(), client)
    }

    /// For how long the credential is still accepted, if it expires.
    #[must_use]
    pub fn expires_in(&self) -> Option<Duration> {
        self.expires_at.map(|expires_at| expires_at.remaining(self.clock()))
    }

    /// Waits until the credential expires or is revoked, or its user is disabled. Cancel-safe.
    pub async fn ended(&self) -> AccessError {
        self.wait_until_denied(|_| Ok(())).await
    }

    /// Why the credential is no longer valid, or `None` if it still is.
    pub(crate) fn end_reason(&self, image: &Image) -> Option<EndReason> {
        if self.expires_at.is_some_and(|expires_at| expires_at.is_past(self.clock())) {
            return Some(EndReason::Expired);
        }

        let access = &image.access;
        if let Credential::Token(id) = self.credential()
            && access.tokens.get(&id).is_none_or(|token| token.is_revoked)
        {
            return Some(EndReason::Revoked);
        }
        if self.login.jwt.as_ref().is_some_and(|jwt| !jwt.has_issuer(access)) {
            return Some(EndReason::Revoked);
        }

        let principal = self.principal();
        if !self.is_admin() && access.users.get(principal).is_some_and(|user| user.is_disabled) {
            return Some(EndReason::Disabled);
        }
        if principal.is_node()
            && image.expelled.iter().any(|node| *principal == Principal::node(Some(*node)))
        {
            return Some(EndReason::Revoked);
        }
        None
    }

    fn enforcement(&self) -> Enforcement {
        self.gate.state.config.enforcement
    }

    fn is_admin(&self) -> bool {
        self.credential() == Credential::AdminToken
            || self.gate.state.config.admins.contains(self.principal())
    }

    /// The caller's rights according to this node's image.
    fn rights(&self) -> Result<Rights<'_>, AccessError> {
        let known = Known { image: self.broker().image(), is_confirmed: false };
        if self.enforcement() == Enforcement::Off {
            return Ok(Rights { caller: self, known, is_behind: false, grants: None });
        }
        if self.end_reason(&known.image).is_some() {
            return Err(AccessError::Ended);
        }

        let access = &known.image.access;
        let Login { principal, claims, jwt, .. } = &self.login;
        let scopes = if let Credential::Token(id) = self.credential()
            && let Some(token) = access.tokens.get(&id)
        {
            Arc::clone(&token.scopes)
        } else if let Some(accepted) = jwt {
            Arc::clone(&accepted.jwt.scopes)
        } else {
            Arc::default()
        };

        let grants = access.grants_with(principal, self.is_admin(), scopes, claims.as_deref());
        Ok(Rights { caller: self, known, is_behind: false, grants: Some(grants) })
    }

    /// The caller's rights. If they do not suffice, the image is first brought up to date, because
    /// a rule may have been added a moment ago through another node.
    async fn rights_for(
        &self,
        are_sufficient: impl Fn(&Rights<'_>) -> bool,
    ) -> Result<Rights<'_>, AccessError> {
        let rights = self.rights()?;
        if !rights.is_enforced() || are_sufficient(&rights) {
            return Ok(rights);
        }

        let deadline = Deadline::after(self.clock(), CONFIRM_TIMEOUT);
        let is_confirmed = self.broker().node.confirm_image(deadline).await;
        let mut rights = self.rights()?;
        rights.known.is_confirmed = is_confirmed;
        rights.is_behind = !is_confirmed && self.broker().node.can_retry_confirm();
        Ok(rights)
    }

    /// Checks one permission. The name is [`CLUSTER`] for an action on the cluster.
    async fn require(&self, action: Action, name: &str) -> Result<(), AccessError> {
        self.rights_for(|rights| rights.allows(action, name)).await?.check(action, name)
    }

    /// Checks a permission on every name that starts with `prefix`.
    async fn require_prefix(&self, action: Action, prefix: &str) -> Result<(), AccessError> {
        let rights = self.rights_for(|rights| rights.allows_prefix(action, prefix)).await?;
        rights
            .check_with(action, &format!("{prefix}*"), |grants| grants.judge_prefix(action, prefix))
    }

    /// Checks a permission on the topic with this id.
    async fn require_topic(&self, action: Action, id: TopicId) -> Result<(), RouteError> {
        self.rights_for(|rights| rights.allows_topic(action, id)).await?.check_topic(action, id)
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
        let rights = self.rights_for(|rights| rights.allows_topics(action, ids.clone())).await;
        match rights {
            Ok(rights) => rights.check_topics(action, ids),
            Err(error) => vec![Err(error.into()); ids.count()],
        }
    }

    /// Waits until the credential ends, or `check` fails after a change of the rules. Cancel-safe.
    async fn wait_until_denied(
        &self,
        check: impl Fn(&Rights<'_>) -> Result<(), AccessError>,
    ) -> AccessError {
        if self.credential() == Credential::None {
            return std::future::pending().await;
        }

        let mut images = self.broker().node.metadata.watch();
        let watching = async {
            loop {
                let (access, expelled_count) = {
                    let image = images.borrow_and_update();
                    (Arc::clone(&image.access), image.expelled.len())
                };
                if let Err(error) = self.rights().and_then(|rights| check(&rights)) {
                    return error;
                }

                let has_changed = |image: &Arc<Image>| {
                    !Arc::ptr_eq(&image.access, &access) || image.expelled.len() != expelled_count
                };
                if images.wait_for(has_changed).await.is_err() {
                    // The node is stopping, so the rules no longer change.
                    return std::future::pending().await;
                }
            }
        };

        match self.expires_at {
            Some(expires_at) => {
                expires_at.timeout(self.clock(), watching).await.unwrap_or(AccessError::Ended)
            }
            None => watching.await,
        }
    }
}

impl Rights<'_> {
    fn is_enforced(&self) -> bool {
        self.caller.enforcement() == Enforcement::Require
    }

    /// Whether a caller that lacks `action` is rejected. With `auth.client = accept`, most denials
    /// are only counted. `govern` is enforced nevertheless, or anyone could create a token that
    /// stays valid after the change to `require`. `backup` is enforced too, because a backup
    /// reveals users and the hashes of tokens.
    fn enforces(&self, action: Action) -> bool {
        self.is_enforced() || matches!(action, Action::Govern | Action::Backup)
    }

    /// Whether a check would pass. Use it to filter lists; it records nothing.
    fn allows(&self, action: Action, name: &str) -> bool {
        match &self.grants {
            Some(grants) if self.enforces(action) => grants.judge(action, name).is_allowed(),
            _ => true,
        }
    }

    /// Whether the grants pass a test, or are not enforced.
    fn satisfies(&self, test: impl FnOnce(&Grants) -> bool) -> bool {
        !self.is_enforced() || self.grants.as_ref().is_none_or(test)
    }

    /// Whether the action is allowed on every name that starts with `prefix`.
    fn allows_prefix(&self, action: Action, prefix: &str) -> bool {
        self.satisfies(|grants| grants.judge_prefix(action, prefix).is_allowed())
    }

    /// Whether the topic is known and the action is allowed on it, or the rules are not enforced.
    fn allows_topic(&self, action: Action, id: TopicId) -> bool {
        !self.is_enforced() || self.name_of(id).is_some_and(|name| self.allows(action, name))
    }

    /// Whether [`Self::allows_topic`] holds for all these topics.
    fn allows_topics(&self, action: Action, ids: impl Iterator<Item = TopicId>) -> bool {
        let mut previous_id = None;
        for id in ids {
            if previous_id != Some(id) && !self.allows_topic(action, id) {
                return false;
            }
            previous_id = Some(id);
        }
        true
    }

    fn name_of(&self, id: TopicId) -> Option<&str> {
        self.known.image.topic_by_id(&id).map(|topic| topic.name.as_str())
    }

    fn check(&self, action: Action, name: &str) -> Result<(), AccessError> {
        self.check_with(action, name, |grants| grants.judge(action, name))
    }

    /// Like [`Self::check`], for a topic whose name the caller may not know, because it used the
    /// topic's id or an alias. Unless the caller has `describe` on the topic, the error omits the
    /// name, and also the deciding rule, which would reveal the name.
    fn check_unnamed(&self, action: Action, name: &str) -> Result<(), AccessError> {
        let Err(error) = self.check(action, name) else { return Ok(()) };
        let topic = action.without_subject(name);
        if self.is_behind || self.allows(Action::Describe, topic) {
            return Err(error);
        }

        let principal = self.caller.principal().clone();
        let name = name.replacen(topic, "(a hidden topic)", 1);
        let permission = Box::new(Permission { action, name });
        let reason = format!(
            "{principal} lacks {permission}; `quipu access denied` shows an administrator its name"
        );
        Err(AccessError::Denied { principal, permission, reason })
    }

    /// Checks `action` on the topic with this id. While the rules are enforced, an id that this
    /// image lacks is an error. The operation could otherwise find the topic in a newer image, and
    /// access it unchecked.
    fn check_topic(&self, action: Action, id: TopicId) -> Result<(), RouteError> {
        match self.name_of(id) {
            Some(name) => Ok(self.check_unnamed(action, name)?),
            None if self.is_enforced() => Err(self.known.missing_topic_error(id)),
            None => Ok(()),
        }
    }

    /// Checks `action` on each topic. Returns one result per id. A request lists the partitions of
    /// a topic together, so the result for the previous id is reused, and each topic is judged
    /// once.
    fn check_topics(
        &self,
        action: Action,
        ids: impl Iterator<Item = TopicId>,
    ) -> Vec<Result<(), RouteError>> {
        let (count, _) = ids.size_hint();
        let mut results: Vec<Result<(), RouteError>> = Vec::with_capacity(count);
        let mut previous_id = None;
        for id in ids {
            let result = match results.last() {
                Some(previous) if previous_id == Some(id) => previous.clone(),
                _ => self.check_topic(action, id),
            };
            results.push(result);
            previous_id = Some(id);
        }
        results
    }

    /// Checks a permission with the verdict that `judge` returns. A denial is always added to the
    /// node's list of denials. It is audited and returned as an error only if `action` is enforced.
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

        // Truncate the name to bound the memory of the errors: a client can send a name that is as
        // long as its request, and one error is built per partition.
        let permission = Permission { action, name: format!("{name:.300}") };
        if !self.enforces(action) {
            self.caller.add_to_denials(&permission);
            return Ok(());
        }

        self.caller.record_denial(&permission, verdict, &grants.explain(verdict, &permission));
        if self.is_behind {
            return Err(AccessError::Unconfirmed);
        }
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
fn allowed_items<T, E>(items: impl IntoIterator<Item = T>, checks: &[Result<(), E>]) -> Vec<T> {
    items.into_iter().zip(checks).filter(|(_, check)| check.is_ok()).map(|(item, _)| item).collect()
}

/// Restores the order of a request after its [`allowed_items`] were processed. `results` has one
/// entry for each check that passed. For each check that failed, `refused` builds the entry from
/// the check's index and error.
fn merge_results<T, E>(
    checks: Vec<Result<(), E>>,
    results: Vec<T>,
    refused: impl Fn(usize, E) -> T,
) -> Vec<T> {
    let mut results = results.into_iter();
    let mut all_results = Vec::with_capacity(checks.len());
    for (index, check) in checks.into_iter().enumerate() {
        all_results.push(match check {
            Ok(()) => results.next().expect("there is one result for each item that passed"),
            Err(error) => refused(index, error),
        });
    }
    all_results
}

#[cfg(test)]
mod tests {
    use quipu_groups::transactions::IdFilter;

    use super::*;
    use crate::cluster::TopicFilter;
    use crate::gate::AuthConfig;
    use crate::produce::tests::broker;

    #[tokio::test]
    async fn lists_fail_once_the_credential_has_ended() {
        let config = AuthConfig { enforcement: Enforcement::Require, ..AuthConfig::default() };
        let gate = Gate::new(broker(), config, Vec::new);
        let expired = Login::new(Principal::node(None), Credential::Certificate, Some(0));
        let caller = Caller::new(gate, expired, None);
        let deadline = Deadline::after(caller.clock(), Duration::ZERO);

        let ended = Some(AccessError::Ended);
        assert_eq!(caller.list_groups().err(), ended);
        assert_eq!(caller.list_transactions(IdFilter::All).err(), ended);
        assert_eq!(caller.describe_all_topics(deadline).await.err(), ended);

        let all = TopicFilter { is_all: true, ..TopicFilter::default() };
        let named = TopicFilter { names: vec!["fees".to_owned()], ..TopicFilter::default() };
        for filter in [all, named] {
            assert_eq!(caller.cluster_metadata(&filter, deadline).await.err(), ended);
        }
    }
}
