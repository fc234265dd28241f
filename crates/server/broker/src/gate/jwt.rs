//! Logins with a JWT.

use std::net::IpAddr;
use std::sync::Arc;

use quipu_access::{AccessError, Issuer, KeySet};
use quipu_runtime::Deadline;
use quipu_security::issuer_keys::FetchFailure;
use quipu_security::jwts::{Accepted, JwtFailure};
use quipu_types::health::WarningKind;

use super::{CONFIRM_TIMEOUT, Failure, Gate, Login, NodeWarning, Reason};

fn reserved_prefix_message(issuer: &str) -> String {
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
        if self.state.config.enforcement == quipu_types::Enforcement::Off {
            return std::future::pending().await;
        }
        let broker = self.broker();
        self.state
            .jwts
            .keys
            .keep_up_to_date(broker.node.metadata.watch(), broker.clock(), fetch)
            .await;
    }

    /// A warning for each issuer whose keys this node cannot fetch, or whose name is reserved.
    pub(crate) fn issuer_warnings(&self) -> Vec<NodeWarning> {
        let mut warnings = Vec::new();
        let failures = self.state.jwts.keys.failures(self.broker().clock());
        for FetchFailure { issuer: name, error, has_keys } in failures {
            let effect = if has_keys {
                "the previous keys stay in use until 24 hours after they were fetched"
            } else {
                "its JWTs are not accepted"
            };
            warnings.push(NodeWarning {
                kind: WarningKind::Security,
                problem: format!("cannot fetch the keys of issuer {name}, so {effect}: {error}"),
                advice: "check the issuer's server and `quipu issuer list -o json`: \
                         docs/runbooks/IssuerUnreachable.md"
                    .to_owned(),
                is_accepted: false,
            });
        }

        let image = self.broker().image();
        for name in image.access.issuers.keys().filter(|name| self.state.config.reserves(name)) {
            warnings.push(NodeWarning {
                kind: WarningKind::Security,
                problem: reserved_prefix_message(name),
                advice: "use another prefix in the settings of every node, or delete the issuer \
                         and set it under another name"
                    .to_owned(),
                is_accepted: false,
            });
        }
        warnings
    }

    /// Rejects a JWT, or a browser token that a JWT created, if the node's settings reserve the
    /// issuer's name for other users. That is also checked when an issuer is set, but the settings
    /// may have changed since.
    pub(super) fn check_not_reserved(&self, login: Login) -> Result<Login, Failure> {
        let prefix = login.principal.as_str().split('/').next().unwrap_or_default();
        if login.claims.is_some() && self.state.config.reserves(prefix) {
            return Err(Failure::unauthenticated(Reason::Invalid, reserved_prefix_message(prefix)));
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
            return Err(Failure::unauthenticated(Reason::Invalid, why));
        }
        Ok(Login::of_jwt(accepted))
    }

    async fn verify_jwt(
        &self,
        text: &str,
        address: Option<IpAddr>,
    ) -> Result<Arc<Accepted>, Failure> {
        let broker = self.broker();
        let jwts = &self.state.jwts;
        let directory = Arc::clone(&broker.image().access);
        let mut result = jwts.verify(text, address, &directory, broker.clock()).await;

        // The issuer may have been added or changed a moment ago through another node.
        if let Err(JwtFailure::UnknownIssuer(why) | JwtFailure::Invalid(why)) = &result {
            let deadline = Deadline::after(broker.clock(), CONFIRM_TIMEOUT);
            let is_confirmed = broker.node.confirm_image(deadline).await;
            let newer_directory = Arc::clone(&broker.image().access);
            if newer_directory.issuers != directory.issuers {
                result = jwts.verify(text, address, &newer_directory, broker.clock()).await;
            } else if !is_confirmed
                && (matches!(result, Err(JwtFailure::UnknownIssuer(_)))
                    || broker.node.can_retry_confirm())
            {
                return Err(Failure::unconfirmed(why.clone()));
            }
        }

        result.map_err(|failure| match failure {
            JwtFailure::Malformed(why) => Failure::unauthenticated(Reason::Malformed, why),
            JwtFailure::UnknownIssuer(why) => Failure::unauthenticated(Reason::Unknown, why),
            JwtFailure::Invalid(why) => Failure::unauthenticated(Reason::Invalid, why),
            JwtFailure::NoKeys(why) => Failure {
                reason: Reason::NoKeys,
                why,
                client_error: AccessError::IssuerUnavailable,
            },
        })
    }
}
