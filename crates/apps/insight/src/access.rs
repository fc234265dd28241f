//! The state and the origin of tokens, and the limits of quotas.

use std::collections::BTreeMap;

use quipu_access::Limit;
use quipu_client::{Quota, Token};

use crate::doctor::views::wall_ms;

/// Whether a token is neither revoked nor expired.
pub fn is_valid(token: &Token) -> bool {
    !token.is_revoked && token.expires_ms.is_none_or(|end| end > wall_ms())
}

pub fn token_state(token: &Token) -> &'static str {
    if token.is_revoked {
        "revoked"
    } else if is_valid(token) {
        "valid"
    } else {
        "expired"
    }
}

pub fn created_by(token: &Token) -> String {
    let creator = token.creator.as_ref().or(token.parent.as_ref()).cloned().unwrap_or_default();
    match &token.creator_token {
        Some(id) => format!("{creator} with token {id}"),
        None => creator,
    }
}

/// The tokens of other users that were created through a user, and stay valid if it is locked out.
pub fn outlasting_user(tokens: Vec<Token>, user: &str) -> Vec<Token> {
    let mut found = valid_descendants(tokens, |it| it.creator.as_deref() == Some(user));
    found.retain(|token| token.user != user);
    found
}

/// The tokens that were created through a token, and stay valid if it is revoked.
pub fn outlasting_token(tokens: Vec<Token>, id: &str) -> Vec<Token> {
    valid_descendants(tokens, |it| it.creator_token.as_deref() == Some(id))
}

/// The selected tokens, and all that were created through them, as far as they are valid.
fn valid_descendants(tokens: Vec<Token>, is_selected: impl Fn(&Token) -> bool) -> Vec<Token> {
    let (mut found, mut rest): (Vec<_>, Vec<_>) = tokens.into_iter().partition(is_selected);
    let mut next = 0;
    while let Some(id) = found.get(next).map(|it| it.id.clone()) {
        found.extend(rest.extract_if(.., |it| it.creator_token.as_ref() == Some(&id)));
        next += 1;
    }
    found.retain(is_valid);
    found
}

/// The limits that a quota sets, by name, as users write them.
pub fn limits_of(quota: &Quota) -> BTreeMap<String, String> {
    let limits = [
        (Limit::Publish, quota.publish_bytes_per_second),
        (Limit::Fetch, quota.fetch_bytes_per_second),
        (Limit::Requests, quota.requests_per_second),
        (Limit::Connections, quota.connections),
    ];
    limits
        .into_iter()
        .filter_map(|(limit, value)| Some((limit.name().to_owned(), limit.format(value?))))
        .collect()
}
