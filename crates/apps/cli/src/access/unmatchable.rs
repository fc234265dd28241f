//! Warns of rules that cannot match for the users or user groups that hold their role.
//!
//! The checks follow a change that has succeeded, so a failed request does not fail the command.

use quipu_access::Rule;
use quipu_client::{Admin, Role};

use crate::output;

/// Checks a role that was set against the users and user groups that hold it.
pub(super) async fn check_role(admin: &Admin, role: &Role) {
    if rule_with_user_in_topic(role).is_some() {
        check_roles(admin, |other| other.name == role.name).await;
    }
}

/// Checks the selected roles against the users and user groups that hold them.
pub(crate) async fn check_roles(admin: &Admin, is_selected: impl Fn(&Role) -> bool) {
    let Ok(access) = admin.list_access().await else { return };
    let Ok(issuers) = admin.list_issuers().await else { return };

    for role in access.roles.iter().filter(|role| is_selected(role)) {
        let users = access.users.iter().map(|user| (&user.name, &user.roles));
        let groups = issuers.groups.iter().map(|group| (&group.name, &group.roles));
        let mut holders = users.chain(groups).filter(|(_, roles)| roles.contains(&role.name));
        if let Some(text) = holders.find_map(|(holder, _)| warning(role, holder)) {
            output::note(&text);
        }
    }
}

/// Checks the roles that a user or a user group was given.
pub(super) async fn check_holder(admin: &Admin, holder: &str, roles: &[String]) {
    if !has_prefix(holder) {
        return;
    }
    let Ok(access) = admin.list_access().await else { return };

    let held = access.roles.iter().filter(|role| roles.contains(&role.name));
    for text in held.filter_map(|role| warning(role, holder)) {
        output::note(&text);
    }
}

fn warning(role: &Role, holder: &str) -> Option<String> {
    if !has_prefix(holder) {
        return None;
    }
    let rule = rule_with_user_in_topic(role)?;
    Some(format!(
        "warning: the rule {rule} of role {} matches no topic for {holder}, because {{user}} \
         includes the prefix, and a topic name cannot contain /: name the topics or use {{tenant}}",
        role.name
    ))
}

fn has_prefix(holder: &str) -> bool {
    holder.contains('/')
}

/// Deny rules come first, because one that cannot match leaves topics open.
fn rule_with_user_in_topic(role: &Role) -> Option<Rule> {
    let texts = role.deny.iter().chain(&role.allow);
    texts.filter_map(|text| text.parse::<Rule>().ok()).find(Rule::has_user_in_topic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_prefixed_user_in_a_topic_name_causes_a_warning() {
        for (rule, holder, is_warned) in [
            ("subscribe:{user}.*", "corp/eve", true),
            ("subscribe:{user}.*", "eve", false),
            ("subscribe:{tenant}.*", "corp/eve", false),
            ("join:{user}.*", "corp/eve", false),
        ] {
            let allowing = Role { allow: vec![rule.to_owned()], ..Role::default() };
            let denying = Role { deny: vec![rule.to_owned()], ..Role::default() };
            for role in [allowing, denying] {
                assert_eq!(warning(&role, holder).is_some(), is_warned, "{role:?} of {holder}");
            }
        }
    }
}
