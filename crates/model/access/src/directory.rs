//! The replicated state of access control: roles, users, tokens, issuers and user groups.

pub(crate) mod holders;
mod logins;
mod review;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::logins::NamedRole;
use crate::grants::SCOPES_ROLE;
use crate::quota::{Quota, QuotaTarget, Quotas};
use crate::role::{LIST_MAX, NODE_ROLE};
use crate::{
    BUILT_IN_ROLES, Claims, Grants, InvalidAccess, Issuer, Parent, Principal, Role, Rule, TokenId,
    TokenRecord,
};

const USERS_MAX: usize = 10_000;
const ROLES_MAX: usize = 1_000;
const TOKENS_MAX: usize = 20_000;
/// Maximum number of API tokens per user. Users may create their own tokens, so without this limit
/// one user could fill the cluster's table of tokens.
const USER_TOKENS_MAX: usize = 100;
const ROLE_NAME_BYTES_MAX: usize = 128;

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// The names of its roles.
    pub roles: BTreeSet<Arc<str>>,
    /// Whether all its credentials are rejected.
    pub is_disabled: bool,
}

/// Roles, users, tokens, issuers and user groups. Clones share the entries. Names of fields are
/// persisted; never reuse one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Directory {
    /// The roles, without the built-in ones.
    pub roles: BTreeMap<Arc<str>, Arc<Role>>,
    pub users: BTreeMap<Principal, Arc<User>>,
    /// The tokens. A revoked or expired token is kept until its place is needed.
    pub tokens: BTreeMap<TokenId, Arc<TokenRecord>>,
    /// The issuers of JWTs, by the prefix of their principals.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub issuers: BTreeMap<Arc<str>, Arc<Issuer>>,
    /// The roles of each user group, such as `corp/clerks`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<Arc<str>, Arc<BTreeSet<Arc<str>>>>,
    /// The quotas of users and tenants.
    #[serde(default, skip_serializing_if = "Quotas::is_empty")]
    pub quotas: Quotas,
    #[serde(skip)]
    group_denials: logins::GroupDenials,
}

/// A change of the directory. Applying it twice in a row gives the same rights as applying it once.
/// Names of variants are persisted; never reuse one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// Creates or replaces a role.
    SetRole(Arc<str>, Role),
    /// Deletes a role, and removes it from all users and user groups.
    DeleteRole(Arc<str>),
    /// Creates a user, or replaces its roles.
    SetUser(Principal, BTreeSet<Arc<str>>),
    /// Disables a user, or with `false` enables it.
    SetDisabled(Principal, bool),
    /// Deletes a user and revokes its tokens.
    DeleteUser(Principal),
    /// Adds a token.
    AddToken(TokenId, TokenRecord),
    /// Revokes a token and the browser tokens that it created.
    RevokeToken(TokenId),
    /// Creates or replaces an issuer, but never resumes it. A change revokes the browser tokens that
    /// its JWTs created.
    SetIssuer(Arc<str>, Arc<Issuer>),
    /// Deletes an issuer and its user groups, and revokes the browser tokens that its JWTs created.
    DeleteIssuer(Arc<str>),
    /// Suspends an issuer, or with `false` resumes it. This counts as a change of the issuer.
    SetSuspended(Arc<str>, bool),
    /// Makes every node fetch the keys of an issuer again. This counts as a change of the issuer.
    RefreshIssuer(Arc<str>),
    /// Creates a user group, or replaces its roles.
    SetGroup(Arc<str>, BTreeSet<Arc<str>>),
    /// Deletes a user group.
    DeleteGroup(Arc<str>),
    /// Creates or replaces a quota.
    SetQuota(QuotaTarget, Quota),
    /// Deletes a quota.
    DeleteQuota(QuotaTarget),
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SetRole(name, _) => write!(f, "set role {name}"),
            Self::DeleteRole(name) => write!(f, "delete role {name}"),
            Self::SetUser(name, roles) => write!(f, "set user {name} to the roles {roles:?}"),
            Self::SetDisabled(name, true) => write!(f, "disable user {name}"),
            Self::SetDisabled(name, false) => write!(f, "enable user {name}"),
            Self::DeleteUser(name) => write!(f, "delete user {name}"),
            Self::AddToken(id, token) => write!(f, "create token {id} for {}", token.user),
            Self::RevokeToken(id) => write!(f, "revoke token {id}"),
            Self::SetIssuer(name, issuer) => write!(f, "set issuer {name} to {:?}", issuer.iss),
            Self::DeleteIssuer(name) => write!(f, "delete issuer {name}"),
            Self::SetSuspended(name, true) => write!(f, "suspend issuer {name}"),
            Self::SetSuspended(name, false) => write!(f, "resume issuer {name}"),
            Self::RefreshIssuer(name) => write!(f, "refresh issuer {name}"),
            Self::SetGroup(name, roles) => {
                write!(f, "set user group {name} to the roles {roles:?}")
            }
            Self::SetQuota(target, quota) => write!(f, "set quota {target} to {quota}"),
            Self::DeleteQuota(target) => write!(f, "delete quota {target}"),
            Self::DeleteGroup(name) => write!(f, "delete user group {name}"),
        }
    }
}

impl Directory {
    /// Whether there is no entry of any kind.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.roles.is_empty()
            && self.users.is_empty()
            && self.tokens.is_empty()
            && self.issuers.is_empty()
            && self.quotas.is_empty()
    }

    /// The rules of a principal, limited to `scopes` unless that is empty. An administrator from the
    /// node's settings has the role `admin` and no other, so that no deny rule can lock it out.
    #[must_use]
    pub fn grants(&self, principal: &Principal, is_admin: bool, scopes: Arc<[Rule]>) -> Grants {
        self.grants_with(principal, is_admin, scopes, None)
    }

    /// Like [`Self::grants`], with the user groups, the tenant and the granting scopes of a JWT.
    #[must_use]
    pub fn grants_with(
        &self,
        principal: &Principal,
        is_admin: bool,
        scopes: Arc<[Rule]>,
        claims: Option<&Claims>,
    ) -> Grants {
        let roles = if is_admin {
            self.named_role("admin").into_iter().collect()
        } else if principal.is_node() {
            vec![("node".into(), Arc::clone(&NODE_ROLE))]
        } else {
            self.user_roles(principal, claims)
        };

        let tenant = claims.and_then(|claims| claims.tenant.clone());
        Grants { principal: principal.clone(), tenant, roles, scopes }
    }

    /// The roles of a user, and the roles that the claims of its JWT add.
    fn user_roles(&self, principal: &Principal, claims: Option<&Claims>) -> Vec<NamedRole> {
        let mut roles = Vec::new();
        if let Some(user) = self.users.get(principal) {
            roles.extend(user.roles.iter().filter_map(|name| self.named_role(name)));
        }

        if let Some(Claims { groups, granted, .. }) = claims {
            for group in groups {
                let Some(role_names) = self.groups.get(group) else { continue };
                roles.extend(role_names.iter().filter_map(|name| self.named_role(name)));
            }
            roles.sort_by(|(name, _), (other_name, _)| name.cmp(other_name));
            roles.dedup_by(|(name, _), (other_name, _)| name == other_name);
            if !granted.allow.is_empty() {
                roles.push((SCOPES_ROLE.into(), Arc::clone(granted)));
            }
        }

        if claims.is_none_or(|claims| claims.lacks_groups) {
            roles.extend_from_slice(self.denials_of_any_group(principal));
        }
        roles
    }

    fn named_role(&self, name: &str) -> Option<NamedRole> {
        let (name, role) =
            self.roles.get_key_value(name).or_else(|| BUILT_IN_ROLES.get_key_value(name))?;
        Some((Arc::clone(name), Arc::clone(role)))
    }

    /// The directory after all changes.
    ///
    /// # Errors
    /// Describes the first change that is invalid.
    pub fn changed(&self, changes: Vec<Change>) -> Result<Self, InvalidAccess> {
        let mut changed = self.clone();
        for change in changes {
            changed.apply(change)?;
        }
        Ok(changed)
    }

    fn apply(&mut self, change: Change) -> Result<(), InvalidAccess> {
        match change {
            Change::SetRole(name, role) => {
                check_role_name(&name)?;
                check_limit(role.allow.len() + role.deny.len(), LIST_MAX, "rules in a role")?;
                self.roles.insert(name, Arc::new(role));
                check_limit(self.roles.len(), ROLES_MAX, "roles")?;
            }
            Change::DeleteRole(name) => {
                check_role_name(&name)?;
                self.roles.remove(&name);
                for user in self.users.values_mut().filter(|user| user.roles.contains(&name)) {
                    Arc::make_mut(user).roles.remove(&name);
                }
                for roles in self.groups.values_mut().filter(|roles| roles.contains(&name)) {
                    Arc::make_mut(roles).remove(&name);
                }
            }
            Change::SetUser(name, roles) => {
                check_limit(roles.len(), LIST_MAX, "roles of a user")?;
                self.check_roles_exist(&roles)?;
                Arc::make_mut(self.users.entry(name).or_default()).roles = roles;
                check_limit(self.users.len(), USERS_MAX, "users")?;
            }
            Change::SetDisabled(name, is_disabled) => {
                // The holder of a JWT can have rights without an entry in `users`. To disable it,
                // first create the entry.
                if is_disabled && self.issuer_of(&name).is_some() {
                    self.users.entry(name.clone()).or_default();
                    check_limit(self.users.len(), USERS_MAX, "users")?;
                }

                let user = self
                    .users
                    .get_mut(&name)
                    .ok_or_else(|| InvalidAccess::unknown("user", &name))?;
                Arc::make_mut(user).is_disabled = is_disabled;
            }
            Change::DeleteUser(name) => {
                self.users.remove(&name);
                self.revoke_all(|token| token.user == name);
            }
            Change::AddToken(id, token) => self.add_token(id, token)?,
            Change::RevokeToken(id) => {
                let token =
                    self.tokens.get_mut(&id).ok_or_else(|| InvalidAccess::unknown("token", &id))?;
                Arc::make_mut(token).is_revoked = true;
                self.revoke_all(|token| token.parent == Some(Parent::Token(id)));
            }
            Change::SetIssuer(name, issuer) => self.set_issuer(&name, &issuer)?,
            Change::DeleteIssuer(name) => self.delete_issuer(&name),
            Change::SetSuspended(name, is_suspended) => self.set_suspended(&name, is_suspended)?,
            Change::RefreshIssuer(name) => self.start_revision(&name)?,
            Change::SetGroup(name, roles) => self.set_group(name, roles)?,
            Change::SetQuota(target, quota) => self.quotas.set(target, quota)?,
            Change::DeleteQuota(target) => self.quotas.remove(&target),
            Change::DeleteGroup(name) => {
                self.groups.remove(&name);
            }
        }
        Ok(())
    }

    fn check_roles_exist(&self, roles: &BTreeSet<Arc<str>>) -> Result<(), InvalidAccess> {
        for role in roles {
            if !self.roles.contains_key(role) && !BUILT_IN_ROLES.contains_key(role) {
                return Err(InvalidAccess::unknown("role", role));
            }
        }
        Ok(())
    }

    fn add_token(&mut self, id: TokenId, token: TokenRecord) -> Result<(), InvalidAccess> {
        if let Some(known) = self.tokens.get(&id) {
            // The same id with the same digest is a retry. With another digest, two random ids have
            // collided.
            if known.digest == token.digest {
                return Ok(());
            }
            return Err(InvalidAccess::Invalid("the token id is in use: retry".to_owned()));
        }
        if token.parent.is_some() {
            return self.add_browser_token(id, token);
        }

        if !self.users.contains_key(&token.user) {
            return Err(InvalidAccess::unknown("user", &token.user));
        }
        check_limit(token.scopes.len(), LIST_MAX, "scopes of a token")?;

        self.make_space(
            USER_TOKENS_MAX,
            token.created_ms,
            |other| other.user == token.user,
            "valid tokens of a user",
        )?;
        self.make_space(TOKENS_MAX, token.created_ms, |_| true, "valid tokens")?;
        self.tokens.insert(id, Arc::new(token));
        Ok(())
    }

    /// Makes space for one more of the API tokens that `is_counted` selects. At the limit, deletes
    /// the oldest one that is revoked or has expired, and fails if all are valid.
    fn make_space(
        &mut self,
        limit: usize,
        now_ms: i64,
        is_counted: impl Fn(&TokenRecord) -> bool,
        what: &str,
    ) -> Result<(), InvalidAccess> {
        let counted_tokens =
            || self.tokens.iter().filter(|(_, it)| it.parent.is_none() && is_counted(it));
        let count = counted_tokens().count();
        if count < limit {
            return Ok(());
        }

        let oldest_ended = counted_tokens()
            .filter(|(_, token)| token.has_ended(now_ms))
            .min_by_key(|(_, token)| token.created_ms);
        let Some((&id, _)) = oldest_ended else { return check_limit(count + 1, limit, what) };
        self.tokens.remove(&id);
        Ok(())
    }
}

fn check_limit(count: usize, limit: usize, what: &str) -> Result<(), InvalidAccess> {
    if count <= limit {
        return Ok(());
    }
    Err(InvalidAccess::Invalid(format!(
        "there would be {count} {what}; at most {limit} are allowed"
    )))
}

fn check_role_name(name: &str) -> Result<(), InvalidAccess> {
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
    let why = if BUILT_IN_ROLES.contains_key(name) {
        "it is built in and cannot be changed; choose another name"
    } else if name.is_empty() || name.len() > ROLE_NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
        "use 1 to 128 of A-Z a-z 0-9 . _ -"
    } else {
        return Ok(());
    };
    Err(InvalidAccess::Invalid(format!("role {:?}: {why}", format!("{name:.128}"))))
}
