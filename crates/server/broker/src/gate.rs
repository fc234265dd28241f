//! Authentication: turns the credentials of a request into a [`Caller`].

mod jwt;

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

use crate::caller::{Caller, Credential, Login};
use crate::denials::Denials;
use crate::{Broker, metrics};

/// The default of `cluster.name`.
pub const CLUSTER_NAME_DEFAULT: &str = "quipu";
/// The principal of the token in the node's settings.
const ADMIN: &str = "admin";
/// How long a request waits for current metadata before it is rejected.
pub(crate) const CONFIRM_WAIT: Duration = Duration::from_secs(1);

/// The `auth.*` settings of a node. The default admits every client with all rights.
#[derive(Clone, Debug)]
pub struct AuthConfig {
    /// With `Accept`, wrong credentials are rejected, but only `govern` and `backup` are denied.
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
    /// Whether these settings give rights or certificates to names with this prefix. No issuer may
    /// have such a name, because its provider could then choose to be any of those users.
    pub(crate) fn reserves(&self, prefix: &str) -> bool {
        let has_prefix =
            |it: &Principal| it.as_str().split_once('/').is_some_and(|it| it.0 == prefix);
        self.user_names.has_prefix(prefix) || self.admins.iter().any(has_prefix)
    }
}

/// What a client presented with a request. It has no `Debug`, because it may contain a token.
#[derive(Clone, Copy, Default)]
pub struct Presented<'a> {
    /// The token, or the reason why the protocol could not extract one from what the client sent.
    pub token: Option<Result<&'a str, &'static str>>,
    /// The user whose token it must be, if the protocol names one.
    pub user: Option<&'a str>,
    /// The client certificate, which the handshake has verified.
    pub certificate: Option<&'a Certificate>,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// The address for which the client claims to act. It is only recorded.
    pub claimed_address: Option<IpAddr>,
    /// Whether the request only creates a browser token, so that an ID token is enough.
    pub is_login_call: bool,
}

/// Authenticates requests. Front ends can reach the broker's operations only through the
/// [`Caller`] that it returns. Cheap to clone.
#[derive(Clone)]
pub struct Gate(pub(crate) Arc<GateState>);

pub(crate) struct GateState {
    pub(crate) broker: Broker,
    pub(crate) config: AuthConfig,
    pub(crate) denials: Denials,
    pub(crate) findings: Box<dyn Fn() -> Vec<NodeWarning> + Send + Sync>,
    jwts: Jwts,
    failure_log: LogLimiter,
}

/// A failed login: the label `reason` of its metric, the text for the log, and the client's error.
struct Failure(&'static str, String, AccessError);

fn invalid(reason: &'static str, text: impl Into<String>) -> Failure {
    Failure(reason, text.into(), AccessError::Unauthenticated)
}

/// The name is not logged, because a client may have put its token into that field.
fn if_of_user(login: Login, user: Option<&str>) -> Result<Login, Failure> {
    let Login { principal, credential, .. } = &login;
    if user.is_some_and(|user| user != principal.as_str()) {
        let why = format!("the user name must be {principal}, the owner of {credential}");
        return Err(invalid("unknown", why));
    }
    Ok(login)
}

impl Gate {
    /// Creates the gate of a node. `findings` is called for each description of the cluster.
    pub fn new(
        broker: Broker,
        config: AuthConfig,
        findings: impl Fn() -> Vec<NodeWarning> + Send + Sync + 'static,
    ) -> Self {
        let denials = Denials::default();
        let failure_log = LogLimiter::default();
        Self(Arc::new(GateState {
            broker,
            config,
            denials,
            findings: Box::new(findings),
            jwts: Jwts::default(),
            failure_log,
        }))
    }

    /// The broker, for its clock and its health.
    #[must_use]
    pub fn broker(&self) -> &Broker {
        &self.0.broker
    }

    /// Whether a request without credentials is rejected.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        self.0.config.enforcement == Enforcement::Require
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
        let Presented { token, user, certificate, address, claimed_address, .. } = presented;
        let (mechanism, login) = match (self.0.config.enforcement, token, certificate) {
            (Enforcement::Off, ..) | (Enforcement::Accept, None, None) => {
                return self.anonymous(address).record_login(claimed_address);
            }
            (_, Some(token), _) => {
                let mechanism = if token.is_ok_and(Jwt::has_form) { "jwt" } else { "token" };
                let login = self.token_login(token, presented).await;
                (mechanism, login.and_then(|login| self.if_not_reserved(login)))
            }
            (_, None, Some(certificate)) => ("certificate", self.certificate_login(certificate)),
            (_, None, None) => {
                ("none", Err(invalid("missing", "no token and no client certificate")))
            }
        };

        let login = login.and_then(|login| if_of_user(login, user));
        let principal = login.as_ref().ok().map(|login| login.principal.clone());
        let caller = login.and_then(|login| self.if_current(login, address));
        let caller = caller.map_err(|Failure(reason, why, error)| {
            metrics::auth_failed(mechanism, reason);
            if let Some(recorder) = self.broker().audit().recorder() {
                let why = format!("{reason}: {why:.500}");
                recorder.add_failed_login(principal, mechanism, address, claimed_address, why);
            }
            if let Some(suppressed) = self.0.failure_log.admit(self.broker().clock()) {
                let address = address.map(tracing::field::display);
                tracing::warn!(address, mechanism, why, suppressed, "a client failed to log in");
            }
            error
        })?;

        caller.record_login(claimed_address)
    }

    /// Whether a login with this certificate alone would succeed now. Nothing is counted or logged.
    #[must_use]
    pub fn accepts(&self, certificate: &Certificate) -> bool {
        self.certificate_login(certificate).and_then(|login| self.if_current(login, None)).is_ok()
    }

    async fn token_login(
        &self,
        text: Result<&str, &'static str>,
        Presented { is_encrypted, address, is_login_call, .. }: Presented<'_>,
    ) -> Result<Login, Failure> {
        let GateState { broker, config, .. } = &*self.0;
        let text = text.map_err(|why| invalid("malformed", why))?;
        if !(is_encrypted || config.is_insecure || address.is_some_and(|it| it.is_loopback())) {
            return Err(invalid("plain-text", "a token was sent without TLS: revoke it"));
        }

        if config.admin_token.as_ref().is_some_and(|digest| *digest == Digest::of(text)) {
            let principal = Principal::user(ADMIN).expect("the name is valid");
            return Ok(Login::new(principal, Credential::AdminToken, None));
        }

        if Jwt::has_form(text) {
            let login = Box::pin(self.jwt_login(text, address)).await?;
            if login.is_for_console() && !is_login_call {
                let why = "only Access.Login accepts the console's ID token: send an access token";
                return Err(invalid("invalid", why));
            }
            return Ok(login);
        }

        let malformed = || invalid("malformed", "the token is incomplete or mistyped");
        let Token { id, digest } = Token::parse(text).ok_or_else(malformed)?;
        // The token may have been created a moment ago through another node.
        if !broker.image().access.tokens.contains_key(&id)
            && !broker.node.confirm_image(Deadline::after(broker.clock(), CONFIRM_WAIT)).await
        {
            return Err(Failure(
                "unconfirmed",
                format!("token {id} is not known here"),
                AccessError::Unconfirmed,
            ));
        }

        let image = broker.image();
        let record = image.access.tokens.get(&id).filter(|record| record.digest == digest);
        let record = record.ok_or_else(|| {
            invalid("unknown", format!("this cluster has no token {id} with this secret"))
        })?;
        if let Some(Parent::AdminToken(salted)) = &record.parent
            && config.admin_token.as_ref().is_none_or(|own| own.salted(text) != *salted)
        {
            let why = format!("token {id} was created with another auth.admin-token");
            return Err(Failure("revoked", why, AccessError::Revoked));
        }

        let login = Login::new(record.user.clone(), Credential::Token(id), record.expires_ms);
        Ok(Login { claims: record.claims().cloned(), ..login })
    }

    fn certificate_login(&self, certificate: &Certificate) -> Result<Login, Failure> {
        let AuthConfig { user_names, node_names, .. } = &self.0.config;
        let Certificate { common_name, uris, dns_names, subject, not_after, .. } = certificate;
        let names = Names { common_name: common_name.as_deref(), uris, dns_names };

        // A mapping of users may also match the certificates of nodes.
        let node = node_names.node(certificate).ok().map(Principal::node);
        let principal = node.or_else(|| user_names.user(names));
        let principal = principal.ok_or_else(|| {
            let why = format!(
                "the certificate {subject:?} with URIs {uris:?} names no user: check cluster.name \
                 and auth.certificate-names"
            );
            invalid("unknown", why)
        })?;

        let login =
            Login::new(principal, Credential::Certificate, Some(not_after.as_millisecond()));
        Ok(Login {
            identity: Some(certificate.identity().into()),
            serial: Some(certificate.serial_text().into()),
            ..login
        })
    }

    fn if_current(&self, login: Login, address: Option<IpAddr>) -> Result<Caller, Failure> {
        let identity = login.identity.clone();
        let caller = Caller::new(self.clone(), login, address);
        let Some(reason) = caller.why_ended(&self.broker().image()) else { return Ok(caller) };

        let principal = caller.principal();
        let credential = caller.credential();
        // A certificate is presented once per connection, so the client may already have a newer one.
        let error = match reason {
            "expired" if credential == Credential::Certificate => AccessError::Ended,
            "expired" => AccessError::Expired,
            // Its issuer was changed during the check, so the next check may pass.
            "revoked" if credential == Credential::Jwt => AccessError::Ended,
            _ => AccessError::Revoked,
        };
        let identity = identity.map(|it| format!("; {it}")).unwrap_or_default();
        Err(Failure(reason, format!("{credential} of {principal}: {reason}{identity}"), error))
    }
}

impl std::fmt::Debug for Gate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gate").field("config", &self.0.config).finish_non_exhaustive()
    }
}
