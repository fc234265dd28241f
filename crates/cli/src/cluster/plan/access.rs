//! Computes the changes of roles and users that a topology file requires.

use std::collections::BTreeMap;

use quipu_client::{AccessChange, Admin, Role, User};

use super::super::topology::Topology;
use super::{Change, Plan, Planned, Step, differences};

const ROLE: &str = "role";
const USER: &str = "user";

/// The lists of a role or a user, by key.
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

impl Plan {
    /// Adds the changes of roles and users. A kind for which the file has no list is left alone, so
    /// that pruning with a file of topics deletes no user.
    pub(super) async fn compare_access(
        &mut self,
        admin: &Admin,
        topology: &Topology,
        is_pruned: bool,
    ) -> quipu_client::Result<()> {
        if topology.roles.is_none() && topology.users.is_none() {
            return Ok(());
        }
        let (roles, users) = admin.list_access().await?;
        let mut roles: BTreeMap<_, _> =
            roles.iter().filter(|role| !role.is_built_in).map(of_role).collect();
        let mut users: BTreeMap<_, _> = users.iter().map(of_user).collect();
        let first = self.changes.len();
        for role in topology.roles.iter().flatten().cloned().map(Role::from) {
            self.set(ROLE, of_role(&role), &mut roles, AccessChange::SetRole(role));
        }
        for user in topology.users.iter().flatten().cloned().map(User::from) {
            self.set(USER, of_user(&user), &mut users, AccessChange::SetUser(user));
        }
        let steps = self.changes[first..].iter();
        let changes = steps.filter_map(|it| {
            if let Step::Access(change) = &it.step { Some(change.clone()) } else { None }
        });
        match admin.preview_change_access(changes.collect()).await {
            Err(error) if error.is_unavailable() => return Err(error),
            Err(error) => self.refuse("roles", "and users", error.to_string()),
            Ok(()) => {}
        }
        // A declared user keeps its roles, even those that the file does not declare.
        let declared = topology.users.iter().flatten();
        let is_used = |role: &String| declared.clone().any(|user| user.roles.contains(role));
        let users = users.into_keys().filter(|_| topology.users.is_some());
        let users = users.map(|name| {
            super::deletion(USER, &name, |it| Step::Access(AccessChange::DeleteUser(it)))
        });
        let roles = roles.into_keys().filter(|role| topology.roles.is_some() && !is_used(role));
        let roles = roles.map(|name| {
            super::deletion(ROLE, &name, |it| Step::Access(AccessChange::DeleteRole(it)))
        });
        if is_pruned {
            self.changes.extend(users.chain(roles));
        }
        Ok(())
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
