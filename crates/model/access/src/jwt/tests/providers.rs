//! The tokens of real providers, reduced to the claims in which their kinds differ. Keycloak's are
//! from version 26.0.7. The others follow the documentation of their providers.

use super::*;

fn typed(typ: &str, changes: &Value) -> Result<VerifiedJwt, InvalidJwt> {
    let text = signed(&json!({"alg": "EdDSA", "typ": typ}), &claims(changes), by(1));
    check(&text, &issuer(), &own_key())
}

#[test]
fn access_tokens_of_real_providers_are_accepted() {
    for (provider, typ, claims) in [
        ("Keycloak", "JWT", json!({"typ": "Bearer", "sid": "1", "scope": "openid email profile"})),
        ("Keycloak 24", "JWT", json!({"typ": "Bearer", "nonce": "n"})),
        ("Entra ID", "JWT", json!({"ver": "2.0", "azp": "a", "idtyp": "app", "roles": ["r"]})),
        ("Azure AD B2C", "JWT", json!({"nonce": "n", "scp": "read"})),
        ("Okta", "", json!({"ver": 1, "cid": "c", "scp": ["openid"]})),
        ("Auth0", "JWT", json!({"gty": "client-credentials", "azp": "a"})),
        ("RFC 9068", "application/AT+JWT", json!({"client_id": "c"})),
        ("Cognito", "", json!({"token_use": "access"})),
        ("Kubernetes", "", json!({"sub": "system:serviceaccount:a:b", "kubernetes.io": {}})),
    ] {
        assert!(typed(typ, &claims).is_ok(), "{provider}");
    }
}

#[test]
fn id_refresh_and_logout_tokens_do_not_log_in() {
    let logout = json!({"http://schemas.openid.net/event/backchannel-logout": {}});
    for (typ, claims) in [
        ("JWT", json!({"typ": "ID", "azp": "quipu", "at_hash": "h", "sid": "1"})),
        ("JWT", json!({"typ": "Refresh", "scope": "openid"})),
        ("JWT", json!({"typ": "Offline", "scope": "offline_access"})),
        ("JWT", json!({"typ": "Logout", "events": logout})),
        ("JWT", json!({"events": logout})),
        ("logout+jwt", json!({})),
        ("", json!({"ver": 1, "idp": "i", "at_hash": "h"})),
        ("JWT", json!({"ver": "2.0", "c_hash": "h"})),
        ("JWT", json!({"ver": "2.0", "nonce": "n"})),
        ("", json!({"token_use": "id"})),
    ] {
        assert_rejected(typed(typ, &claims), "not an access token");
    }
}

#[test]
fn an_issuer_can_require_claims_and_their_values() {
    let requiring = |claim: &str| Issuer { required_claims: vec![claim.to_owned()], ..issuer() };
    for (required, good, bad) in [
        ("azp", json!({"azp": "a"}), json!({})),
        ("typ=Bearer", json!({"typ": "Bearer"}), json!({"typ": "access"})),
        ("/a/amr=mfa", json!({"a": {"amr": ["pwd", "mfa"]}}), json!({"a": {"amr": ["pwd"]}})),
        ("ver=1", json!({"ver": 1}), json!({})),
        ("at_hash", json!({"at_hash": "h", "nonce": "n"}), json!({})),
    ] {
        assert!(of_issuer(&requiring(required), &good).is_ok(), "{required}");
        assert_rejected(of_issuer(&requiring(required), &bad), required);
    }
}

#[test]
fn a_credential_without_a_groups_claim_has_the_deny_rules_of_all_groups() {
    let reader = Role { allow: Rule::parse_all(&["subscribe:*"]).unwrap(), deny: Vec::new() };
    let ana = Principal::user("corp/ana").unwrap();
    let changes = vec![
        Change::SetRole("reader".into(), reader),
        Change::SetUser(ana.clone(), ["reader".into()].into()),
    ];
    let directory = directory(&["inspect"], &["subscribe:sealed"]).changed(changes).unwrap();
    let unknown = with(&json!({})).unwrap();
    assert_rights(&directory, &unknown, &["subscribe:open"], &["subscribe:sealed", "inspect"]);
    assert_rights(&directory, &with(&json!({"groups": []})).unwrap(), &["subscribe:sealed"], &[]);
    assert!(directory.relevant(&ana, &unknown.claims).lacks_groups, "a browser token");
    let of_api_token = directory.grants(&ana, false, Arc::default());
    assert!(!of_api_token.judge(Action::Subscribe, "sealed").is_allowed());
    let lifted = directory.changed(vec![Change::DeleteGroup("corp/clerks".into())]).unwrap();
    assert_rights(&lifted, &unknown, &["subscribe:sealed"], &[]);
}

#[test]
fn scopes_limit_a_jwt_under_both_usual_names_and_a_named_scope_claim_is_required() {
    for (scope, scp) in [("openid", "publish:a"), ("quipu/publish:a other/publish:b", "")] {
        let jwt = with(&json!({"groups": "clerks", "scope": scope, "scp": [scp]})).unwrap();
        assert_rights(&directory(&["publish:*"], &[]), &jwt, &["publish:a"], &["publish:b"]);
    }
    let named = Issuer { scope_claim: "permissions".into(), ..issuer() };
    assert!(of_issuer(&named, &json!({"permissions": []})).is_ok());
    assert_rejected(of_issuer(&named, &json!({})), "requires the claim permissions");
}

#[test]
fn an_address_is_a_name_only_if_it_is_verified_however_its_claim_is_named() {
    let login = |claim: &str, claims: Value| {
        of_issuer(&Issuer { name_claim: claim.into(), ..issuer() }, &claims)
    };
    for it in [true, false] {
        for (claim, claims) in [
            ("/email", json!({"email": "a@b", "email_verified": it})),
            ("/user/email", json!({"user": {"email": "a@b", "email_verified": it}})),
            ("https://x/email", json!({"https://x/email": "a@b", "email_verified": it})),
            ("name", json!({"name": "a@b", "email": "A@b", "email_verified": it})),
            ("mail", json!({"mail": "a@b", "email_verified": it})),
            ("phone_number", json!({"phone_number": "+1", "phone_number_verified": it})),
        ] {
            assert_eq!(login(claim, claims).is_ok(), it, "{claim}");
        }
    }
    assert_rejected(login("email", json!({"email": "a@b"})), "email_verified");
    assert!(login("name", json!({"name": "a", "email": "a@b", "email_verified": false})).is_ok());
}

#[test]
fn a_token_that_is_bound_to_a_key_does_not_work_as_a_bearer_token() {
    assert_rejected(with(&json!({"typ": "DPoP", "cnf": {"jkt": "k"}})), "bound to a key");
    assert_rejected(with(&json!({"cnf": {"x5t#S256": "c"}})), "bound to a key");
}
