//! Finds the users and the user groups that have a permission.

use std::collections::BTreeSet;
use std::sync::Arc;

use quipu_types::dead_letters::TOPIC_SUFFIX;

use super::Directory;
use super::logins::prefix;
use crate::{Action, Claims, Grants, Permission, Principal, Rule, Verdict};

/// The users and the user groups that have a permission, each by its own roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holders {
    pub users: Vec<Holder>,
    pub groups: Vec<Holder>,
}

/// A user or a user group, and the rule that decides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    pub name: String,
    pub role: String,
    pub rule: String,
    /// Whether the verdict depends on the tenant in the caller's JWT.
    pub depends_on_tenant: bool,
}

impl Directory {
    /// The holders of a permission, without disabled users. `admins` is the node's `auth.admins`.
    #[must_use]
    pub fn holders(&self, permission: &Permission, admins: &BTreeSet<Principal>) -> Holders {
        let mut holders = Holders::default();
        for user in BTreeSet::from_iter(self.users.keys().chain(admins)) {
            if let Some(grants) = self.own_grants(user, admins) {
                holders.users.extend(self.holder(user.as_str(), &grants, permission));
            }
        }
        for (group, roles) in &self.groups {
            holders.groups.extend(self.holder(group, &self.group_grants(roles), permission));
        }
        holders
    }

    /// Whether a user has `govern`, or a user group of its issuer has. Only the issuer knows the
    /// members of a group.
    #[must_use]
    pub fn may_govern(&self, user: &Principal, admins: &BTreeSet<Principal>) -> bool {
        let governs = |grants: Grants| grants.judge(Action::Govern, "").is_allowed();
        let mut groups = self.groups_of(prefix(user.as_str()));
        self.own_grants(user, admins).is_some_and(governs)
            || groups.any(|(_, roles)| governs(self.group_grants(roles)))
    }

    /// The rules of a user that is in no user group. `None` if it is disabled.
    fn own_grants(&self, user: &Principal, admins: &BTreeSet<Principal>) -> Option<Grants> {
        let is_admin = admins.contains(user);
        if !is_admin && self.users.get(user).is_some_and(|it| it.is_disabled) {
            return None;
        }
        Some(self.grants_with(user, is_admin, Arc::default(), Some(&Claims::default())))
    }

    fn group_grants(&self, roles: &BTreeSet<Arc<str>>) -> Grants {
        // Every member has a prefix, so `{user}` matches no topic for any of them.
        let principal = Principal::user("any/member").expect("the name is valid");
        let roles = roles.iter().filter_map(|name| self.named_role(name)).collect();
        Grants { principal, tenant: None, roles, scopes: Arc::default() }
    }

    fn holder(&self, name: &str, grants: &Grants, permission: &Permission) -> Option<Holder> {
        let issuer = self.issuers.get(prefix(name));
        let has_tenants = issuer.is_some_and(|it| !it.tenant_claim.is_empty());
        let verdict = grants.judge(permission.action, &permission.name);
        let (rule, role) = match verdict {
            Verdict::Allowed(rule, role) => (rule, role),
            Verdict::Denied(rule, role) if has_tenants && rule.has_tenant() => (rule, role),
            Verdict::NoRule if has_tenants => tenant_rule(grants, permission)?,
            Verdict::Denied(..) | Verdict::NoRule | Verdict::OutOfScope => return None,
        };
        Some(Holder {
            name: name.to_owned(),
            role: role.to_owned(),
            rule: rule.to_string(),
            depends_on_tenant: !verdict.is_allowed(),
        })
    }
}

/// An allow rule that may give the permission to some tenant, and its role.
fn tenant_rule<'g>(grants: &'g Grants, permission: &Permission) -> Option<(&'g Rule, &'g str)> {
    let Permission { action, name } = permission;
    let is_dead_letter = *action == Action::Publish && name.ends_with(TOPIC_SUFFIX);
    grants.allow_rules().find(|(rule, _)| {
        let is_implied = (is_dead_letter && rule.action == Action::Subscribe)
            || (*action == Action::Request && rule.action == Action::Publish)
            || (*action == Action::Describe && rule.action.is_on_topics());
        rule.has_tenant() && (rule.action == *action || is_implied)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, Issuer, Role};

    fn user(name: &str) -> Principal {
        Principal::user(name).unwrap()
    }

    fn role(name: &str, allow: &[&str], deny: &[&str]) -> Change {
        let allow = Rule::parse_all(allow).unwrap();
        Change::SetRole(name.into(), Role { allow, deny: Rule::parse_all(deny).unwrap() })
    }

    fn directory() -> Directory {
        let changes = vec![
            role("writer", &["publish:acme.*"], &[]),
            role("barred", &[], &["publish:acme.fees"]),
            role("tenant", &["publish:{tenant}.*"], &[]),
            Change::SetUser(user("ana"), ["writer".into()].into()),
            Change::SetUser(user("bob"), ["writer".into(), "barred".into()].into()),
            Change::SetUser(user("chief"), ["admin".into()].into()),
            Change::SetUser(user("former"), ["admin".into()].into()),
            Change::SetDisabled(user("former"), true),
        ];
        let mut directory = Directory::default().changed(changes).unwrap();

        let issuer = Issuer { tenant_claim: "org".to_owned(), ..Issuer::default() };
        directory.issuers.insert("shop".into(), Arc::new(issuer));
        for (group, role) in [("corp/ops", "admin"), ("shop/all", "tenant")] {
            directory.groups.insert(group.into(), Arc::new([role.into()].into()));
        }
        directory
    }

    #[test]
    fn holders_include_administrators_and_tenants_but_no_denied_or_disabled_user() {
        let permission = "publish:acme.fees".parse().unwrap();
        let Holders { users, groups } = directory().holders(&permission, &[user("root")].into());

        let users = Vec::from_iter(users.iter().map(|it| it.name.as_str()));
        assert_eq!(users, ["ana", "chief", "root"]);
        let groups = Vec::from_iter(groups.iter().map(|it| (&*it.name, it.depends_on_tenant)));
        assert_eq!(groups, [("corp/ops", false), ("shop/all", true)]);
    }

    #[test]
    fn a_user_may_govern_by_a_setting_a_role_or_a_group_of_its_issuer() {
        let may_govern = |name: &str| directory().may_govern(&user(name), &[user("root")].into());
        assert_eq!(["root", "chief", "corp/eve"].map(may_govern), [true; 3]);
        assert_eq!(["ana", "former", "shop/eve"].map(may_govern), [false; 3]);
    }
}
