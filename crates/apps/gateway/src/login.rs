//! Finds the API token or the JWT in a request. The node decides whether it is valid.

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderValue};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quipu_client::ErrorCode;

use crate::limits::TOKEN_BYTES_MAX;
use crate::problem::Problem;

/// Whether callers must present a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Logins {
    /// The cluster has no logins, so credentials are not read.
    Ignored,
    /// A request without a token is anonymous.
    Optional,
    /// A request without a token is rejected.
    Required,
}

/// The accepted schemes of the header `Authorization`. Basic is a risk where browsers are served:
/// they resend its credentials automatically, even with a request from another site's page.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Schemes {
    Bearer,
    BearerOrBasic,
}

impl Logins {
    /// The `authorization` header for the node. `is_private` is whether the connection may carry a
    /// token: the node cannot check that, because it sees only the gateway's connection.
    pub(crate) fn token(
        self,
        headers: &HeaderMap,
        is_private: bool,
        schemes: Schemes,
    ) -> Result<Option<HeaderValue>, Problem> {
        let values: Vec<&HeaderValue> = headers.get_all(AUTHORIZATION).iter().collect();
        let problem = match (self, values.as_slice()) {
            (Self::Ignored, _) | (Self::Optional, []) => return Ok(None),
            (_, []) => "the request has no login",
            _ if !is_private => {
                let message = "a token was sent without TLS: revoke it, and use https://";
                return Err(Problem::new(ErrorCode::Unauthenticated, message));
            }
            (_, [value]) => match bearer(value, schemes) {
                Some(bearer) => return Ok(Some(bearer)),
                None => "the Authorization header has no token",
            },
            _ => "the request has several Authorization headers",
        };

        let or_basic = if schemes == Schemes::Bearer {
            ""
        } else {
            ", or as the password of Basic authentication"
        };
        let message = format!(
            "{problem}: send a JWT or the output of `quipu token create` as a Bearer token{or_basic}"
        );
        Err(Problem::new(ErrorCode::Unauthenticated, message))
    }
}

/// Converts `Bearer TOKEN` (RFC 6750) or `Basic` (RFC 7617), whose user name is ignored.
fn bearer(value: &HeaderValue, schemes: Schemes) -> Option<HeaderValue> {
    let (scheme, rest) = value.to_str().ok()?.split_once(' ')?;
    let credentials;
    let token = if scheme.eq_ignore_ascii_case("bearer") {
        rest.trim()
    } else if scheme.eq_ignore_ascii_case("basic") && schemes == Schemes::BearerOrBasic {
        credentials = String::from_utf8(STANDARD.decode(rest.trim()).ok()?).ok()?;
        let (_user, password) = credentials.split_once(':')?;
        password.trim()
    } else {
        return None;
    };

    if !(1..=TOKEN_BYTES_MAX).contains(&token.len()) {
        return None;
    }
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(logins: Logins, values: &[&str], is_private: bool) -> Result<Option<String>, u32> {
        let header = |value: &&str| (AUTHORIZATION, HeaderValue::from_str(value).unwrap());
        let found = logins
            .token(&values.iter().map(header).collect(), is_private, Schemes::BearerOrBasic)
            .map_err(crate::error_map::ApiError::from);
        found.map(|it| it.map(|it| it.to_str().unwrap().to_owned())).map_err(|error| error.code)
    }

    #[test]
    fn a_token_is_read_from_bearer_and_from_the_password_of_basic() {
        let basic = format!("basic {}", STANDARD.encode("ana:qt_1"));
        for value in ["Bearer qt_1", basic.as_str()] {
            assert_eq!(token(Logins::Required, &[value], true), Ok(Some("Bearer qt_1".into())));
        }
    }

    #[test]
    fn a_malformed_login_is_rejected_and_never_treated_as_anonymous() {
        let long = format!("Bearer {}", "x".repeat(TOKEN_BYTES_MAX + 1));
        let two_lines = format!("Basic {}", STANDARD.encode("ana:a\nb"));
        for value in ["", "Bearer ", "Basic !", "Basic YW5h", "Digest a", &long, &two_lines] {
            assert_eq!(token(Logins::Optional, &[value], true), Err(40_101), "{value}");
        }
        assert_eq!(token(Logins::Optional, &["Bearer a", "Bearer b"], true), Err(40_101));
        assert_eq!(token(Logins::Required, &[], true), Err(40_101));
        assert_eq!(token(Logins::Optional, &[], true), Ok(None));
    }

    #[test]
    fn a_token_in_plain_text_from_another_machine_is_rejected_unless_logins_are_off() {
        assert_eq!(token(Logins::Optional, &["Bearer qt_1"], false), Err(40_101));
        assert_eq!(token(Logins::Ignored, &["Bearer qt_1"], false), Ok(None));
    }
}
