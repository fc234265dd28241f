//! The login of a connection: by its client certificate, or by SASL with a token. A SASL client may
//! log in again with a newer token, before its session ends (KIP-368).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_access::{AccessError, ScramChallenge, ScramHash};
use quipu_broker::caller::Credential;
use quipu_broker::{Caller, Gate, Presented};
use quipu_kafka_wire::api::{SaslAuthenticateResponse, SaslHandshakeResponse};
use quipu_kafka_wire::{ApiKey, KafkaError};
use quipu_tls::Session;
use quipu_types::{OperationError, Retry};

use super::closed::Closed;
use super::sasl::{Mechanism, Message};

/// The longest session lifetime that a response reports, in milliseconds: about 24 days. Clients
/// set timers from it, so it must fit in 32 bits.
const SESSION_LIFETIME_MS_MAX: i32 = i32::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    New,
    /// The client has chosen the mechanism, and must send SaslAuthenticate.
    Chosen(Mechanism),
    /// The client has chosen the mechanism with version 0 of SaslHandshake. Its next frame is a
    /// raw SASL message, without a request header.
    ChosenWithoutHeader(Mechanism),
    /// The client has logged in with this SASL mechanism. `None` means that it used no SASL, but
    /// its certificate or no credential.
    LoggedIn(Option<Mechanism>),
}

/// A response, and the reason to close the connection after it.
pub(super) type Outcome<R> = (R, Option<Closed>);

pub(super) struct Login<'a> {
    gate: &'a Gate,
    address: IpAddr,
    tls: Option<Arc<Session>>,
    step: Step,
    /// The SCRAM challenge to which the client has yet to respond.
    challenge: Option<Box<ScramChallenge>>,
    /// Anonymous until the client has logged in.
    caller: Caller,
}

impl<'a> Login<'a> {
    pub(super) fn new(gate: &'a Gate, address: IpAddr, tls: Option<Arc<Session>>) -> Self {
        let address = address.to_canonical();
        let caller = gate.anonymous(Some(address));
        Self { gate, address, tls, step: Step::New, challenge: None, caller }
    }

    pub(super) const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Whether the limits of a new connection may be lifted. The certificate of a user suffices,
    /// because a client that has one may stay idle after ApiVersions.
    pub(super) fn is_trusted(&self) -> bool {
        let certificate = self.tls.as_ref().and_then(|tls| tls.certificate.as_ref());
        matches!(self.step, Step::LoggedIn(_))
            || !self.gate.requires_login()
            || certificate.is_some_and(|certificate| self.gate.accepts(certificate))
    }

    /// Whether the next frame must be passed to [`Self::exchange`].
    pub(super) const fn awaits_raw_message(&self) -> bool {
        matches!(self.step, Step::ChosenWithoutHeader(_))
    }

    /// Checks that a request may be sent now. Without SASL, the first request that needs a login
    /// logs in with the certificate, or anonymously.
    pub(super) async fn admit(&mut self, api: ApiKey) -> Result<(), Closed> {
        match self.step {
            _ if api.precedes_login() => Ok(()),
            Step::LoggedIn(_) => Ok(()),
            Step::New => self.log_in(None, None).await.map_err(|_| Closed::LoginFailed),
            Step::Chosen(_) | Step::ChosenWithoutHeader(_) => {
                Err(Closed::SaslViolation("sent a request before it finished its login"))
            }
        }
    }

    /// Handles SaslHandshake. A later login of a connection must use the same mechanism.
    pub(super) fn handshake(
        &mut self,
        version: i16,
        mechanism: &str,
    ) -> Outcome<SaslHandshakeResponse> {
        let response = |error_code| SaslHandshakeResponse {
            error_code,
            mechanisms: Mechanism::ALL.map(|known| known.name().to_owned()).into(),
        };

        let chosen = Mechanism::ALL.into_iter().find(|known| known.name() == mechanism);
        let is_renewal = version > 0 && chosen.is_some() && self.step == Step::LoggedIn(chosen);
        if self.step != Step::New && !is_renewal {
            let closing = Closed::SaslViolation("started a login that does not renew its first");
            return (response(KafkaError::IllegalSaslState), Some(closing));
        }
        let Some(chosen) = chosen else {
            let closing = Closed::SaslViolation("chose a SASL mechanism that is not supported");
            return (response(KafkaError::UnsupportedSaslMechanism), Some(closing));
        };

        self.step =
            if version == 0 { Step::ChosenWithoutHeader(chosen) } else { Step::Chosen(chosen) };
        (response(KafkaError::None), None)
    }

    /// Handles SaslAuthenticate.
    ///
    /// # Errors
    /// If the token cannot be checked now. Clients retry after a closed connection, but not after
    /// an error in the response.
    pub(super) async fn authenticate(
        &mut self,
        message: &[u8],
    ) -> Result<Outcome<SaslAuthenticateResponse>, Closed> {
        let error_response = |error_code, message: &str| SaslAuthenticateResponse {
            error_code,
            error_message: Some(message.to_owned()),
            ..Default::default()
        };
        let Step::Chosen(mechanism) = self.step else {
            let response = error_response(KafkaError::IllegalSaslState, "send SaslHandshake first");
            return Ok((response, Some(Closed::SaslViolation("did not choose a SASL mechanism"))));
        };

        // The text is the same for all invalid tokens, so that it does not help an attacker.
        let message = match self.exchange(message).await {
            Ok(auth_bytes) if self.challenge.is_some() => {
                return Ok((SaslAuthenticateResponse { auth_bytes, ..<_>::default() }, None));
            }
            Ok(auth_bytes) => {
                let session_lifetime_ms = session_lifetime_ms(self.caller.expires_in());
                let response =
                    SaslAuthenticateResponse { auth_bytes, session_lifetime_ms, ..<_>::default() };
                return Ok((response, None));
            }
            Err(error) if error.retry() != Retry::Never => return Err(Closed::LoginFailed),
            Err(error @ (AccessError::Expired | AccessError::Revoked)) => error.to_string(),
            Err(_) => format!(
                "the credentials are wrong or were sent without TLS: send {}; the node's log has \
                 the reason",
                mechanism.needs()
            ),
        };
        Ok((
            error_response(KafkaError::SaslAuthenticationFailed, &message),
            Some(Closed::LoginFailed),
        ))
    }

    /// Handles a message of the chosen mechanism, and returns the server's message.
    pub(super) async fn exchange(&mut self, message: &[u8]) -> Result<Bytes, AccessError> {
        let (Step::Chosen(mechanism) | Step::ChosenWithoutHeader(mechanism)) = self.step else {
            return Err(AccessError::Unauthenticated);
        };

        let message = match mechanism {
            Mechanism::Plain => Message::plain(message),
            Mechanism::OAuthBearer => Message::bearer(message),
            Mechanism::Scram(hash) => return Box::pin(self.exchange_scram(hash, message)).await,
        };
        let message = message.and_then(|message| self.bind_to_first_user(message));
        // A malformed message goes to the gate too, which logs why the login failed.
        self.log_in(Some(mechanism), Some(message.as_ref().map_err(|why| *why))).await?;
        Ok(Bytes::new())
    }

    /// Responds to the first message of SCRAM with a challenge, and logs in with the second.
    async fn exchange_scram(
        &mut self,
        hash: ScramHash,
        message: &[u8],
    ) -> Result<Bytes, AccessError> {
        let proof = match self.challenge.take() {
            Some(challenge) => challenge.finish(message),
            None => match ScramChallenge::new(hash, message, &Gate::scram_nonce()) {
                Ok(challenge) => {
                    let response = Bytes::copy_from_slice(challenge.message().as_bytes());
                    self.challenge = Some(Box::new(challenge));
                    return Ok(response);
                }
                Err(why) => Err(why),
            },
        };

        let presented = Presented { user: self.first_user(), ..self.presented() };
        let (caller, response) = self.gate.authenticate_scram(proof, presented).await?;
        self.caller = caller;
        self.step = Step::LoggedIn(Some(Mechanism::Scram(hash)));
        Ok(response.into())
    }

    /// The user of the connection's first login, if there was one.
    fn first_user(&self) -> Option<&str> {
        (self.caller.credential() != Credential::None).then(|| self.caller.principal().as_str())
    }

    /// Makes a later login of the connection valid only for the user of its first login.
    fn bind_to_first_user<'m>(&self, message: Message<'m>) -> Result<Message<'m>, &'static str> {
        let Some(first_user) = self.first_user() else { return Ok(message) };
        if message.user.as_deref().is_some_and(|user| user != first_user) {
            return Err("a later login of a connection names another user than the first");
        }
        Ok(Message { user: Some(first_user.to_owned()), token: message.token })
    }

    /// Authenticates the client at the gate. `sasl` is the client's message or why it is malformed,
    /// and `None` for a login without SASL.
    async fn log_in(
        &mut self,
        mechanism: Option<Mechanism>,
        sasl: Option<Result<&Message<'_>, &'static str>>,
    ) -> Result<(), AccessError> {
        let presented = Presented {
            token: sasl.map(|sasl| sasl.map(|message| message.token)),
            user: sasl.and_then(|sasl| sasl.ok()?.user.as_deref()),
            ..self.presented()
        };

        let caller = Box::pin(self.gate.authenticate(presented)).await?;
        self.caller = caller;
        self.step = Step::LoggedIn(mechanism);
        Ok(())
    }

    /// What the connection presents without SASL.
    fn presented(&self) -> Presented<'_> {
        Presented {
            certificate: self.tls.as_ref().and_then(|tls| tls.certificate.as_ref()),
            is_encrypted: self.tls.is_some(),
            address: Some(self.address),
            ..Presented::default()
        }
    }
}

/// The session lifetime to report, in milliseconds. On the wire, 0 means that the session never
/// ends, so a token that has just expired gets 1 (KAFKA-13848).
fn session_lifetime_ms(expires_in: Option<Duration>) -> i64 {
    let Some(expires_in) = expires_in else { return 0 };
    let lifetime_ms = i32::try_from(expires_in.as_millis()).unwrap_or(SESSION_LIFETIME_MS_MAX);
    lifetime_ms.max(1).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_token_that_never_expires_has_a_session_without_an_end() {
        let left = [None, Some(Duration::ZERO), Some(Duration::from_secs(60)), Some(Duration::MAX)];
        assert_eq!(left.map(session_lifetime_ms), [0, 1, 60_000, 2_147_483_647]);
    }
}
