//! Computes the changes of roles, users, issuers and user groups that a topology file requires.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use quipu_client::{AccessChange, Admin, Issuer, Role, User, UserGroup};

use super::super::topology::Topology;
use super::{Change, Plan, Planned, Step, differences};

const ROLE: &str = "role";
const USER: &str = "user";
const ISSUER: &str = "issuer";
const GROUP: &str = "user group";

/// The lists or values of an item, by key.
type Lists = BTreeMap<String, String>;

fn lists<const N: usize>(named: [(&str, &Vec<String>); N]) -> Lists {
    let joined = |list: &Vec<String>| {
        let mut sorted = list.clone();
        sorted.sort();
        sorted.dedup();
        sorted.join(" ")
    };
    named
        .into_iter()
        .filter(|(_, list)| !list.is_empty())
        .map(|(key, list)| (key.to_owned(), joined(list)))
        .collect()
}

fn of_role(role: &Role) -> (String, Lists) {
    (role.name.clone(), lists([("allow", &role.allow), ("deny", &role.deny)]))
}

fn of_user(user: &User) -> (String, Lists) {
    (user.name.clone(), lists([("roles", &user.roles)]))
}

fn of_group(group: &UserGroup) -> (String, Lists) {
    (group.name.clone(), lists([("roles", &group.roles)]))
}

fn of_issuer(it: &Issuer) -> (String, Lists) {
    // Keys and certificates are too long to be shown.
    let summary = |text: &str| match text.trim() {
        "" => String::new(),
        text => {
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(text);
            format!("({} bytes, hash {hash:016x})", text.len())
        }
    };
    let values = [
        ("iss", it.iss.clone()),
        ("keysUrl", it.keys_url.clone()),
        ("keys", summary(&it.keys)),
        ("ca", summary(&it.ca)),
        ("keysTokenFile", it.keys_token_file.clone()),
        ("nameClaim", it.name_claim.clone()),
        ("groupsClaim", it.groups_claim.clone()),
        ("tenantClaim", it.tenant_claim.clone()),
        ("scopeClaim", it.scope_claim.clone()),
        ("consoleClient", it.console_client.clone()),
        ("mayGrant", if it.may_grant { "true" } else { "" }.to_owned()),
        ("suspended", if it.is_suspended { "true" } else { "" }.to_owned()),
    ];
    let mut all = lists([
        ("audiences", &it.audiences),
        ("algorithms", &it.algorithms),
        ("requiredClaims", &it.required_claims),
    ]);
    let set = values.into_iter().filter(|(_, value)| !value.is_empty());
    all.extend(set.map(|(key, value)| (key.to_owned(), value)));
    (it.name.clone(), all)
}

impl Plan {
    /// Adds the changes of issuers and user groups, and returns the deletions for pruning.
    fn compare_issuers(
        &mut self,
        (known, groups): &(Vec<Issuer>, Vec<UserGroup>),
        topology: &Topology,
    ) -> Vec<Planned> {
        let mut issuers: BTreeMap<_, _> = known.iter().map(of_issuer).collect();
        let mut groups: BTreeMap<_, _> = groups.iter().map(of_group).collect();
        for mut issuer in topology.issuers.iter().flatten().cloned().map(Issuer::from) {
            issuer.is_suspended |= known.iter().any(|it| it.name == issuer.name && it.is_suspended);
            let after = of_issuer(&issuer);
            self.set(ISSUER, after, &mut issuers, AccessChange::SetIssuer(Box::new(issuer)));
        }
        for group in topology.groups.iter().flatten().cloned().map(UserGroup::from) {
            self.set(GROUP, of_group(&group), &mut groups, AccessChange::SetGroup(group));
        }

        // A declared user group keeps its issuer, even if the file does not declare that.
        let is_used = |issuer: &String| {
            let prefix = format!("{issuer}/");
            topology.groups.iter().flatten().any(|group| group.name.starts_with(&prefix))
        };
        let groups = groups.into_keys().filter(|_| topology.groups.is_some()).map(|name| {
            super::deletion(GROUP, &name, |it| Step::Access(AccessChange::DeleteGroup(it)))
        });
        let issuers = issuers.into_keys().filter(|it| topology.issuers.is_some() && !is_used(it));
        let issuers = issuers.map(|name| {
            super::deletion(ISSUER, &name, |it| Step::Access(AccessChange::DeleteIssuer(it)))
        });
        groups.chain(issuers).collect()
    }

    /// Adds the changes of roles and users. A kind for which the file has no list is left alone, so
    /// that pruning with a file of topics deletes no user.
    pub(super) async fn compare_access(
        &mut self,
        admin: &Admin,
        topology: &Topology,
        is_pruned: bool,
    ) -> quipu_client::Result<()> {
        let has_issuers = topology.issuers.is_some() || topology.groups.is_some();
        if topology.roles.is_none() && topology.users.is_none() && !has_issuers {
            return Ok(());
        }

        let (roles, users) = admin.list_access().await?;
        let logins = admin.list_issuers().await?;
        let mut roles: BTreeMap<_, _> =
            roles.iter().filter(|role| !role.is_built_in).map(of_role).collect();
        let first = self.changes.len();
        for role in topology.roles.iter().flatten().cloned().map(Role::from) {
            self.set(ROLE, of_role(&role), &mut roles, AccessChange::SetRole(role));
        }
        // A new issuer must be set before its users.
        let of_issuers = self.compare_issuers(&logins, topology);
        let (of_users, kept) = self.compare_users(&users, topology);

        // A user or user group that stays keeps its roles, even those that the file does not declare.
        let is_used = |role: &String| {
            kept.iter().any(|user| user.roles.contains(role))
                || topology.groups.iter().flatten().any(|group| group.roles.contains(role))
        };
        let roles = roles.into_keys().filter(|role| topology.roles.is_some() && !is_used(role));
        let roles = roles.map(|name| {
            super::deletion(ROLE, &name, |it| Step::Access(AccessChange::DeleteRole(it)))
        });
        if is_pruned {
            self.check_issuers_stay(&of_issuers, &kept);
        }
        self.prune(of_users.into_iter().chain(of_issuers).chain(roles), is_pruned);

        let steps = self.changes[first..].iter();
        let changes = steps.filter_map(|it| {
            if let Step::Access(change) = &it.step { Some(change.clone()) } else { None }
        });
        match admin.preview_change_access(changes.collect()).await {
            Err(error) if error.is_unavailable() => return Err(error),
            Err(error) => {
                let others = if has_issuers { "or users, issuers or groups" } else { "and users" };
                self.refuse("roles", others, error.to_string());
            }
            Ok(()) => {}
        }
        Ok(())
    }

    /// Adds the changes of users. Returns the deletions for pruning, and the users that are declared
    /// or disabled. Deleting a disabled user would admit its certificates and JWTs again.
    fn compare_users(&mut self, known: &[User], topology: &Topology) -> (Vec<Planned>, Vec<User>) {
        let mut present: BTreeMap<_, _> = known.iter().map(of_user).collect();
        let disabled = known.iter().filter(|user| user.is_disabled);
        let disabled: BTreeMap<_, _> = disabled.map(|user| (&user.name, user)).collect();
        let mut kept: Vec<_> = topology.users.iter().flatten().cloned().map(User::from).collect();

        for user in &kept {
            self.set(USER, of_user(user), &mut present, AccessChange::SetUser(user.clone()));
            if user.is_disabled && !disabled.contains_key(&user.name) {
                let after = Lists::from([("disabled".to_owned(), "true".to_owned())]);
                let name = user.name.clone();
                let details = differences(&Lists::new(), &after);
                self.changes.push(Planned {
                    step: Step::Access(AccessChange::DisableUser(name.clone())),
                    change: Change { kind: USER, name, action: "change", details },
                });
            }
        }

        let mut deletions = Vec::new();
        for name in present.into_keys() {
            if let Some(user) = disabled.get(&name) {
                kept.push(User::clone(user));
            } else if topology.users.is_some() {
                let step = |it| Step::Access(AccessChange::DeleteUser(it));
                deletions.push(super::deletion(USER, &name, step));
            }
        }
        (deletions, kept)
    }

    /// Refuses a declared user that would be deleted together with its issuer.
    fn check_issuers_stay(&mut self, deletions: &[Planned], kept: &[User]) {
        for issuer in deletions.iter().map(|it| &it.change).filter(|it| it.kind == ISSUER) {
            let prefix = format!("{}/", issuer.name);
            for user in kept.iter().filter(|it| !it.is_disabled && it.name.starts_with(&prefix)) {
                let why = "pruning would delete it with its issuer: declare both, or neither";
                self.refuse(USER, &user.name, why.to_owned());
            }
        }
    }

    /// Plans the change for one declared item, and removes the item from `present`.
    fn set(
        &mut self,
        kind: &'static str,
        (name, after): (String, Lists),
        present: &mut BTreeMap<String, Lists>,
        change: AccessChange,
    ) {
        let before = present.remove(&name);
        if before.as_ref() == Some(&after) {
            self.unchanged += 1;
            return;
        }

        let action = if before.is_none() { "create" } else { "change" };
        let details = differences(&before.unwrap_or_default(), &after);
        self.changes.push(Planned {
            change: Change { kind, name, action, details },
            step: Step::Access(change),
        });
    }
}
