//! The changes of issuers and their users that an administrator may make.

use super::*;
use crate::Change::{DeleteGroup, DeleteIssuer, DeleteRole, DeleteUser, SetDisabled, SetUser};

fn user(name: &str) -> Principal {
    Principal::user(name).unwrap()
}

fn set_issuer(name: &str, issuer: Issuer) -> Change {
    Change::SetIssuer(name.into(), Arc::new(issuer))
}

/// The prefix `pki` is reserved.
fn reviewed(directory: &Directory, changes: Vec<Change>) -> Result<Directory, String> {
    let all = directory.reviewed(changes, |it| it == "pki").map_err(|it| it.to_string())?;
    Ok(directory.changed(all).unwrap())
}

/// The role `clerk` has a deny rule. `corp/clerks`, `corp/ben` and `local` have that role.
fn restricted() -> Directory {
    let mut changes = vec![SetDisabled(user("corp/leaver"), true)];
    for name in ["corp/ben", "corp/leaver", "local", "leaver"] {
        changes.push(SetUser(user(name), ["clerk".into()].into()));
    }
    changes.push(SetDisabled(user("leaver"), true));
    directory(&["subscribe:*"], &["subscribe:sealed"]).changed(changes).unwrap()
}

#[test]
fn no_deletion_lifts_a_deny_rule_or_admits_a_disabled_user() {
    let (directory, granting) = (restricted(), Issuer { may_grant: true, ..issuer() });
    for (changes, reason) in [
        (vec![DeleteRole("clerk".into())], "lift its deny rules from corp/ben"),
        (vec![DeleteGroup("corp/clerks".into())], "lift the deny rules of role clerk"),
        (vec![DeleteUser(user("corp/ben"))], "lift the deny rules of role clerk"),
        (vec![DeleteUser(user("leaver"))], "is disabled"),
        (vec![set_issuer("corp", granting), DeleteIssuer("corp".into())], "issuer suspend"),
    ] {
        let error = reviewed(&directory, changes).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    for changes in [
        vec![Change::SetRole("clerk".into(), Role::default()), DeleteRole("clerk".into())],
        vec![Change::SetGroup("corp/clerks".into(), [].into()), DeleteGroup("corp/clerks".into())],
        vec![SetDisabled(user("leaver"), false), DeleteUser(user("leaver"))],
        vec![DeleteUser(user("local"))],
    ] {
        reviewed(&directory, changes).unwrap();
    }
}

#[test]
fn an_issuer_that_is_deleted_and_set_again_has_no_rights_and_the_same_disabled_users() {
    let changes = vec![DeleteIssuer("corp".into()), set_issuer("corp", issuer())];
    let directory = reviewed(&restricted(), changes).unwrap();
    let ben = with(&json!({"sub": "ben", "groups": ["clerks"]})).unwrap();
    assert_rights(&directory, &ben, &[], &["subscribe:sealed", "subscribe:open"]);
    let leaver = &directory.users[&user("corp/leaver")];
    assert!(leaver.is_disabled && leaver.roles.is_empty());
    assert!(directory.users.contains_key(&user("local")));
}

#[test]
fn a_new_issuer_gets_neither_a_reserved_prefix_nor_existing_users() {
    let directory =
        Directory::default().changed(vec![SetUser(user("old/ana"), [].into())]).unwrap();
    let set = |name: &str| reviewed(&directory, vec![set_issuer(name, issuer())]);
    assert!(set("pki").unwrap_err().contains("auth.certificate-names"));
    assert!(set("old").unwrap_err().contains("user old/ana exists"));
    set("ol").unwrap();
}

#[test]
fn a_suspended_issuer_rejects_its_jwts_until_it_is_resumed() {
    let suspend = |it: bool| Change::SetSuspended("corp".into(), it);
    let before = restricted();
    let suspended = before.changed(vec![suspend(true), set_issuer("corp", issuer())]).unwrap();
    assert_rejected(of_issuer(&suspended.issuers["corp"], &json!({})), "suspended");
    let resumed = suspended.changed(vec![suspend(false)]).unwrap();
    assert!(of_issuer(&resumed.issuers["corp"], &json!({})).is_ok());
    assert_eq!((&resumed.groups, &resumed.users), (&before.groups, &before.users));
    assert_ne!(resumed.issuers, before.issuers, "nodes discard the keys of a changed issuer");
}

#[test]
fn a_browser_token_does_not_escape_a_deny_rule_of_a_group_that_is_set_later() {
    let parent = Parent::Jwt { issuer: issuer().digest(), claims: Arc::default() };
    let (id, add) = token(1, Some(parent));
    let directory = restricted().changed(vec![add]).unwrap();
    for (role, is_revoked) in [("viewer", false), ("clerk", true)] {
        let set = Change::SetGroup("corp/trainees".into(), [role.into()].into());
        assert_eq!(reviewed(&directory, vec![set]).unwrap().tokens[&id].is_revoked, is_revoked);
    }
}

#[test]
fn two_issuers_share_tenants_only_if_each_has_its_own_role_for_them() {
    let corp = directory(&["subscribe:{tenant}.*"], &[]);
    let town = Issuer { iss: "https://town.example.org".into(), ..issuer() };
    let give = |role: &str| Change::SetGroup("town/clerks".into(), [role.into()].into());
    let without_tenants = Issuer { tenant_claim: String::new(), ..town.clone() };
    let harmless =
        reviewed(&corp, vec![set_issuer("town", without_tenants), give("clerk")]).unwrap();
    let town = set_issuer("town", town);
    for (directory, changes) in [
        (&corp, vec![town.clone(), give("clerk")]),
        (&corp, vec![town.clone(), SetUser(user("town/ana"), ["clerk".into()].into())]),
        (&harmless, vec![town.clone()]),
    ] {
        let error = reviewed(directory, changes).unwrap_err();
        assert!(error.contains("would both have role clerk"), "{error}");
    }
    let copy = Change::SetRole("copy".into(), Role::clone(&corp.roles["clerk"]));
    reviewed(&corp, vec![town.clone(), copy, give("copy")]).unwrap();
    let flawed = harmless.changed(vec![town]).unwrap();
    reviewed(&flawed, vec![SetDisabled(user("town/ana"), true)]).unwrap();
}

#[test]
fn a_keycloak_role_has_deny_rules_only_if_the_issuer_names_its_client() {
    let by_roles = Issuer { groups_claim: "/realm_access/roles".into(), ..issuer() };
    let of_client = Issuer { required_claims: vec!["azp=portal".into()], ..by_roles.clone() };
    let by_roles = set_issuer("corp", by_roles);
    let allowing = reviewed(&directory(&["inspect"], &[]), vec![by_roles.clone()]).unwrap();
    let deny = Change::SetRole("clerk".into(), Role::clone(&restricted().roles["clerk"]));
    for error in [reviewed(&allowing, vec![deny]), reviewed(&restricted(), vec![by_roles])] {
        assert!(error.unwrap_err().contains("escape the deny rules of user group corp/clerks"));
    }
    reviewed(&restricted(), vec![set_issuer("corp", of_client)]).unwrap();
}
