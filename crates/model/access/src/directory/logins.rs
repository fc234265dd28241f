//! The part of the directory that concerns issuers, user groups and browser tokens.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use super::{Directory, check_limit};
use crate::claims::{GROUP_NAME_BYTES_MAX, is_group_name};
use crate::role::LIST_MAX;
use crate::{Claims, InvalidAccess, Issuer, Parent, Principal, Role, TokenId, TokenRecord};

const ISSUERS_MAX: usize = 20;
const GROUPS_MAX: usize = 10_000;
/// Maximum number of browser tokens in a cluster. They are counted apart from API tokens, so that
/// logins cannot use up the space for those.
const BROWSER_TOKENS_MAX: usize = 2_000;
const PRINCIPAL_BROWSER_TOKENS_MAX: usize = 10;

pub(super) type NamedRole = (Arc<str>, Arc<Role>);

/// The deny rules of all user groups, by issuer. They are collected once for each directory, because
/// a request must not walk thousands of groups. They are not part of the directory's value.
#[derive(Debug, Default)]
pub(super) struct GroupDenials(OnceLock<BTreeMap<Arc<str>, Vec<NamedRole>>>);

impl Clone for GroupDenials {
    /// The clone is empty, because a directory is cloned in order to change it.
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for GroupDenials {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for GroupDenials {}

/// The issuer in the name of a principal or a user group. It is empty if the name has no `/`.
pub(super) fn prefix(name: &str) -> &str {
    name.split_once('/').map_or("", |(prefix, _)| prefix)
}

impl Directory {
    /// The issuer whose name is the prefix of a principal.
    #[must_use]
    pub fn issuer_of(&self, principal: &Principal) -> Option<&Arc<Issuer>> {
        self.issuers.get(prefix(principal.as_str()))
    }

    /// The part of a principal's claims that has an effect here, to be stored with a browser token.
    #[must_use]
    pub fn relevant(&self, principal: &Principal, claims: &Claims) -> Claims {
        let groups = claims.groups.iter().filter(|name| self.groups.contains_key(*name));
        let lacks_groups = claims.lacks_groups && !self.denials_of_any_group(principal).is_empty();
        Claims { groups: groups.cloned().collect(), lacks_groups, ..claims.clone() }
    }

    /// The deny rules of all user groups of a principal's issuer. They apply to a credential that
    /// does not state its groups, which would otherwise escape them.
    pub(super) fn denials_of_any_group(&self, principal: &Principal) -> &[NamedRole] {
        let denials_by_issuer = self.group_denials.0.get_or_init(|| {
            self.issuers
                .keys()
                .map(|issuer| (Arc::clone(issuer), self.collect_denials(issuer)))
                .collect()
        });
        denials_by_issuer.get(prefix(principal.as_str())).map_or(&[], Vec::as_slice)
    }

    fn collect_denials(&self, issuer: &str) -> Vec<NamedRole> {
        let role_names: BTreeSet<&Arc<str>> = self
            .groups_of(issuer)
            .flat_map(|(_, roles)| roles.iter())
            .filter(|role| self.has_deny_rules(role))
            .collect();

        let mut denials = Vec::new();
        for name in role_names {
            let label = format!("{name} (deny rules only: no groups claim)");
            let role = Role { allow: Vec::new(), deny: self.roles[name].deny.clone() };
            denials.push((label.into(), Arc::new(role)));
        }
        denials
    }

    /// The user groups of an issuer, with their roles.
    pub(super) fn groups_of(
        &self,
        issuer: &str,
    ) -> impl Iterator<Item = (&Arc<str>, &Arc<BTreeSet<Arc<str>>>)> {
        self.groups
            .range::<str, _>((Bound::Included(issuer), Bound::Unbounded))
            .take_while(move |(name, _)| !issuer.is_empty() && name.starts_with(issuer))
            .filter(move |(name, _)| prefix(name) == issuer)
    }

    pub(super) fn has_deny_rules(&self, role: &str) -> bool {
        self.roles.get(role).is_some_and(|role| !role.deny.is_empty())
    }

    pub(super) fn set_issuer(
        &mut self,
        name: &Arc<str>,
        issuer: &Issuer,
    ) -> Result<(), InvalidAccess> {
        issuer.check(name)?;
        let mut others = self.issuers.iter().filter(|(other, _)| *other != name);
        if let Some((other, _)) = others.find(|(_, other)| other.iss == issuer.iss) {
            return Err(InvalidAccess::Invalid(format!(
                "issuer {other} already has the iss {:?}: add the audience to that issuer",
                issuer.iss
            )));
        }

        let old = self.issuers.get(name);
        let issuer = Arc::new(Issuer {
            is_suspended: issuer.is_suspended || old.is_some_and(|old| old.is_suspended),
            revision: old.and_then(|old| old.revision),
            ..issuer.clone()
        });
        if old != Some(&issuer) {
            self.revoke_logins_of(name);
            self.issuers.insert(Arc::clone(name), issuer);
        }
        check_limit(self.issuers.len(), ISSUERS_MAX, "issuers")
    }

    /// Starts a new revision of an issuer, unless it is already suspended or resumed as requested.
    pub(super) fn set_suspended(
        &mut self,
        name: &str,
        is_suspended: bool,
    ) -> Result<(), InvalidAccess> {
        let issuer = self.issuer_mut(name)?;
        if issuer.is_suspended == is_suspended {
            return Ok(());
        }

        Arc::make_mut(issuer).is_suspended = is_suspended;
        self.start_revision(name)
    }

    /// Starts a new revision of an issuer, and revokes the browser tokens that its JWTs created.
    pub(super) fn start_revision(&mut self, name: &str) -> Result<(), InvalidAccess> {
        let issuer = Arc::make_mut(self.issuer_mut(name)?);
        issuer.revision = Some(issuer.revision.unwrap_or(0).wrapping_add(1));
        self.revoke_logins_of(name);
        Ok(())
    }

    fn issuer_mut(&mut self, name: &str) -> Result<&mut Arc<Issuer>, InvalidAccess> {
        self.issuers.get_mut(name).ok_or_else(|| InvalidAccess::unknown("issuer", &name))
    }

    pub(super) fn delete_issuer(&mut self, name: &str) {
        self.issuers.remove(name);
        self.groups.retain(|group, _| prefix(group) != name);
        self.revoke_logins_of(name);
    }

    pub(super) fn set_group(
        &mut self,
        name: Arc<str>,
        roles: BTreeSet<Arc<str>>,
    ) -> Result<(), InvalidAccess> {
        if !is_group_name(&name) {
            return Err(InvalidAccess::Invalid(format!(
                "{:?} is not the name of a user group: write ISSUER/VALUE, such as corp/clerks, \
                 with at most {GROUP_NAME_BYTES_MAX} bytes",
                format!("{name:.255}")
            )));
        }
        if !self.issuers.contains_key(prefix(&name)) {
            return Err(InvalidAccess::unknown("issuer", &prefix(&name)));
        }
        check_limit(roles.len(), LIST_MAX, "roles of a user group")?;
        self.check_roles_exist(&roles)?;

        self.groups.insert(name, Arc::new(roles));
        check_limit(self.groups.len(), GROUPS_MAX, "user groups")
    }

    /// Adds a browser token, in place of an old one if a limit is reached.
    pub(super) fn add_browser_token(
        &mut self,
        id: TokenId,
        token: TokenRecord,
    ) -> Result<(), InvalidAccess> {
        // Check again that the parent credential is valid. The node that proposed the token may not
        // yet have seen the parent's revocation, or a change of its issuer.
        let is_parent_current = match &token.parent {
            Some(Parent::Token(id)) => self.tokens.get(id).is_some_and(|it| !it.is_revoked),
            Some(Parent::Jwt { issuer, .. }) => {
                self.issuer_of(&token.user).is_some_and(|it| it.digest() == *issuer)
            }
            Some(Parent::Certificate | Parent::AdminToken(_)) | None => true,
        };
        if !is_parent_current {
            let why = "the credential was revoked, or its issuer was changed: log in again";
            return Err(InvalidAccess::Invalid(why.to_owned()));
        }
        check_limit(token.scopes.len(), LIST_MAX, "scopes of a token")?;

        let now_ms = token.created_ms;
        self.evict(PRINCIPAL_BROWSER_TOKENS_MAX, now_ms, |other| other.user == token.user);
        self.evict(BROWSER_TOKENS_MAX, now_ms, |_| true);
        self.tokens.insert(id, Arc::new(token));
        Ok(())
    }

    /// Makes space for one more of the browser tokens that `is_counted` selects. At the limit,
    /// deletes the oldest one that has ended, or else the oldest valid one.
    fn evict(&mut self, limit: usize, now_ms: i64, is_counted: impl Fn(&TokenRecord) -> bool) {
        let counted_tokens =
            || self.tokens.iter().filter(|(_, it)| it.parent.is_some() && is_counted(it));
        if counted_tokens().count() < limit {
            return;
        }

        let victim = counted_tokens().min_by_key(|(_, token)| {
            let is_valid = !token.has_ended(now_ms);
            (is_valid, token.created_ms)
        });
        if let Some((&id, _)) = victim {
            self.tokens.remove(&id);
        }
    }

    fn revoke_logins_of(&mut self, issuer: &str) {
        self.revoke_all(|token| {
            matches!(token.parent, Some(Parent::Jwt { .. }))
                && prefix(token.user.as_str()) == issuer
        });
    }

    pub(super) fn revoke_all(&mut self, should_revoke: impl Fn(&TokenRecord) -> bool) {
        for token in self.tokens.values_mut().filter(|token| should_revoke(token)) {
            Arc::make_mut(token).is_revoked = true;
        }
    }
}
