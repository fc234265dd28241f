//! Browser tokens: short-lived tokens that stand for the credential that created them.

use std::sync::Arc;

use quipu_access::{
    AccessError, Action, Change, InvalidAccess, Parent, Permission, Token, TokenId, TokenRecord,
    Verdict,
};
use quipu_runtime::Deadline;
use quipu_types::Secret;

use super::{AccessChangeError, Caller, Credential};

const LASTS_MS: i64 = 12 * 60 * 60 * 1_000;
/// An ID token expires within minutes, so its browser token lasts a working day instead.
const CONSOLE_LASTS_MS: i64 = 8 * 60 * 60 * 1_000;

impl Caller {
    /// Creates a token with the caller's scopes, user groups and tenant, and returns its text. It
    /// expires after 12 hours or with the caller's credential, or 8 hours after a login with an ID
    /// token. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// If the caller is anonymous or a node, or already uses a browser token.
    pub async fn create_browser_token(
        &self,
        deadline: Deadline,
    ) -> Result<(TokenId, Arc<TokenRecord>, Secret), AccessChangeError> {
        let directory = self.current_directory(deadline).await;
        let scopes = self.rights()?.grants.map(|it| it.scopes().into()).unwrap_or_default();

        let mut random = [0; Token::RANDOM_BYTES];
        getrandom::fill(&mut random).expect("the operating system provides random bytes");
        let (Token { id, digest }, text) = Token::generate(&random);

        let is_api_token = |id| directory.tokens.get(&id).is_some_and(|it| it.parent.is_none());
        let parent = match self.credential() {
            Credential::None => None,
            Credential::Certificate => (!self.principal().is_node()).then_some(Parent::Certificate),
            Credential::AdminToken => {
                let own = self.gate.0.config.admin_token.as_ref();
                own.map(|digest| Parent::AdminToken(digest.salted(text.expose())))
            }
            Credential::Token(id) => is_api_token(id).then_some(Parent::Token(id)),
            Credential::Jwt => self.login.jwt.as_ref().map(|accepted| Parent::Jwt {
                issuer: accepted.issuer.digest(),
                claims: Arc::new(directory.relevant(self.principal(), &accepted.jwt.claims)),
            }),
        };
        if parent.is_none() {
            let why = "only a user with a certificate, an API token or a JWT can create a browser \
                       token, and only if auth.client is not off";
            return Err(InvalidAccess::Invalid(why.to_owned()).into());
        }

        let created_ms = self.broker().node.cluster_time().get();
        let end = if self.login.is_for_console() {
            created_ms.saturating_add(CONSOLE_LASTS_MS)
        } else {
            created_ms.saturating_add(LASTS_MS).min(self.login.expires_ms.unwrap_or(i64::MAX))
        };
        let record = TokenRecord {
            user: self.principal().clone(),
            digest,
            scopes,
            created_ms,
            expires_ms: Some(end),
            is_revoked: false,
            parent,
            creator: None,
        };

        self.change_tokens("Login", vec![Change::AddToken(id, record.clone())], deadline).await?;
        Ok((id, Arc::new(record), text))
    }

    /// Denies a browser token what would let its thief keep access after the token has ended.
    pub(super) fn deny_browser_token(&self) -> Result<(), AccessError> {
        let Credential::Token(id) = self.credential() else { return Ok(()) };
        if self.broker().image().access.tokens.get(&id).is_some_and(|it| it.parent.is_none()) {
            return Ok(());
        }

        let permission = Permission { action: Action::Govern, name: String::new() };
        let reason = "a browser token cannot create tokens or change access, even with govern: use \
                      a certificate, an API token or a JWT";
        self.record_denial(&permission, Verdict::NoRule, reason);
        Err(AccessError::Denied {
            principal: self.principal().clone(),
            permission: permission.into(),
            reason: reason.to_owned(),
        })
    }
}
