//! Authentication: turns the credentials of a request into a [`Caller`].

mod jwt;
mod scram;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quipu_access::{AccessError, CertificateNames, Digest, Jwt, Names, Parent, Principal, Token};
use quipu_runtime::{Deadline, LogLimiter};
use quipu_security::jwts::Jwts;
use quipu_tls::{Certificate, PeerNames};
use quipu_types::Enforcement;
use quipu_types::health::NodeWarning;

use crate::caller::{Caller, Credential, EndReason, Login};
use crate::denials::Denials;
use crate::{Broker, metrics};

/// The default of `cluster.name`.
pub const CLUSTER_NAME_DEFAULT: &str = "quipu";
/// The principal that `auth.admin-token` authenticates.
const ADMIN: &str = "admin";
/// How long a request with an unknown credential or a missing permission waits for current metadata
/// before it is rejected. Either may just have been added through another node.
pub(crate) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// The `auth.*` settings of a node. The default admits every client with all rights.
#[derive(Clone, Debug)]
pub struct AuthConfig {
    /// The setting `auth.client`. With `Accept`, wrong credentials are rejected, but only `govern`
    /// and `backup` are denied.
    pub enforcement: Enforcement,
    /// The principals that may do everything, whatever the rules say.
    pub admins: BTreeSet<Principal>,
    /// The hash of a token that authenticates `admin` without the metadata group.
    pub admin_token: Option<Digest>,
    /// Maps client certificates to users.
    pub user_names: CertificateNames,
    /// Recognizes the certificates of nodes.
    pub node_names: PeerNames,
    /// Whether tokens are accepted without TLS from other machines.
    pub is_insecure: bool,
}

impl Default for AuthConfig {
    fn default() -> Self {
        Self {
            enforcement: Enforcement::Off,
            admins: BTreeSet::new(),
            admin_token: None,
            user_names: CertificateNames::new(CLUSTER_NAME_DEFAULT, "").expect("the list is empty"),
            node_names: PeerNames::of_cluster(CLUSTER_NAME_DEFAULT),
            is_insecure: false,
        }
    }
}

impl AuthConfig {
    /// Whether `auth.admins` or `auth.certificate-names` uses names of the form `prefix/…`. The
    /// users of a JWT issuer are named `issuer/…`, so no issuer may be named `prefix`: its provider
    /// could then impersonate those users.
    pub(crate) fn reserves(&self, prefix: &str) -> bool {
        let has_prefix = |admin: &Principal| {
            admin.as_str().split_once('/').is_some_and(|(start, _)| start == prefix)
        };
        self.user_names.has_prefix(prefix) || self.admins.iter().any(has_prefix)
    }
}

/// What a client presented with a request. It has no `Debug`, because it may contain a token.
#[derive(Clone, Copy, Default)]
pub struct Presented<'a> {
    /// The token, or the reason why the protocol could not extract one from what the client sent.
    pub token: Option<Result<&'a str, &'static str>>,
    /// The user name that the client sent with its token, as SASL allows. The token must belong to
    /// that user.
    pub user: Option<&'a str>,
    /// The client certificate, which the handshake has verified.
    pub certificate: Option<&'a Certificate>,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// The address on whose behalf the client, for example a proxy, claims to act. It is written to
    /// the audit log, and affects no decision.
    pub claimed_address: Option<IpAddr>,
    /// Whether the request only creates a browser token, so that an ID token is enough.
    pub is_login_call: bool,
}

/// Authenticates requests. Front ends can reach the broker's operations only through the
/// [`Caller`] that it returns. Cheap to clone.
#[derive(Clone)]
pub struct Gate {
    pub(crate) state: Arc<GateState>,
}

pub(crate) struct GateState {
    pub(crate) broker: Broker,
    pub(crate) config: AuthConfig,
    pub(crate) denials: Denials,
    pub(crate) findings: Box<dyn Fn() -> Vec<NodeWarning> + Send + Sync>,
    jwts: Jwts,
    failure_log: LogLimiter,
}

/// A failed login.
struct Failure {
    reason: Reason,
    /// The detailed reason, for the node's log and the audit log. The client does not get it.
    why: String,
    client_error: AccessError,
}

impl Failure {
    fn unauthenticated(reason: Reason, why: impl Into<String>) -> Self {
        Self { reason, why: why.into(), client_error: AccessError::Unauthenticated }
    }

    /// The credential is unknown here, and this node's metadata may be out of date.
    fn unconfirmed(why: String) -> Self {
        Self { reason: Reason::Unconfirmed, why, client_error: AccessError::Unconfirmed }
    }
}

/// The kind of a failed login.
#[derive(Clone, Copy)]
enum Reason {
    Missing,
    Malformed,
    PlainText,
    Unknown,
    Unconfirmed,
    Invalid,
    NoKeys,
    Ended(EndReason),
}

impl Reason {
    /// The name in the metric and in the audit log.
    const fn label(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Malformed => "malformed",
            Self::PlainText => "plain-text",
            Self::Unknown => "unknown",
            Self::Unconfirmed => "unconfirmed",
            Self::Invalid => "invalid",
            Self::NoKeys => "no-keys",
            Self::Ended(EndReason::Expired) => "expired",
            Self::Ended(EndReason::Revoked) => "revoked",
            Self::Ended(EndReason::Disabled) => "disabled",
        }
    }
}

/// Rejects a login if the client has named a `user` that does not own the credential. That name is
/// not logged, because a client may have put its token into the field by mistake.
fn check_user(login: Login, user: Option<&str>) -> Result<Login, Failure> {
    let Login { principal, credential, .. } = &login;
    if user.is_some_and(|user| user != principal.as_str()) {
        let why = format!("the user name must be {principal}, the owner of {credential}");
        return Err(Failure::unauthenticated(Reason::Unknown, why));
    }
    Ok(login)
}

impl Gate {
    /// Creates the gate of a node. `findings` returns the node's warnings for `quipu doctor`, and
    /// is called for each description of the cluster.
    pub fn new(
        broker: Broker,
        config: AuthConfig,
        findings: impl Fn() -> Vec<NodeWarning> + Send + Sync + 'static,
    ) -> Self {
        let state = GateState {
            broker,
            config,
            denials: Denials::default(),
            findings: Box::new(findings),
            jwts: Jwts::default(),
            failure_log: LogLimiter::default(),
        };
        Self { state: Arc::new(state) }
    }

    /// The broker, for its clock and its health.
    #[must_use]
    pub fn broker(&self) -> &Broker {
        &self.state.broker
    }

    /// Whether a request without credentials is rejected.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        self.state.config.enforcement == Enforcement::Require
    }

    /// The caller of a connection that has not logged in. It has no rights if logins are required.
    #[must_use]
    pub fn anonymous(&self, address: Option<IpAddr>) -> Caller {
        let login = Login::new(Principal::anonymous(), Credential::None, None);
        Caller::new(self.clone(), login, address)
    }

    /// Identifies the sender of a request. If it presents a token, the token alone decides: a wrong
    /// token is never replaced by a valid certificate.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` or `CREDENTIAL_EXPIRED`. The reason is counted and logged, but not returned.
    /// `AUDIT_FULL` if the login cannot be recorded and `audit.when-full` is `refuse`.
    pub async fn authenticate(&self, presented: Presented<'_>) -> Result<Caller, AccessError> {
        let Presented { token, certificate, address, claimed_address, .. } = presented;
        let (mechanism, login) = match (self.state.config.enforcement, token, certificate) {
            (Enforcement::Off, ..) | (Enforcement::Accept, None, None) => {
                return self.anonymous(address).record_login(claimed_address);
            }
            (_, Some(token), _) => {
                let mechanism = if token.is_ok_and(Jwt::has_form) { "jwt" } else { "token" };
                let login = self.token_login(token, presented).await;
                (mechanism, login.and_then(|login| self.check_not_reserved(login)))
            }
            (_, None, Some(certificate)) => ("certificate", self.certificate_login(certificate)),
            (_, None, None) => {
                let why = "no token and no client certificate";
                ("none", Err(Failure::unauthenticated(Reason::Missing, why)))
            }
        };
        self.finish_login(login, mechanism, presented)
    }

    /// Makes the checks that all credentials share, and records the outcome.
    fn finish_login(
        &self,
        login: Result<Login, Failure>,
        mechanism: &'static str,
        presented: Presented<'_>,
    ) -> Result<Caller, AccessError> {
        let Presented { user, address, claimed_address, .. } = presented;
        let login = match login.and_then(|login| check_user(login, user)) {
            Ok(login) => login,
            Err(failure) => return Err(self.record_failure(failure, mechanism, None, presented)),
        };

        let principal = login.principal.clone();
        match self.caller_unless_ended(login, address) {
            Ok(caller) => caller.record_login(claimed_address),
            Err(failure) => {
                Err(self.record_failure(failure, mechanism, Some(principal), presented))
            }
        }
    }

    /// Counts, audits and logs a failed login, and returns the error for the client. `principal` is
    /// known if the credential is genuine but no longer valid.
    fn record_failure(
        &self,
        Failure { reason, why, client_error }: Failure,
        mechanism: &'static str,
        principal: Option<Principal>,
        Presented { address, claimed_address, .. }: Presented<'_>,
    ) -> AccessError {
        metrics::auth_failed(mechanism, reason.label());
        if let Some(recorder) = self.broker().audit().recorder() {
            let detail = format!("{}: {why:.500}", reason.label());
            recorder.add_failed_login(principal, mechanism, address, claimed_address, detail);
        }
        if let Some(suppressed) = self.state.failure_log.admit(self.broker().clock()) {
            let address = address.map(tracing::field::display);
            tracing::warn!(address, mechanism, why, suppressed, "a client failed to log in");
        }
        client_error
    }

    /// Whether a login with this certificate alone would succeed now. Nothing is counted or logged.
    #[must_use]
    pub fn accepts(&self, certificate: &Certificate) -> bool {
        self.certificate_login(certificate)
            .and_then(|login| self.caller_unless_ended(login, None))
            .is_ok()
    }

    /// Whether a login with a token must be rejected, because others could read the connection.
    fn lacks_tls(&self, presented: Presented<'_>) -> bool {
        let is_local = presented.address.is_some_and(|address| address.is_loopback());
        !presented.is_encrypted && !is_local && !self.state.config.is_insecure
    }

    async fn token_login(
        &self,
        text: Result<&str, &'static str>,
        presented: Presented<'_>,
    ) -> Result<Login, Failure> {
        let Presented { address, is_login_call, .. } = presented;
        let config = &self.state.config;
        let text = text.map_err(|why| Failure::unauthenticated(Reason::Malformed, why))?;
        if self.lacks_tls(presented) {
            let why = "a token was sent without TLS: revoke it";
            return Err(Failure::unauthenticated(Reason::PlainText, why));
        }

        if config.admin_token.as_ref().is_some_and(|digest| *digest == Digest::of(text)) {
            let principal = Principal::user(ADMIN).expect("the name is valid");
            return Ok(Login::new(principal, Credential::AdminToken, None));
        }

        if Jwt::has_form(text) {
            let login = Box::pin(self.jwt_login(text, address)).await?;
            if login.is_for_console() && !is_login_call {
                let why = "only Access.Login accepts the console's ID token: send an access token";
                return Err(Failure::unauthenticated(Reason::Invalid, why));
            }
            return Ok(login);
        }

        self.stored_token_login(text).await
    }

    /// Checks an API token or a browser token against the metadata.
    async fn stored_token_login(&self, text: &str) -> Result<Login, Failure> {
        let GateState { broker, config, .. } = &*self.state;
        let Some(Token { id, digest }) = Token::parse(text) else {
            let why = "the token is incomplete or mistyped";
            return Err(Failure::unauthenticated(Reason::Malformed, why));
        };

        // The token may have been created a moment ago through another node.
        if !broker.image().access.tokens.contains_key(&id)
            && !broker.node.confirm_image(Deadline::after(broker.clock(), CONFIRM_TIMEOUT)).await
        {
            return Err(Failure::unconfirmed(format!("token {id} is not known here")));
        }

        let image = broker.image();
        let Some(record) = image.access.tokens.get(&id).filter(|record| record.digest == digest)
        else {
            let why = format!("this cluster has no token {id} with this secret");
            return Err(Failure::unauthenticated(Reason::Unknown, why));
        };
        if let Some(Parent::AdminToken(salted)) = &record.parent
            && config.admin_token.as_ref().is_none_or(|current| current.salted(text) != *salted)
        {
            let why = format!("token {id} was created with another auth.admin-token");
            let reason = Reason::Ended(EndReason::Revoked);
            return Err(Failure { reason, why, client_error: AccessError::Revoked });
        }

        let login = Login::new(record.user.clone(), Credential::Token(id), record.expires_ms);
        Ok(Login { claims: record.claims().cloned(), ..login })
    }

    fn certificate_login(&self, certificate: &Certificate) -> Result<Login, Failure> {
        let AuthConfig { user_names, node_names, .. } = &self.state.config;
        let Certificate { common_name, uris, dns_names, subject, not_after, .. } = certificate;
        let names = Names { common_name: common_name.as_deref(), uris, dns_names };

        // Nodes come first, because a mapping of users may also match their certificates.
        let node = node_names.node(certificate).ok().map(Principal::node);
        let Some(principal) = node.or_else(|| user_names.user(names)) else {
            let why = format!(
                "the certificate {subject:?} with URIs {uris:?} names no user: check cluster.name \
                 and auth.certificate-names"
            );
            return Err(Failure::unauthenticated(Reason::Unknown, why));
        };

        let login =
            Login::new(principal, Credential::Certificate, Some(not_after.as_millisecond()));
        Ok(Login {
            identity: Some(certificate.identity().into()),
            serial: Some(certificate.serial_text().into()),
            ..login
        })
    }

    fn caller_unless_ended(
        &self,
        login: Login,
        address: Option<IpAddr>,
    ) -> Result<Caller, Failure> {
        let identity = login.identity.clone();
        let caller = Caller::new(self.clone(), login, address);
        let Some(end_reason) = caller.end_reason(&self.broker().image()) else { return Ok(caller) };

        let principal = caller.principal();
        let credential = caller.credential();
        let client_error = match end_reason {
            // A certificate is presented once per connection. The client may have a newer one by
            // now, so it gets `Ended`, after which it can reconnect.
            EndReason::Expired if credential == Credential::Certificate => AccessError::Ended,
            EndReason::Expired => AccessError::Expired,
            // The JWT's issuer was changed during the check, so the next check may pass.
            EndReason::Revoked if credential == Credential::Jwt => AccessError::Ended,
            EndReason::Revoked | EndReason::Disabled => AccessError::Revoked,
        };

        let reason = Reason::Ended(end_reason);
        let suffix = identity.map(|identity| format!("; {identity}")).unwrap_or_default();
        let why = format!("{credential} of {principal}: {}{suffix}", reason.label());
        Err(Failure { reason, why, client_error })
    }
}

impl std::fmt::Debug for Gate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gate").field("config", &self.state.config).finish_non_exhaustive()
    }
}
