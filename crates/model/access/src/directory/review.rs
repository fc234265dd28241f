//! Reviews the changes of an administrator before they are proposed, so that no change gives rights
//! as a side effect. Apply does not repeat this, because it depends on the settings of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::logins::prefix;
use super::{Change, Directory, User};
use crate::{InvalidAccess, Principal, Rule};

/// The claims in which Keycloak lists only the roles that are in the scope of the client.
const FILTERED_CLAIMS: [&str; 2] = ["/realm_access/", "/resource_access/"];

impl Directory {
    /// The changes, together with those that they entail. `is_reserved` is whether the node's
    /// settings give the names with a prefix to a source of identity other than an issuer.
    ///
    /// # Errors
    /// Describes the first change that is invalid, that would lift a restriction by deleting
    /// something, or that would give the rights of existing users to a new issuer. Also fails if two
    /// issuers would share tenants by accident, or a JWT could escape the deny rules of a group.
    pub fn reviewed(
        &self,
        changes: Vec<Change>,
        is_reserved: impl Fn(&str) -> bool,
    ) -> Result<Vec<Change>, InvalidAccess> {
        let mut after = self.clone();
        let mut all_changes = Vec::new();
        for change in changes {
            if let Some(why) = after.objection(&change, &is_reserved) {
                return Err(InvalidAccess::Invalid(why));
            }

            let first_unapplied = all_changes.len();
            if let Change::DeleteIssuer(name) = &change
                && !is_reserved(name)
            {
                all_changes
                    .extend(after.users_of(name).flat_map(|(name, user)| user_removal(name, user)));
            }
            all_changes.push(change);
            for change in &all_changes[first_unapplied..] {
                after.apply(change.clone())?;
            }
        }

        // Only a flaw that the changes introduce is rejected, so that an existing flaw does not
        // block unrelated changes.
        if let Some(why) = after.flaws().difference(&self.flaws()).next() {
            return Err(InvalidAccess::Invalid(why.clone()));
        }

        all_changes.extend(after.revocations_of_outdated_tokens(self));
        Ok(all_changes)
    }

    /// A browser token does not list the groups that had no roles when it was created. So if a group
    /// has gained deny rules since `before`, the browser tokens of its issuer must be revoked.
    fn revocations_of_outdated_tokens(&self, before: &Self) -> Vec<Change> {
        let groups_before: BTreeSet<_> = before.denying_groups().collect();
        let issuers: BTreeSet<&str> = self
            .denying_groups()
            .filter(|group| !groups_before.contains(group))
            .map(|group| prefix(group))
            .collect();

        let mut revocations = Vec::new();
        for (id, token) in &self.tokens {
            let is_from_jwt = token.claims().is_some();
            if is_from_jwt && !token.is_revoked && issuers.contains(prefix(token.user.as_str())) {
                revocations.push(Change::RevokeToken(*id));
            }
        }
        revocations
    }

    /// The combinations of issuers and roles that would allow more than they appear to.
    fn flaws(&self) -> BTreeSet<String> {
        self.shared_tenants().chain(self.escapable_denials()).collect()
    }

    /// Describes each case in which several issuers share a role that uses `{tenant}`. The name of
    /// a tenant does not include its issuer, so each of these issuers could reach the topics of the
    /// others' tenants by naming the same tenant.
    fn shared_tenants(&self) -> impl Iterator<Item = String> {
        let tenant_roles =
            self.roles.iter().filter(|(_, role)| role.allow.iter().any(Rule::has_tenant));
        let mut issuers_by_role: BTreeMap<&Arc<str>, BTreeSet<&Arc<str>>> =
            tenant_roles.map(|(name, _)| (name, BTreeSet::new())).collect();
        for (issuer, _) in self.issuers.iter().filter(|(_, it)| !it.tenant_claim.is_empty()) {
            for role in self.roles_of(issuer) {
                if let Some(issuers) = issuers_by_role.get_mut(role) {
                    issuers.insert(issuer);
                }
            }
        }

        issuers_by_role.into_iter().filter(|(_, issuers)| issuers.len() > 1).flat_map(
            |(role, issuers)| {
                issuers.into_iter().map(move |issuer| {
                format!(
                    "issuer {issuer} and another issuer would both have role {role}, and with its \
                     {{tenant}} each could reach the tenants of the other: give each issuer its \
                     own role, with a rule such as subscribe:_{issuer}.{{tenant}}.*, or with the \
                     same rules if they are meant to share their tenants"
                )
            })
            },
        )
    }

    /// Describes each user group whose deny rules a JWT could escape by not listing the group. In
    /// [`FILTERED_CLAIMS`], Keycloak omits the roles outside a client's scope, and a node cannot
    /// detect that. So the issuer must accept only one client, whose JWTs list all roles.
    fn escapable_denials(&self) -> impl Iterator<Item = String> {
        self.denying_groups().filter_map(|group| {
            let issuer = self.issuers.get(prefix(group))?;
            let is_filtered = FILTERED_CLAIMS.iter().any(|it| issuer.groups_claim.starts_with(it));
            let mut clients =
                issuer.required_claims.iter().filter_map(|it| it.strip_prefix("azp="));
            let has_one_client =
                clients.any(|it| issuer.console_client.is_empty() || issuer.console_client == it);

            if !is_filtered || has_one_client {
                return None;
            }
            Some(format!(
                "a JWT could escape the deny rules of user group {group}, because Keycloak \
                 lists only the roles in the scope of a client: take the groups from a Group \
                 Membership mapper, or accept only a client that has Full scope allowed, with \
                 `quipu issuer set --require-claim azp=CLIENT` and no other --console-client"
            ))
        })
    }

    /// Why a change would give rights as a side effect, or `None` if it would not.
    fn objection(&self, change: &Change, is_reserved: impl Fn(&str) -> bool) -> Option<String> {
        match change {
            Change::SetIssuer(name, _) if is_reserved(name) => Some(format!(
                "auth.certificate-names or auth.admins has the prefix {name}/, and the issuer's \
                 JWTs would get the rights of those users: choose another name for the issuer"
            )),
            Change::SetIssuer(name, _) if !self.issuers.contains_key(name) => {
                let (user, _) =
                    self.users_of(name).find(|(_, it)| !it.is_disabled || !it.roles.is_empty())?;
                Some(format!(
                    "user {user} exists already, and the JWTs of a new issuer {name} would get its \
                     rights: choose another name for the issuer, or delete the users with that \
                     prefix and create them after the issuer"
                ))
            }
            Change::DeleteIssuer(name) => {
                // Deleting an issuer removes the roles of its users and groups, and with them their
                // deny rules. That matters only with `may_grant`: if the issuer is set again, its
                // scopes allow actions without any role.
                if !self.issuers.get(name)?.may_grant {
                    return None;
                }
                let role = self.roles_of(name).find(|role| self.has_deny_rules(role))?;
                Some(format!(
                    "the deny rules of role {role} limit what issuer {name} grants, and would be \
                     missing if it is set again: stop its JWTs with `quipu issuer suspend {name}`, \
                     or first remove that role from its users and user groups"
                ))
            }
            Change::DeleteGroup(name) => {
                let role = self.groups.get(name)?.iter().find(|role| self.has_deny_rules(role))?;
                Some(objection_to_lifting(&format!("user group {name}"), role, "user-group"))
            }
            Change::DeleteUser(name) => self.objection_to_deleting(name),
            Change::DeleteRole(name) if self.has_deny_rules(name) => {
                let users = self.users.iter().map(|(it, user)| (it.as_str(), &user.roles));
                let groups = self.groups.iter().map(|(it, roles)| (&**it, &**roles));
                let (holder, _) = users.chain(groups).find(|(_, roles)| roles.contains(name))?;
                Some(format!(
                    "deleting role {name} would lift its deny rules from {holder}: if that is \
                     intended, first set the role without them"
                ))
            }
            Change::SetRole(..)
            | Change::DeleteRole(_)
            | Change::SetUser(..)
            | Change::SetDisabled(..)
            | Change::AddToken(..)
            | Change::RevokeToken(_)
            | Change::SetIssuer(..)
            | Change::SetSuspended(..)
            | Change::RefreshIssuer(_)
            | Change::SetGroup(..)
            | Change::SetQuota(..)
            | Change::DeleteQuota(_) => None,
        }
    }

    fn objection_to_deleting(&self, name: &Principal) -> Option<String> {
        let user = self.users.get(name)?;
        if user.is_disabled {
            return Some(format!(
                "user {name} is disabled, and deleting it would admit its certificates and JWTs \
                 again: keep it, or if it has none, remove its roles and enable it first"
            ));
        }

        // Deleting a user removes its deny rules. That can add rights only for the user of an
        // issuer, whose JWTs still get rights from their groups and scopes.
        self.issuer_of(name)?;
        let role = user.roles.iter().find(|role| self.has_deny_rules(role))?;
        Some(objection_to_lifting(&format!("user {name}"), role, "user"))
    }

    fn users_of(&self, issuer: &str) -> impl Iterator<Item = (&Principal, &Arc<User>)> {
        self.users
            .iter()
            .filter(move |(name, _)| !issuer.is_empty() && prefix(name.as_str()) == issuer)
    }

    /// The roles of an issuer's user groups and users.
    fn roles_of(&self, issuer: &str) -> impl Iterator<Item = &Arc<str>> {
        let of_groups = self.groups_of(issuer).flat_map(|(_, roles)| roles.iter());
        of_groups.chain(self.users_of(issuer).flat_map(|(_, user)| &user.roles))
    }

    /// The user groups that have deny rules.
    fn denying_groups(&self) -> impl Iterator<Item = &Arc<str>> {
        self.groups
            .iter()
            .filter(|(_, roles)| roles.iter().any(|role| self.has_deny_rules(role)))
            .map(|(name, _)| name)
    }
}

/// The changes that remove the roles and tokens of a user whose issuer is deleted. A disabled user
/// stays disabled.
fn user_removal(name: &Principal, user: &User) -> Vec<Change> {
    let mut changes = vec![Change::DeleteUser(name.clone())];
    if user.is_disabled {
        changes.push(Change::SetUser(name.clone(), BTreeSet::new()));
        changes.push(Change::SetDisabled(name.clone(), true));
    }
    changes
}

fn objection_to_lifting(what: &str, role: &str, subcommand: &str) -> String {
    format!(
        "deleting {what} would lift the deny rules of role {role}, while its JWTs keep their other \
         rights: if that is intended, first remove the role with `quipu {subcommand} set`"
    )
}
