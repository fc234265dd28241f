//! The login of a connection: by its client certificate, or by SASL PLAIN (RFC 4616) with a user's
//! name and one of its API tokens.

use std::net::IpAddr;
use std::sync::Arc;

use quipu_access::AccessError;
use quipu_broker::{Caller, Gate, Presented};
use quipu_kafka_wire::api::{SaslAuthenticateResponse, SaslHandshakeResponse};
use quipu_kafka_wire::{ApiKey, KafkaError};
use quipu_tls::Session;

use super::closed::Closed;

const MECHANISM: &str = "PLAIN";
/// The text is the same for all causes, so that it does not help an attacker.
const FAILED: &str = "the login failed: use TLS, the name of a user, and a valid API token of that \
                      user as the password; the node's log has the reason";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    New,
    /// The client has chosen the mechanism, and must send SaslAuthenticate.
    Chosen,
    /// The same after version 0 of SaslHandshake: the next frame has no header.
    ChosenWithoutHeader,
    LoggedIn,
}

/// A response, and the reason to close the connection after it.
pub(super) type Outcome<R> = (R, Option<Closed>);

pub(super) struct Login<'a> {
    gate: &'a Gate,
    address: IpAddr,
    tls: Option<Arc<Session>>,
    step: Step,
    /// Anonymous until the client has logged in.
    caller: Caller,
}

impl<'a> Login<'a> {
    pub(super) fn new(gate: &'a Gate, address: IpAddr, tls: Option<Arc<Session>>) -> Self {
        let address = address.to_canonical();
        Self { gate, address, tls, step: Step::New, caller: gate.anonymous(Some(address)) }
    }

    pub(super) const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Whether the limits of a new connection may be lifted. The certificate of a user suffices,
    /// because a client that has one may stay idle after ApiVersions.
    pub(super) fn is_trusted(&self) -> bool {
        let certificate = self.tls.as_ref().and_then(|tls| tls.certificate.as_ref());
        self.step == Step::LoggedIn
            || !self.gate.requires_login()
            || certificate.is_some_and(|certificate| self.gate.accepts(certificate))
    }

    /// Whether the next frame must be passed to [`Self::plain`].
    pub(super) fn awaits_raw_message(&self) -> bool {
        self.step == Step::ChosenWithoutHeader
    }

    /// Checks that a request may be sent now. Without SASL, the first request that needs a login
    /// logs in with the certificate, or anonymously.
    pub(super) async fn admit(&mut self, api: ApiKey) -> Result<(), Closed> {
        match self.step {
            _ if api.precedes_login() => Ok(()),
            Step::LoggedIn => Ok(()),
            Step::New => self.log_in(None).await.map_err(|_| Closed::LoginFailed),
            Step::Chosen | Step::ChosenWithoutHeader => {
                Err(Closed::SaslViolation("sent a request before it finished its login"))
            }
        }
    }

    /// Handles SaslHandshake. A connection logs in only once.
    pub(super) fn handshake(
        &mut self,
        version: i16,
        mechanism: &str,
    ) -> Outcome<SaslHandshakeResponse> {
        let (error_code, violation) = if self.step != Step::New {
            (KafkaError::IllegalSaslState, Some("started a second login"))
        } else if mechanism != MECHANISM {
            (KafkaError::UnsupportedSaslMechanism, Some("chose a SASL mechanism other than PLAIN"))
        } else {
            self.step = if version == 0 { Step::ChosenWithoutHeader } else { Step::Chosen };
            (KafkaError::None, None)
        };
        let mechanisms = vec![MECHANISM.to_owned()];
        (SaslHandshakeResponse { error_code, mechanisms }, violation.map(Closed::SaslViolation))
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
        let failed = |error_code, message: &str| SaslAuthenticateResponse {
            error_code,
            error_message: Some(message.to_owned()),
            ..Default::default()
        };
        if self.step != Step::Chosen {
            let response = failed(KafkaError::IllegalSaslState, "send SaslHandshake first");
            return Ok((response, Some(Closed::SaslViolation("did not choose a SASL mechanism"))));
        }
        let message = match self.plain(message).await {
            Ok(()) => return Ok((SaslAuthenticateResponse::default(), None)),
            Err(AccessError::Unconfirmed) => return Err(Closed::LoginFailed),
            Err(error @ AccessError::Expired) => error.to_string(),
            Err(_) => FAILED.to_owned(),
        };
        Ok((failed(KafkaError::SaslAuthenticationFailed, &message), Some(Closed::LoginFailed)))
    }

    /// Logs in with the message of the mechanism.
    pub(super) async fn plain(&mut self, message: &[u8]) -> Result<(), AccessError> {
        self.log_in(Some(user_and_token(message))).await
    }

    async fn log_in(
        &mut self,
        sasl: Option<Result<(&str, &str), &'static str>>,
    ) -> Result<(), AccessError> {
        let presented = Presented {
            token: sasl.map(|sasl| sasl.map(|(_, token)| token)),
            user: sasl.and_then(Result::ok).map(|(user, _)| user),
            certificate: self.tls.as_ref().and_then(|tls| tls.certificate.as_ref()),
            is_encrypted: self.tls.is_some(),
            address: Some(self.address),
        };
        self.caller = Box::pin(self.gate.authenticate(presented)).await?;
        self.step = Step::LoggedIn;
        Ok(())
    }
}

/// Parses `[identity] NUL user NUL token`. A token that was read from a file may end with a newline.
fn user_and_token(message: &[u8]) -> Result<(&str, &str), &'static str> {
    let malformed = "the SASL PLAIN message is malformed";
    let parts = str::from_utf8(message).map_err(|_| malformed)?.splitn(4, '\0');
    match parts.collect::<Vec<_>>()[..] {
        [identity, user, token] if identity.is_empty() || identity == user => {
            Ok((user, token.trim()))
        }
        [_, _, _] => Err("the SASL PLAIN message asks to act as another user"),
        _ => Err(malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_message_has_a_user_and_a_token_and_names_no_other_user() {
        for valid in ["\0fees\0secret", "fees\0fees\0secret", "\0fees\0secret\n"] {
            assert_eq!(user_and_token(valid.as_bytes()), Ok(("fees", "secret")));
        }
        let invalid: [&[u8]; 5] =
            [b"", b"fees\0secret", b"admin\0fees\0secret", b"\0fees\0a\0b", b"\0fees\0\xFF"];
        for message in invalid {
            assert!(user_and_token(message).is_err(), "{message:?}");
        }
    }
}
