//! Roles, users, tokens, quotas and the audit log. Field names are those of the CLI's JSON.

use std::time::Duration;

use quipu_proto::v1;
use quipu_types::{Enforcement, NodeId, Secret};
use serde::Serialize;

use super::{
    AccessChange, Admin, AuditDescription, Holders, Issuer, Mode, Quota, Role, User, UserGroup,
    Verdict, non_empty,
};
use crate::call::Target;
use crate::{Error, Result, refresh};

/// The caller as a node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Identity {
    /// Its name.
    pub principal: String,
    /// For display: `certificate`, `token ID`, `jwt`, `auth.admin-token` or `none`.
    pub credential: String,
    /// The id of its credential, if that is an API token or a browser token.
    #[serde(skip)]
    pub token_id: Option<String>,
    /// Whether it was not authenticated.
    #[serde(skip)]
    pub is_anonymous: bool,
    /// When the credential expires, in milliseconds since 1970.
    pub expires_ms: Option<i64>,
    /// Its roles.
    pub roles: Vec<String>,
    /// The node's `auth.client`.
    pub enforcement: Enforcement,
    /// The user groups in its JWT, with the issuer's prefix.
    pub groups: Vec<String>,
    /// The tenant in its JWT.
    pub tenant: Option<String>,
    /// The scopes of its credential: rules that further restrict what its roles allow. An empty
    /// list means no restriction.
    pub scopes: Vec<String>,
}

/// An API token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Token {
    /// The 16 hexadecimal digits after `qt_`.
    pub id: String,
    /// Its user.
    pub user: String,
    /// If not empty, the token allows only what these rules include.
    pub scopes: Vec<String>,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: i64,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: Option<i64>,
    /// Whether it was revoked.
    pub is_revoked: bool,
    /// For a browser token, the credential that created it, as in [`Identity::credential`].
    pub parent: Option<String>,
    /// For an API token, the principal that created it.
    pub creator: Option<String>,
    /// For an API token that another token created, the id of that token.
    pub creator_token: Option<String>,
}

/// A token to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewToken {
    /// Its user, or `None` for the caller.
    pub user: Option<String>,
    /// If not empty, the token allows only what these rules include.
    pub scopes: Vec<String>,
    /// How long it is valid, or `None` if it does not expire.
    pub lasts: Option<Duration>,
}

/// The result of [`Admin::list_access`].
#[derive(Clone, Debug, PartialEq)]
pub struct RolesAndUsers {
    /// All roles, the built-in ones first.
    pub roles: Vec<Role>,
    /// All users.
    pub users: Vec<User>,
}

/// The result of [`Admin::list_issuers`].
#[derive(Clone, Debug, PartialEq)]
pub struct IssuersAndGroups {
    /// All issuers of JWTs.
    pub issuers: Vec<Issuer>,
    /// All user groups.
    pub groups: Vec<UserGroup>,
}

/// The result of [`Admin::list_denials`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denials {
    /// The denials of the live nodes.
    pub denials: Vec<Denial>,
    /// The nodes that are down. Their denials are missing, because they are kept only in memory.
    pub down_nodes: Vec<NodeId>,
}

/// What a node has denied, or with `auth.client = accept` would have denied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Denial {
    /// The id of the node that denied the requests.
    pub node: u64,
    /// The caller.
    pub principal: String,
    /// The caller's IP address.
    pub address: String,
    /// The permission that the caller lacks.
    pub permission: String,
    /// The number of denied requests.
    pub count: u64,
    /// The time of the latest denied request, in milliseconds since 1970.
    pub last_ms: i64,
}

impl From<v1::Token> for Token {
    fn from(token: v1::Token) -> Self {
        let v1::Token { id, user, scopes, created_ms, expires_ms, is_revoked, .. } = token;
        Self {
            id,
            user,
            scopes,
            created_ms,
            expires_ms,
            is_revoked,
            parent: non_empty(token.parent),
            creator: non_empty(token.creator),
            creator_token: non_empty(token.creator_token),
        }
    }
}

pub(crate) fn browser_token(response: v1::LoginResponse) -> Result<(Token, Secret)> {
    let token = response.token.ok_or_else(|| Error::invalid("the response has no token"))?;
    Ok((token.into(), Secret::new(response.secret)))
}

impl Admin {
    /// Describes this client as the cluster sees it.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`.
    pub async fn who_am_i(&self) -> Result<Identity> {
        let response = self.shared.call("identify the client", v1::WhoAmIRequest {}).await?;
        let enforcement = v1::Enforcement::decode(response.enforcement)
            .ok_or_else(|| Error::invalid("the response has an unknown value of auth.client"))?;
        Ok(Identity {
            principal: response.principal,
            credential: response.credential,
            token_id: response.token_id,
            is_anonymous: response.is_anonymous,
            expires_ms: response.expires_ms,
            roles: response.roles,
            enforcement,
            groups: response.groups,
            tenant: non_empty(response.tenant),
            scopes: response.scopes,
        })
    }

    /// Creates a browser token with this client's rights, and returns it with its text. It expires
    /// after 12 hours or with the client's credential, and replaces the oldest if the principal
    /// already has 10.
    ///
    /// # Errors
    /// `INVALID_ACCESS` if the client is anonymous or itself uses a browser token.
    pub async fn login(&self) -> Result<(Token, Secret)> {
        browser_token(self.shared.call("create a browser token", v1::LoginRequest {}).await?)
    }

    /// All issuers of JWTs, and all user groups.
    ///
    /// # Errors
    /// `DENIED` without `govern`.
    pub async fn list_issuers(&self) -> Result<IssuersAndGroups> {
        let response =
            self.shared.call("list issuers and user groups", v1::ListAccessRequest {}).await?;
        Ok(IssuersAndGroups { issuers: response.issuers, groups: response.groups })
    }

    /// All roles, the built-in ones first, and all users.
    ///
    /// # Errors
    /// `DENIED` without `govern`.
    pub async fn list_access(&self) -> Result<RolesAndUsers> {
        let response = self.shared.call("list roles and users", v1::ListAccessRequest {}).await?;
        Ok(RolesAndUsers { roles: response.roles, users: response.users })
    }

    /// Applies all changes, in order, or none. They affect open streams within a second.
    ///
    /// # Errors
    /// `DENIED` without `govern`; `INVALID_ACCESS`, `UNKNOWN_ACCESS_ENTRY`.
    pub async fn change_access(&self, changes: Vec<AccessChange>) -> Result<()> {
        self.send_access(changes, Mode::Apply).await
    }

    /// Validates changes without applying them.
    ///
    /// # Errors
    /// As [`Self::change_access`].
    pub async fn preview_change_access(&self, changes: Vec<AccessChange>) -> Result<()> {
        self.send_access(changes, Mode::Preview).await
    }

    async fn send_access(&self, changes: Vec<AccessChange>, mode: Mode) -> Result<()> {
        let changes = changes.into_iter().map(|it| v1::AccessChange { change: Some(it) }).collect();
        let request = v1::ChangeAccessRequest { changes, validate_only: mode == Mode::Preview };
        self.shared.call("change roles or users", request).await?;
        Ok(())
    }

    /// Creates a token, and returns it with its text. The cluster stores only a hash of the text.
    ///
    /// # Errors
    /// `DENIED` without `govern`, unless a user with a certificate creates its own token;
    /// `UNKNOWN_ACCESS_ENTRY` if the user does not exist.
    pub async fn create_token(
        &self,
        NewToken { user, scopes, lasts }: NewToken,
    ) -> Result<(Token, Secret)> {
        let lasts_ms = lasts.map(|lasts| u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX));
        let request = v1::CreateTokenRequest { user: user.unwrap_or_default(), scopes, lasts_ms };
        let response = self.shared.call("create a token", request).await?;
        let token = response.token.ok_or_else(|| Error::invalid("the response has no token"))?;
        Ok((token.into(), Secret::new(response.secret)))
    }

    /// The caller's tokens, or with `govern` all tokens.
    ///
    /// # Errors
    /// If no server responds.
    pub async fn list_tokens(&self) -> Result<Vec<Token>> {
        let response = self.shared.call("list tokens", v1::ListTokensRequest {}).await?;
        Ok(response.tokens.into_iter().map(Token::from).collect())
    }

    /// Revokes the token with this id, which ends its streams within a second.
    ///
    /// # Errors
    /// `DENIED`, `UNKNOWN_ACCESS_ENTRY`.
    pub async fn revoke_token(&self, id: &str) -> Result<()> {
        let request = v1::RevokeTokenRequest { id: id.to_owned() };
        self.shared.call("revoke a token", request).await?;
        Ok(())
    }

    /// Whether the rules give a permission such as `publish:fees` to a user, or with `None` to this
    /// client.
    ///
    /// # Errors
    /// `DENIED` for another user without `govern`; `INVALID_ACCESS`.
    pub async fn test_access(&self, user: Option<&str>, permission: &str) -> Result<Verdict> {
        self.test_access_with(user, &[], None, permission).await
    }

    /// Like [`Self::test_access`], for a user whose JWT has these user groups and this tenant.
    ///
    /// # Errors
    /// As [`Self::test_access`].
    pub async fn test_access_with(
        &self,
        user: Option<&str>,
        groups: &[String],
        tenant: Option<&str>,
        permission: &str,
    ) -> Result<Verdict> {
        let request = v1::TestAccessRequest {
            groups: groups.to_vec(),
            tenant: tenant.unwrap_or_default().to_owned(),
            user: user.unwrap_or_default().to_owned(),
            permission: permission.to_owned(),
        };
        self.shared.call("test a permission", request).await
    }

    /// The users and the user groups whose own roles give a permission such as `publish:fees`.
    ///
    /// # Errors
    /// `DENIED` without `govern`; `INVALID_ACCESS`.
    pub async fn list_holders(&self, permission: &str) -> Result<Holders> {
        let request = v1::ListHoldersRequest { permission: permission.to_owned() };
        self.shared.call("list the holders of a permission", request).await
    }

    /// What the live nodes have denied since they started.
    ///
    /// # Errors
    /// `DENIED` without `govern`; an error if a live node does not respond.
    pub async fn list_denials(&self) -> Result<Denials> {
        refresh::refresh(&self.shared).await?;
        let view = self.shared.view.load();

        let mut denials = Vec::new();
        for node in view.live_nodes() {
            let request = v1::ListDenialsRequest {};
            let (response, _) =
                self.shared.call_on(Target::Only(node), "list denials", request).await?;
            for v1::Denial { principal, address, permission, count, last_ms } in response.denials {
                denials.push(Denial {
                    node: node.get(),
                    principal,
                    address,
                    permission,
                    count,
                    last_ms,
                });
            }
        }

        Ok(Denials { denials, down_nodes: view.lost_nodes.iter().copied().collect() })
    }

    /// All quotas: the default, then those of tenants, then those of users. To change them, use
    /// [`Self::change_access`].
    ///
    /// # Errors
    /// `DENIED` without `govern`.
    pub async fn list_quotas(&self) -> Result<Vec<Quota>> {
        Ok(self.shared.call("list quotas", v1::ListQuotasRequest {}).await?.quotas)
    }

    /// Returns the heads of the audit log's hash chains.
    ///
    /// # Errors
    /// `DENIED` without `subscribe:__audit`; `CONTROLLER_UNAVAILABLE` if the responding node cannot
    /// confirm that its heads are current.
    pub async fn describe_audit(&self) -> Result<AuditDescription> {
        self.shared.call("describe the audit log", v1::DescribeAuditRequest::default()).await
    }

    /// Like [`Self::describe_audit`], but every node first stores all that it has recorded so far
    /// and reports its head, which takes up to 5 seconds.
    ///
    /// # Errors
    /// As [`Self::describe_audit`].
    pub async fn flush_audit(&self) -> Result<AuditDescription> {
        let request = v1::DescribeAuditRequest { flush: true, ..<_>::default() };
        self.shared.call("describe the audit log", request).await
    }
}
