//! Logins with a JWT.

use std::net::IpAddr;
use std::sync::Arc;

use quipu_access::{AccessError, Issuer, KeySet};
use quipu_runtime::Deadline;
use quipu_security::issuer_keys::FetchFailure;
use quipu_security::jwts::{Accepted, JwtFailure};
use quipu_types::health::WarningKind;

use super::{CONFIRM_WAIT, Failure, Gate, Login, NodeWarning, invalid};

fn reserved(issuer: &str) -> String {
    format!(
        "the JWTs of issuer {issuer} are rejected, because auth.certificate-names or auth.admins \
         has the prefix {issuer}/"
    )
}

impl Gate {
    /// Fetches the keys of the cluster's issuers whenever that is due. It never returns, and a node
    /// runs it once. `fetch` returns the keys, or the reason for the operator.
    pub async fn keep_issuer_keys<F: Future<Output = Result<KeySet, String>>>(
        &self,
        fetch: impl Fn(Arc<Issuer>) -> F,
    ) {
        if self.0.config.enforcement == quipu_types::Enforcement::Off {
            return std::future::pending().await;
        }
        let broker = self.broker();
        self.0.jwts.keys.keep_up_to_date(broker.node.metadata.watch(), broker.clock(), fetch).await;
    }

    /// A warning for each issuer whose keys this node cannot fetch, or whose name is reserved.
    pub(crate) fn issuer_warnings(&self) -> Vec<NodeWarning> {
        let warning = |FetchFailure { issuer: name, error, has_keys }| {
            let effect = if has_keys {
                "the previous keys stay in use until 24 hours after they were fetched"
            } else {
                "its JWTs are not accepted"
            };
            NodeWarning {
                kind: WarningKind::Security,
                problem: format!("cannot fetch the keys of issuer {name}, so {effect}: {error}"),
                advice: "check the issuer's server and `quipu issuer list -o json`: \
                         docs/runbooks/IssuerUnreachable.md"
                    .to_owned(),
                is_accepted: false,
            }
        };

        let image = self.broker().image();
        let clashes = image.access.issuers.keys().filter(|name| self.0.config.reserves(name));
        let clashes = clashes.map(|name| NodeWarning {
            kind: WarningKind::Security,
            problem: reserved(name),
            advice: "use another prefix in the settings of every node, or delete the issuer and \
                     set it under another name"
                .to_owned(),
            is_accepted: false,
        });

        let failures = self.0.jwts.keys.failures(self.broker().clock());
        failures.into_iter().map(warning).chain(clashes).collect()
    }

    /// Rejects a JWT, and a browser token that a JWT created, if the node's settings use its prefix.
    /// The settings may have been changed after the issuer was set.
    pub(super) fn if_not_reserved(&self, login: Login) -> Result<Login, Failure> {
        let prefix = login.principal.as_str().split('/').next().unwrap_or_default();
        if login.claims.is_some() && self.0.config.reserves(prefix) {
            return Err(invalid("invalid", reserved(prefix)));
        }
        Ok(login)
    }

    pub(super) async fn jwt_login(
        &self,
        text: &str,
        address: Option<IpAddr>,
    ) -> Result<Login, Failure> {
        let accepted = self.verify_jwt(text, address).await?;
        if accepted.jwt.is_early(self.broker().node.cluster_time().get()) {
            let why = format!("the JWT of {} is not valid yet (nbf)", accepted.jwt.principal);
            return Err(invalid("invalid", why));
        }
        Ok(Login::of_jwt(accepted))
    }

    async fn verify_jwt(
        &self,
        text: &str,
        address: Option<IpAddr>,
    ) -> Result<Arc<Accepted>, Failure> {
        let broker = self.broker();
        let jwts = &self.0.jwts;
        let known = Arc::clone(&broker.image().access);
        let mut verified = jwts.verify(text, address, &known, broker.clock()).await;

        // The issuer may have been added or changed a moment ago through another node.
        if let Err(JwtFailure::UnknownIssuer(why) | JwtFailure::Invalid(why)) = &verified {
            let deadline = Deadline::after(broker.clock(), CONFIRM_WAIT);
            let is_confirmed = broker.node.confirm_image(deadline).await;
            let current = Arc::clone(&broker.image().access);
            if current.issuers != known.issuers {
                verified = jwts.verify(text, address, &current, broker.clock()).await;
            } else if !is_confirmed && matches!(verified, Err(JwtFailure::UnknownIssuer(_))) {
                return Err(Failure("unconfirmed", why.clone(), AccessError::Unconfirmed));
            }
        }

        verified.map_err(|failure| match failure {
            JwtFailure::Malformed(why) => invalid("malformed", why),
            JwtFailure::UnknownIssuer(why) => invalid("unknown", why),
            JwtFailure::Invalid(why) => invalid("invalid", why),
            JwtFailure::NoKeys(why) => Failure("no-keys", why, AccessError::IssuerUnavailable),
        })
    }
}
