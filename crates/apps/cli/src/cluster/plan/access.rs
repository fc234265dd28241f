//! Computes the changes of roles, users, issuers and user groups that a topology file requires.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use quipu_client::{
    AccessChange, Admin, Issuer, IssuersAndGroups, Role, RolesAndUsers, User, UserGroup,
};

use super::super::topology::Topology;
use super::{Action, Change, Plan, Planned, Step, Undeclared, deletion, differences};

const ROLE: &str = "role";
const USER: &str = "user";
const ISSUER: &str = "issuer";
const GROUP: &str = "user group";

/// The fields of an item as texts, by key. Empty fields are omitted.
type Fields = BTreeMap<String, String>;

/// Formats lists so that their order and repetitions do not count as differences.
fn list_fields<const N: usize>(lists: [(&str, &Vec<String>); N]) -> Fields {
    let mut fields = Fields::new();
    for (key, list) in lists {
        if list.is_empty() {
            continue;
        }
        let mut values = list.clone();
        values.sort();
        values.dedup();
        fields.insert(key.to_owned(), values.join(" "));
    }
    fields
}

fn role_fields(role: &Role) -> (String, Fields) {
    (role.name.clone(), list_fields([("allow", &role.allow), ("deny", &role.deny)]))
}

fn user_fields(user: &User) -> (String, Fields) {
    (user.name.clone(), list_fields([("roles", &user.roles)]))
}

fn group_fields(group: &UserGroup) -> (String, Fields) {
    (group.name.clone(), list_fields([("roles", &group.roles)]))
}

fn issuer_fields(issuer: &Issuer) -> (String, Fields) {
    // Keys and certificates are too long to print, so compare and show their length and hash.
    let summary = |text: &str| match text.trim() {
        "" => String::new(),
        text => {
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(text);
            format!("({} bytes, hash {hash:016x})", text.len())
        }
    };
    let values = [
        ("iss", issuer.iss.clone()),
        ("keysUrl", issuer.keys_url.clone()),
        ("keys", summary(&issuer.keys)),
        ("ca", summary(&issuer.ca)),
        ("keysTokenFile", issuer.keys_token_file.clone()),
        ("nameClaim", issuer.name_claim.clone()),
        ("groupsClaim", issuer.groups_claim.clone()),
        ("tenantClaim", issuer.tenant_claim.clone()),
        ("scopeClaim", issuer.scope_claim.clone()),
        ("consoleClient", issuer.console_client.clone()),
        ("mayGrant", if issuer.may_grant { "true" } else { "" }.to_owned()),
        ("suspended", if issuer.is_suspended { "true" } else { "" }.to_owned()),
    ];
    let mut fields = list_fields([
        ("audiences", &issuer.audiences),
        ("algorithms", &issuer.algorithms),
        ("requiredClaims", &issuer.required_claims),
    ]);
    for (key, value) in values {
        if !value.is_empty() {
            fields.insert(key.to_owned(), value);
        }
    }
    (issuer.name.clone(), fields)
}

impl Plan {
    /// Adds the changes of issuers and user groups, and returns the deletions for pruning.
    fn compare_issuers(
        &mut self,
        known: &[Issuer],
        groups: &[UserGroup],
        topology: &Topology,
    ) -> Vec<Planned> {
        let mut issuers: BTreeMap<_, _> = known.iter().map(issuer_fields).collect();
        let mut groups: BTreeMap<_, _> = groups.iter().map(group_fields).collect();
        for mut issuer in topology.issuers.iter().flatten().cloned().map(Issuer::from) {
            issuer.is_suspended |= known.iter().any(|it| it.name == issuer.name && it.is_suspended);
            let after = issuer_fields(&issuer);
            self.compare_item(
                ISSUER,
                after,
                &mut issuers,
                AccessChange::SetIssuer(Box::new(issuer)),
            );
        }
        for group in topology.groups.iter().flatten().cloned().map(UserGroup::from) {
            self.compare_item(
                GROUP,
                group_fields(&group),
                &mut groups,
                AccessChange::SetGroup(group),
            );
        }

        // A declared user group keeps its issuer, even if the file does not declare the issuer.
        let is_used = |issuer: &String| {
            let prefix = format!("{issuer}/");
            topology.groups.iter().flatten().any(|group| group.name.starts_with(&prefix))
        };
        let mut deletions = Vec::new();
        if topology.groups.is_some() {
            for name in groups.into_keys() {
                deletions
                    .push(deletion(GROUP, &name, |it| Step::Access(AccessChange::DeleteGroup(it))));
            }
        }
        if topology.issuers.is_some() {
            for name in issuers.into_keys().filter(|name| !is_used(name)) {
                deletions.push(deletion(ISSUER, &name, |it| {
                    Step::Access(AccessChange::DeleteIssuer(it))
                }));
            }
        }
        deletions
    }

    /// Adds the changes of roles and users. A kind for which the file has no list is left alone, so
    /// that pruning with a file of topics deletes no user.
    pub(super) async fn compare_access(
        &mut self,
        admin: &Admin,
        topology: &Topology,
        undeclared: Undeclared,
    ) -> quipu_client::Result<()> {
        let has_issuers = topology.issuers.is_some() || topology.groups.is_some();
        if topology.roles.is_none() && topology.users.is_none() && !has_issuers {
            return Ok(());
        }

        let RolesAndUsers { roles, users } = admin.list_access().await?;
        let IssuersAndGroups { issuers, groups } = admin.list_issuers().await?;
        let mut roles: BTreeMap<_, _> =
            roles.iter().filter(|role| !role.is_built_in).map(role_fields).collect();
        let first_change = self.changes.len();
        for role in topology.roles.iter().flatten().cloned().map(Role::from) {
            self.compare_item(ROLE, role_fields(&role), &mut roles, AccessChange::SetRole(role));
        }
        // A new issuer must be set before its users.
        let issuer_deletions = self.compare_issuers(&issuers, &groups, topology);
        let (user_deletions, kept_users) = self.compare_users(&users, topology);

        // A user or user group that stays keeps its roles, even those that the file does not declare.
        let is_used = |role: &String| {
            kept_users.iter().any(|user| user.roles.contains(role))
                || topology.groups.iter().flatten().any(|group| group.roles.contains(role))
        };
        let role_deletions = roles
            .into_keys()
            .filter(|role| topology.roles.is_some() && !is_used(role))
            .map(|name| deletion(ROLE, &name, |it| Step::Access(AccessChange::DeleteRole(it))));
        if undeclared == Undeclared::Prune {
            self.check_issuers_stay(&issuer_deletions, &kept_users);
        }
        self.prune(
            user_deletions.into_iter().chain(issuer_deletions).chain(role_deletions),
            undeclared,
        );

        // The changes depend on each other, so the cluster validates them together.
        let mut changes = Vec::new();
        for planned in &self.changes[first_change..] {
            if let Step::Access(change) = &planned.step {
                changes.push(change.clone());
            }
        }
        if let Err(error) = admin.preview_change_access(changes).await {
            let other_kinds = if has_issuers { "or users, issuers or groups" } else { "and users" };
            self.add_failed_preview("roles", other_kinds, error)?;
        }
        Ok(())
    }

    /// Adds the changes of users. Returns the deletions for pruning, and the users that are declared
    /// or disabled. Deleting a disabled user would admit its certificates and JWTs again.
    fn compare_users(&mut self, known: &[User], topology: &Topology) -> (Vec<Planned>, Vec<User>) {
        let mut present: BTreeMap<_, _> = known.iter().map(user_fields).collect();
        let disabled: BTreeMap<_, _> =
            known.iter().filter(|user| user.is_disabled).map(|user| (&user.name, user)).collect();
        let mut kept_users: Vec<_> =
            topology.users.iter().flatten().cloned().map(User::from).collect();

        for user in &kept_users {
            self.compare_item(
                USER,
                user_fields(user),
                &mut present,
                AccessChange::SetUser(user.clone()),
            );
            if user.is_disabled && !disabled.contains_key(&user.name) {
                let after = Fields::from([("disabled".to_owned(), "true".to_owned())]);
                let name = user.name.clone();
                let details = differences(&Fields::new(), &after);
                self.changes.push(Planned {
                    step: Step::Access(AccessChange::DisableUser(name.clone())),
                    change: Change { kind: USER, name, action: Action::Change, details },
                });
            }
        }

        let mut deletions = Vec::new();
        for name in present.into_keys() {
            if let Some(user) = disabled.get(&name) {
                kept_users.push(User::clone(user));
            } else if topology.users.is_some() {
                deletions
                    .push(deletion(USER, &name, |it| Step::Access(AccessChange::DeleteUser(it))));
            }
        }
        (deletions, kept_users)
    }

    /// Refuses a declared user that would be deleted together with its issuer.
    fn check_issuers_stay(&mut self, deletions: &[Planned], kept_users: &[User]) {
        for issuer in deletions.iter().map(|it| &it.change).filter(|it| it.kind == ISSUER) {
            let prefix = format!("{}/", issuer.name);
            for user in
                kept_users.iter().filter(|it| !it.is_disabled && it.name.starts_with(&prefix))
            {
                let why = "pruning would delete it with its issuer: declare both, or neither";
                self.refuse(USER, &user.name, why.to_owned());
            }
        }
    }

    /// Plans the change for one declared item, and removes the item from `present`.
    fn compare_item(
        &mut self,
        kind: &'static str,
        (name, after): (String, Fields),
        present: &mut BTreeMap<String, Fields>,
        change: AccessChange,
    ) {
        let before = present.remove(&name);
        if before.as_ref() == Some(&after) {
            self.unchanged += 1;
            return;
        }

        let action = if before.is_none() { Action::Create } else { Action::Change };
        let details = differences(&before.unwrap_or_default(), &after);
        self.changes.push(Planned {
            change: Change { kind, name, action, details },
            step: Step::Access(change),
        });
    }
}
