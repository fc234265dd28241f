//! Logins with SCRAM, by which a client proves that it knows an API token without sending it.

use quipu_access::{AccessError, ScramProof};
use quipu_runtime::Deadline;
use quipu_types::{Enforcement, hex};

use super::{CONFIRM_TIMEOUT, Caller, Credential, Failure, Gate, Login, Presented, Reason};

/// The name in the metric and in the audit log, which tell credentials apart, and not protocols.
const MECHANISM: &str = "token";
const NONCE_BYTES: usize = 16;

impl Gate {
    /// A new nonce for a challenge.
    #[must_use]
    pub fn scram_nonce() -> String {
        let mut random = [0; NONCE_BYTES];
        getrandom::fill(&mut random).expect("the operating system provides random bytes");
        hex(&random)
    }

    /// Like [`Self::authenticate`], with a proof in place of the token, or the reason why the
    /// exchange gave none. Also returns the server's final message.
    ///
    /// That message is signed with a key of the token, so the token must exist even if `auth.client`
    /// is `off`.
    ///
    /// # Errors
    /// As for [`Self::authenticate`].
    pub async fn authenticate_scram(
        &self,
        proof: Result<ScramProof, &'static str>,
        presented: Presented<'_>,
    ) -> Result<(Caller, String), AccessError> {
        let proven = self.scram_login(proof, presented).await;
        let (login, response) =
            proven.map_err(|failure| self.record_failure(failure, MECHANISM, None, presented))?;

        if self.state.config.enforcement == Enforcement::Off {
            return Ok((self.anonymous(presented.address), response));
        }
        Ok((self.finish_login(Ok(login), MECHANISM, presented)?, response))
    }

    async fn scram_login(
        &self,
        proof: Result<ScramProof, &'static str>,
        presented: Presented<'_>,
    ) -> Result<(Login, String), Failure> {
        let proof = proof.map_err(|why| Failure::unauthenticated(Reason::Malformed, why))?;
        if self.state.config.enforcement != Enforcement::Off && self.lacks_tls(presented) {
            let why = "SCRAM was used without TLS: set security.protocol=SASL_SSL in the client";
            return Err(Failure::unauthenticated(Reason::PlainText, why));
        }
        if let Some(proven) = self.find_proven_token(&proof) {
            return Ok(proven);
        }

        // The token may have been created a moment ago through another node.
        let broker = self.broker();
        if !broker.node.confirm_image(Deadline::after(broker.clock(), CONFIRM_TIMEOUT)).await {
            return Err(Failure::unconfirmed(self.why_unproven(&proof)));
        }
        self.find_proven_token(&proof)
            .ok_or_else(|| Failure::unauthenticated(Reason::Unknown, self.why_unproven(&proof)))
    }

    /// Also finds a token that has expired or was revoked, so that its holder learns the reason.
    fn find_proven_token(&self, proof: &ScramProof) -> Option<(Login, String)> {
        let image = self.broker().image();
        let mut tokens =
            image.access.tokens.iter().filter(|(_, token)| token.user.as_str() == proof.user());
        tokens.find_map(|(id, token)| {
            let response = proof.verify(token.scram.as_deref()?)?;
            let login = Login::new(token.user.clone(), Credential::Token(*id), token.expires_ms);
            Some((login, response))
        })
    }

    /// Names the user only if it exists, because a client may have sent its token as the name.
    fn why_unproven(&self, proof: &ScramProof) -> String {
        let image = self.broker().image();
        match image.access.users.keys().find(|user| user.as_str() == proof.user()) {
            Some(user) => format!("the SCRAM password is not an API token of {user}"),
            None => "the SCRAM user name is not that of a user with API tokens".to_owned(),
        }
    }
}
