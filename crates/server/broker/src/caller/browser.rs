//! Browser tokens: short-lived tokens that stand for the credential that created them.

use std::sync::Arc;

use quipu_access::{
    AccessError, Action, Change, Directory, InvalidAccess, Parent, Permission, Token, TokenId,
    TokenRecord, Verdict,
};
use quipu_runtime::Deadline;
use quipu_types::Secret;

use super::access::{IssuedToken, generate_token};
use super::{AccessChangeError, Caller, Credential};

const LIFETIME_MS: i64 = 12 * 60 * 60 * 1_000;
/// The lifetime in milliseconds of a browser token that is created with an OpenID ID token: a
/// working day. Other browser tokens expire with the credential that created them, but an ID token
/// lasts only minutes.
const CONSOLE_LIFETIME_MS: i64 = 8 * 60 * 60 * 1_000;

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
    ) -> Result<IssuedToken, AccessChangeError> {
        let directory = self.current_directory(deadline).await?;
        let scopes = self.rights()?.grants.map(|grants| grants.scopes().into()).unwrap_or_default();

        let (Token { id, digest }, secret) = generate_token();
        let parent = self.browser_token_parent(&directory, &secret);
        if parent.is_none() {
            let why = "only a user with a certificate, an API token or a JWT can create a browser \
                       token, and only if auth.client is not off";
            return Err(InvalidAccess::Invalid(why.to_owned()).into());
        }

        let created_ms = self.broker().node.cluster_time().get();
        let expires_ms = if self.login.is_for_console() {
            created_ms.saturating_add(CONSOLE_LIFETIME_MS)
        } else {
            created_ms.saturating_add(LIFETIME_MS).min(self.login.expires_ms.unwrap_or(i64::MAX))
        };
        let record = TokenRecord {
            user: self.principal().clone(),
            digest,
            scopes,
            created_ms,
            expires_ms: Some(expires_ms),
            is_revoked: false,
            parent,
            creator: None,
            scram: None,
        };

        self.change_tokens("Login", vec![Change::AddToken(id, record.clone())], deadline).await?;
        Ok(IssuedToken { id, record: Arc::new(record), secret })
    }

    /// The caller's credential as the parent of the browser token with this secret. `None` if the
    /// credential may not create a browser token.
    fn browser_token_parent(&self, directory: &Directory, secret: &Secret) -> Option<Parent> {
        match self.credential() {
            Credential::None => None,
            Credential::Certificate if self.principal().is_node() => None,
            Credential::Certificate => Some(Parent::Certificate),
            Credential::AdminToken => {
                let digest = self.gate.state.config.admin_token.as_ref()?;
                Some(Parent::AdminToken(digest.salted(secret.expose())))
            }
            Credential::Token(id) if is_api_token(directory, id) => Some(Parent::Token(id)),
            Credential::Token(_) => None,
            Credential::Jwt => {
                let accepted = self.login.jwt.as_ref()?;
                Some(Parent::Jwt {
                    issuer: accepted.issuer.digest(),
                    claims: Arc::new(directory.relevant(self.principal(), &accepted.jwt.claims)),
                })
            }
        }
    }

    /// Fails if the caller uses a browser token, unless the changes only take access away, and not
    /// from an administrator. Source: docs/adr/2027-01-02-audit-and-access-in-the-console.md.
    pub(super) fn limit_browser_token(
        &self,
        changes: &[Change],
        directory: &Directory,
    ) -> Result<(), AccessError> {
        let admins = &self.gate.state.config.admins;
        let is_allowed = match changes {
            [Change::SetDisabled(user, true)] => !directory.may_govern(user, admins),
            // The owner of a browser token can log in again.
            [Change::RevokeToken(id)] => directory.tokens.get(id).is_some_and(|token| {
                token.parent.is_some() || !directory.may_govern(&token.user, admins)
            }),
            _ => false,
        };
        if is_allowed {
            return Ok(());
        }
        let attempt = Vec::from_iter(changes.iter().map(Change::to_string)).join("; ");
        self.deny_browser_token(&attempt)
    }

    /// Fails if the caller uses a browser token. Call it before creating tokens or changing access,
    /// by which the thief of a browser token could keep access after that token has ended.
    pub(super) fn deny_browser_token(&self, attempt: &str) -> Result<(), AccessError> {
        let Credential::Token(id) = self.credential() else { return Ok(()) };
        if is_api_token(&self.broker().image().access, id) {
            return Ok(());
        }

        let permission = Permission { action: Action::Govern, name: String::new() };
        let reason = "a browser token cannot create tokens or change access, even with govern, \
                      except to lock out a user that cannot be an administrator: use \
                      a certificate, an API token or a JWT";
        self.record_denial(&permission, Verdict::NoRule, &format!("{attempt:.300}; {reason}"));
        Err(AccessError::Denied {
            principal: self.principal().clone(),
            permission: permission.into(),
            reason: reason.to_owned(),
        })
    }
}

fn is_api_token(directory: &Directory, id: TokenId) -> bool {
    directory.tokens.get(&id).is_some_and(|token| token.parent.is_none())
}
