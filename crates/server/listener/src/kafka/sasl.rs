//! The SASL mechanisms of the Kafka port. With PLAIN and OAUTHBEARER, the client sends one message,
//! with an API token or a JWT. `quipu-access` reads the two messages of SCRAM.

use quipu_access::ScramHash;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mechanism {
    /// RFC 4616, with a token as the password.
    Plain,
    /// RFC 7628 and KIP-255.
    OAuthBearer,
    /// RFC 5802 and KIP-84, with an API token as the password.
    Scram(ScramHash),
}

/// The client's message. It has no `Debug`, because it contains a token. A token that was read from
/// a file may end with a newline.
pub(super) struct Message<'a> {
    /// The user name in the message, if any. The token must belong to that user.
    pub(super) user: Option<String>,
    pub(super) token: &'a str,
}

impl Mechanism {
    pub(super) const ALL: [Self; 4] = [
        Self::Plain,
        Self::OAuthBearer,
        Self::Scram(ScramHash::Sha256),
        Self::Scram(ScramHash::Sha512),
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::OAuthBearer => "OAUTHBEARER",
            Self::Scram(ScramHash::Sha256) => "SCRAM-SHA-256",
            Self::Scram(ScramHash::Sha512) => "SCRAM-SHA-512",
        }
    }

    /// What a client must send, for the message of a failed login.
    pub(super) const fn needs(self) -> &'static str {
        match self {
            Self::Plain => "the name of a user, and a valid API token of that user as the password",
            Self::OAuthBearer => "a valid JWT of an issuer that the cluster knows",
            Self::Scram(_) => {
                "the name of a user, and a token from `quipu token create` as the password, which \
                 SCRAM needs even if auth.client is off"
            }
        }
    }
}

impl<'a> Message<'a> {
    /// Parses a message of PLAIN. The error is for the node's log.
    pub(super) fn plain(message: &'a [u8]) -> Result<Self, &'static str> {
        parse_plain(text_of(message)?)
    }

    /// Parses a message of OAUTHBEARER. The error is for the node's log.
    pub(super) fn bearer(message: &'a [u8]) -> Result<Self, &'static str> {
        parse_bearer(text_of(message)?).ok_or("the SASL OAUTHBEARER message is malformed")
    }
}

fn text_of(message: &[u8]) -> Result<&str, &'static str> {
    str::from_utf8(message).map_err(|_| "the SASL message is not UTF-8")
}

/// Parses `[identity] NUL user NUL token`.
fn parse_plain(text: &str) -> Result<Message<'_>, &'static str> {
    match text.splitn(4, '\0').collect::<Vec<_>>()[..] {
        [identity, user, token] if identity.is_empty() || identity == user => {
            Ok(Message { user: Some(user.to_owned()), token: token.trim() })
        }
        [_, _, _] => Err("the SASL PLAIN message asks to act as another user"),
        _ => Err("the SASL PLAIN message is malformed"),
    }
}

/// Parses `n,[a=user],^Aauth=Bearer TOKEN^A^A`. Other pairs of key and value are extensions
/// (KIP-342), which are ignored.
fn parse_bearer(text: &str) -> Option<Message<'_>> {
    let (header, pairs) = text.strip_suffix("\x01\x01")?.split_once(",\x01")?;
    // `y` means that the client could bind the login to the TLS session, but does not.
    let user = match header.strip_prefix(['n', 'y'])?.strip_prefix(',')? {
        "" => None,
        identity => Some(identity.strip_prefix("a=")?.replace("=3D", "=")),
    };

    let mut values = pairs.split('\x01').filter_map(|pair| pair.strip_prefix("auth="));
    let (scheme, token) = values.next()?.split_once(' ')?;
    let has_second_value = values.next().is_some();
    if !scheme.eq_ignore_ascii_case("bearer") || has_second_value {
        return None;
    }
    Some(Message { user, token: token.trim() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_message_has_a_user_and_a_token_and_names_no_other_user() {
        for valid in ["\0fees\0secret", "fees\0fees\0secret", "\0fees\0secret\n"] {
            let Message { user, token } = parse_plain(valid).unwrap();
            assert_eq!((user.as_deref(), token), (Some("fees"), "secret"));
        }
        let invalid: [&[u8]; 5] =
            [b"", b"fees\0secret", b"admin\0fees\0secret", b"\0fees\0a\0b", b"\0fees\0\xFF"];
        for message in invalid {
            assert!(Message::plain(message).is_err(), "{message:?}");
        }
    }

    #[test]
    fn a_bearer_message_has_one_token_and_may_have_a_user_and_extensions() {
        for (valid, expected) in [
            ("n,,|auth=Bearer a.b.c||", None),
            ("y,,|host=n1|auth=bearer  a.b.c\n|traceId=7||", None),
            ("n,a=corp/a=3Db,|auth=Bearer a.b.c||", Some("corp/a=b")),
        ] {
            let valid = valid.replace('|', "\x01");
            let Message { user, token } = parse_bearer(&valid).unwrap();
            assert_eq!((user.as_deref(), token), (expected, "a.b.c"));
            assert!((0..valid.len()).all(|end| parse_bearer(&valid[..end]).is_none()), "{valid:?}");
        }
        for invalid in [
            "|",
            "n,,|||",
            "n,,|auth=Basic a||",
            "n,ana,|auth=Bearer a||",
            "p=tls-unique,,|auth=Bearer a||",
            "n,,|auth=Bearer a|auth=Bearer b||",
        ] {
            assert!(parse_bearer(&invalid.replace('|', "\x01")).is_none(), "{invalid}");
        }
    }
}
