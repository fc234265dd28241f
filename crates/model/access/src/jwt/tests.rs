mod console;
mod providers;
mod review;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256,
    RSA_PSS_SHA256, RsaKeyPair, RsaPublicKeyComponents,
};
use aws_lc_rs::{hmac, rsa};
use serde_json::json;

use super::*;
use crate::{Change, Directory, Parent, Permission, Token, TokenId, TokenRecord};

const ISS: &str = "https://login.example.org";
const EXP_MS: i64 = 2_000_000;

fn encoded(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

fn own_key() -> Value {
    json!({"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": encoded(pair(1).public_key())})
}

fn set_of(key: &Value) -> String {
    json!({"keys": [key]}).to_string()
}

fn issuer() -> Issuer {
    let (audiences, tenant_claim) = (vec!["quipu".into()], "/org/id".into());
    Issuer { iss: ISS.into(), audiences, tenant_claim, ..Issuer::default() }
}

/// Valid claims with these changes. `null` removes a claim.
fn claims(changes: &Value) -> String {
    let mut all = json!({"iss": ISS, "aud": "quipu", "sub": "ana", "exp": EXP_MS / 1_000});
    let object = all.as_object_mut().unwrap();
    object.extend(changes.as_object().unwrap().clone());
    object.retain(|_, value| !value.is_null());
    all.to_string()
}

fn signed(header: &Value, claims: &str, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let message = format!("{}.{}", encoded(header.to_string()), encoded(claims));
    format!("{message}.{}", encoded(sign(message.as_bytes())))
}

fn with_alg(alg: &str, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    signed(&json!({"alg": alg, "kid": "k"}), &claims(&json!({})), sign)
}

fn by(seed: u8) -> impl Fn(&[u8]) -> Vec<u8> {
    move |message: &[u8]| pair(seed).sign(message).as_ref().to_vec()
}

fn check(text: &str, issuer: &Issuer, key: &Value) -> Result<VerifiedJwt, InvalidJwt> {
    Jwt::parse(text)?.verify("corp", issuer, &KeySet::parse(set_of(key).as_bytes()).unwrap())
}

fn of_issuer(issuer: &Issuer, changes: &Value) -> Result<VerifiedJwt, InvalidJwt> {
    let text = signed(&json!({"alg": "EdDSA", "kid": "k"}), &claims(changes), by(1));
    check(&text, issuer, &own_key())
}

fn with(changes: &Value) -> Result<VerifiedJwt, InvalidJwt> {
    of_issuer(&issuer(), changes)
}

#[track_caller]
fn assert_rejected(result: Result<VerifiedJwt, InvalidJwt>, reason: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

/// The group `corp/clerks` has a role with these rules.
fn directory(allow: &[&str], deny: &[&str]) -> Directory {
    let role =
        Role { allow: Rule::parse_all(allow).unwrap(), deny: Rule::parse_all(deny).unwrap() };
    let changes = vec![
        Change::SetRole("clerk".into(), role),
        Change::SetIssuer("corp".into(), Arc::new(issuer())),
        Change::SetGroup("corp/clerks".into(), ["clerk".into()].into()),
    ];
    Directory::default().changed(changes).unwrap()
}

#[track_caller]
fn assert_rights(directory: &Directory, jwt: &VerifiedJwt, allowed: &[&str], denied: &[&str]) {
    let scopes = Arc::clone(&jwt.scopes);
    let grants = directory.grants_with(&jwt.principal, false, scopes, Some(&jwt.claims));
    for (texts, expected) in [(allowed, true), (denied, false)] {
        for text in texts {
            let Permission { action, name } = text.parse().unwrap();
            assert_eq!(grants.judge(action, &name).is_allowed(), expected, "{text}");
        }
    }
}

#[test]
fn each_algorithm_is_accepted_only_with_its_own_key_case_59() {
    let (random, rsa) = (SystemRandom::new(), RsaKeyPair::generate(rsa::KeySize::Rsa2048).unwrap());
    let by_rsa = |alg: &str, is_pss: bool| {
        with_alg(alg, |message| {
            let mut signature = vec![0; rsa.public_modulus_len()];
            let padding = if is_pss { &RSA_PSS_SHA256 } else { &RSA_PKCS1_SHA256 };
            rsa.sign(padding, &random, message, &mut signature).unwrap();
            signature
        })
    };
    let ec = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let texts = [
        by_rsa("RS256", false),
        by_rsa("PS256", true),
        with_alg("ES256", |message| ec.sign(&random, message).unwrap().as_ref().to_vec()),
        with_alg("EdDSA", by(1)),
    ];
    let RsaPublicKeyComponents::<Vec<u8>> { n, e } = rsa.public_key().into();
    let (x, y) = ec.public_key().as_ref()[1..].split_at(32);
    let rsa_key = |alg: &str| json!({"kty": "RSA", "kid": "k", "alg": alg, "n": encoded(&n), "e": encoded(&e)});
    let keys = [
        rsa_key("RS256"),
        rsa_key("PS256"),
        json!({"kty": "EC", "crv": "P-256", "kid": "k", "x": encoded(x), "y": encoded(y)}),
        own_key(),
    ];
    for (of_text, text) in texts.iter().enumerate() {
        for (of_key, key) in keys.iter().enumerate() {
            assert_eq!(check(text, &issuer(), key).is_ok(), of_text == of_key, "{of_text} {key}");
        }
    }
    let only_rsa = Issuer { algorithms: vec![Algorithm::Rs256], ..issuer() };
    assert_rejected(of_issuer(&only_rsa, &json!({})), "does not allow EdDSA");
}

#[test]
fn none_and_shared_secrets_are_never_accepted_cases_56_to_58() {
    for alg in ["none", "None", ""] {
        assert_rejected(check(&with_alg(alg, |_| Vec::new()), &issuer(), &own_key()), "algorithm");
    }
    let public = pair(1).public_key().as_ref().to_vec();
    let secret = hmac::Key::new(hmac::HMAC_SHA256, &public);
    let text = with_alg("HS256", |message| hmac::sign(&secret, message).as_ref().to_vec());
    let oct = json!({"kty": "oct", "kid": "k", "k": encoded(&public)});
    for key in [&own_key(), &oct] {
        assert_rejected(check(&text, &issuer(), key), "algorithm");
    }
    assert_eq!(KeySet::parse(set_of(&oct).as_bytes()), Ok(KeySet::default()));
}

#[test]
fn exp_is_required_and_both_times_have_30_s_of_leeway_cases_60_to_62() {
    let jwt = with(&json!({"nbf": 1_000.5})).unwrap();
    assert_eq!((jwt.expires_ms, jwt.ends_ms()), (EXP_MS, EXP_MS + 30_000));
    assert!(jwt.is_early(970_499) && !jwt.is_early(970_500));
    for exp in [json!(null), json!("2000"), json!(-1), json!(1e300)] {
        assert_rejected(with(&json!({"exp": exp})), "claim exp");
    }
    assert_rejected(with(&json!({"nbf": "soon"})), "claim nbf");
}

#[test]
fn audience_issuer_and_key_must_match_exactly_cases_63_to_65() {
    assert!(with(&json!({"aud": ["account", "quipu"]})).is_ok());
    for aud in [json!(null), json!("Quipu"), json!([]), json!(["other"]), json!(7)] {
        assert_rejected(with(&json!({"aud": aud})), "claim aud");
    }
    assert_rejected(with(&json!({"iss": format!("{ISS}/")})), "claim iss");
    assert_rejected(check(&with_alg("EdDSA", by(2)), &issuer(), &own_key()), "signature");
}

#[test]
fn extensions_repeated_claims_and_keys_in_the_header_are_rejected_cases_66_to_68() {
    let valid = claims(&json!({}));
    for name in ["crit", "jku", "x5u", "jwk"] {
        let mut header = json!({"alg": "EdDSA", "kid": "k"});
        header[name] = own_key();
        assert_rejected(check(&signed(&header, &valid, by(1)), &issuer(), &own_key()), name);
    }
    for again in [r#"{"sub":"admin","#, r#"{"s\u0075b":"admin","#] {
        let twice = signed(&json!({"alg": "EdDSA"}), &valid.replacen('{', again, 1), by(1));
        assert_rejected(check(&twice, &issuer(), &own_key()), "twice");
    }
}

#[test]
fn a_key_id_is_optional_and_an_unknown_one_is_reported_as_such() {
    let verify = |header: Value| {
        check(&signed(&header, &claims(&json!({})), by(1)), &issuer(), &own_key()).map(drop)
    };
    assert_eq!(verify(json!({"alg": "EdDSA"})), Ok(()));
    assert_eq!(verify(json!({"alg": "EdDSA", "kid": "next"})), Err(InvalidJwt::UnknownKey));
}

#[test]
fn an_issuer_with_unsafe_settings_is_rejected_case_70() {
    let mut private = own_key();
    private["d"] = "secret".into();
    let weak = json!({"kty": "RSA", "n": encoded([1; 128]), "e": "AQAB"});
    for (name, invalid, reason) in [
        ("a", Issuer { keys_url: "http://example.org/keys".into(), ..issuer() }, "https://"),
        ("a", Issuer { iss: "http://example.org".into(), ..issuer() }, "https://"),
        ("a", Issuer { audiences: Vec::new(), ..issuer() }, "audiences"),
        ("a", Issuer { keys: set_of(&private), ..issuer() }, "private key"),
        ("a", Issuer { keys: set_of(&weak), ..issuer() }, "no signing key"),
        ("a", Issuer { keys: " ".repeat(40_000), ..issuer() }, "the limit"),
        ("a", Issuer { keys_token_file: "token".into(), ..issuer() }, "absolute"),
        ("a", issuer(), "already has the iss"),
        ("node", issuer(), "prefix"),
        ("a/b", issuer(), "prefix"),
        ("", issuer(), "prefix"),
    ] {
        let change = Change::SetIssuer(name.into(), Arc::new(invalid));
        let error = directory(&[], &[]).changed(vec![change]).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_name_gets_the_prefix_and_odd_names_and_tenants_are_rejected_cases_73_to_75() {
    let jwt = with(&json!({"sub": "admin"})).unwrap();
    assert_eq!(jwt.principal.as_str(), "corp/admin");
    assert_rights(&directory(&["govern"], &[]), &jwt, &[], &["govern", "describe:a"]);
    for sub in [json!("a\nb"), json!("a/b"), json!("*"), json!(""), json!(null), json!(7)] {
        assert_rejected(with(&json!({"sub": sub})), "claim sub");
    }
    for tenant in [json!("*"), json!("a.b"), json!(""), json!("__audit"), json!(["a.b"])] {
        assert_rejected(with(&json!({"org": {"id": tenant}})), "not a tenant");
    }
    let by_email = Issuer { name_claim: "email".into(), ..issuer() };
    let login = |it: bool| of_issuer(&by_email, &json!({"email": "a@b", "email_verified": it}));
    assert_eq!(login(true).unwrap().principal.as_str(), "corp/a@b");
    assert_rejected(login(false), "email_verified");
}

#[test]
fn scopes_grant_only_if_the_issuer_may_and_never_more_than_events_case_76() {
    let directory = directory(&[], &["publish:sealed"]);
    let scope = "openid govern delete:* subscribe:__audit publish:sealed scope:publish:FeeUpdated";
    let changes = json!({"scope": scope, "groups": ["clerks"]});
    assert_rights(&directory, &with(&changes).unwrap(), &[], &["publish:FeeUpdated"]);
    assert_rights(
        &directory,
        &of_issuer(&Issuer { may_grant: true, ..issuer() }, &changes).unwrap(),
        &["publish:FeeUpdated", "describe:FeeUpdated"],
        &["govern", "delete:a", "subscribe:__audit", "publish:sealed", "publish:a"],
    );
}

#[test]
fn scopes_limit_the_roles_of_a_group_and_a_malformed_one_is_not_skipped() {
    let directory = directory(&["publish:*"], &[]);
    let member = |scope: Value| with(&json!({"groups": "clerks", "scope": scope}));
    assert_rights(&directory, &member(json!("openid backup:read")).unwrap(), &["publish:b"], &[]);
    let limited = member(json!(["publish:a"])).unwrap();
    assert_rights(&directory, &limited, &["publish:a"], &["publish:b"]);
    assert_rejected(member(json!("publish:a*b")), "claim scope");
}

#[test]
fn the_tenant_claim_is_a_text_or_a_list_of_one() {
    let login = |claim: &Value| with(&json!({"org": {"id": claim}}));
    for (claim, tenant) in
        [(json!("north"), Some("north")), (json!(["north"]), Some("north")), (json!(null), None)]
    {
        assert_eq!(login(&claim).unwrap().claims.tenant.as_deref(), tenant, "{claim}");
    }

    assert_rejected(login(&json!([])), "has 0 tenants");
    assert_rejected(login(&json!(["north", "south"])), "has 2 tenants");
    for claim in [json!(7), json!([7]), json!({"north": {}})] {
        assert_rejected(login(&claim), "claim /org/id");
    }
}

#[test]
fn the_tenant_fills_rules_and_without_one_they_allow_nothing_and_deny_all_case_102() {
    let directory = directory(&["publish:{tenant}.*", "alter:*"], &["alter:{tenant}.x"]);
    let member = |org: Value| with(&json!({"groups": ["clerks"], "org": org})).unwrap();
    assert_rights(
        &directory,
        &member(json!({"id": "north"})),
        &["publish:north.a", "alter:south.x"],
        &["publish:south.a", "publish:northern.a", "alter:north.x"],
    );
    assert_rights(&directory, &member(json!(null)), &[], &["publish:.a", "alter:south.x"]);
}

#[test]
fn groups_follow_their_issuer_and_their_roles_and_survive_storage() {
    let directory = directory(&["inspect"], &[]);
    let stored = serde_json::to_string(&directory).unwrap();
    assert_eq!(serde_json::from_str::<Directory>(&stored).unwrap(), directory);
    let changed = |change| directory.changed(vec![change]);
    assert!(changed(Change::DeleteRole("clerk".into())).unwrap().groups["corp/clerks"].is_empty());
    assert!(changed(Change::DeleteIssuer("corp".into())).unwrap().groups.is_empty());
    for name in ["clerks", "corp/", "other/clerks", "corp/a\n"] {
        assert!(changed(Change::SetGroup(name.into(), [].into())).is_err(), "{name}");
    }
    let disable = |name| changed(Change::SetDisabled(Principal::user(name).unwrap(), true));
    assert!(disable("corp/ana").is_ok() && disable("other/ana").is_err());
}

fn token(number: u8, parent: Option<Parent>) -> (TokenId, Change) {
    let (Token { id, digest }, _) = Token::generate(&[number; Token::RANDOM_BYTES]);
    let record = TokenRecord {
        user: Principal::user("corp/ana").unwrap(),
        digest,
        scopes: Arc::default(),
        created_ms: number.into(),
        expires_ms: None,
        is_revoked: false,
        parent,
        creator: None,
        scram: None,
    };
    (id, Change::AddToken(id, record))
}

#[test]
fn a_browser_token_is_revoked_with_its_parent_case_88() {
    let user = Change::SetUser(Principal::user("corp/ana").unwrap(), [].into());
    let (parent, add_parent) = token(1, None);
    let before = directory(&[], &[]).changed(vec![user, add_parent]).unwrap();
    let of_jwt = || Parent::Jwt { issuer: issuer().digest(), claims: Arc::default() };
    let set = |issuer| Change::SetIssuer("corp".into(), Arc::new(issuer));
    for (parent, ending) in [
        (Parent::Token(parent), Change::RevokeToken(parent)),
        (of_jwt(), Change::DeleteIssuer("corp".into())),
        (of_jwt(), set(Issuer { may_grant: true, ..issuer() })),
    ] {
        let (id, add) = token(2, Some(parent));
        let added = before.changed(vec![add.clone(), set(issuer())]).unwrap();
        assert!(!added.tokens[&id].is_revoked);
        assert!(added.changed(vec![ending.clone()]).unwrap().tokens[&id].is_revoked);
        assert!(before.changed(vec![ending, add]).is_err());
    }
}

#[test]
fn the_eleventh_browser_token_of_a_principal_replaces_its_oldest() {
    let (ids, changes): (Vec<_>, Vec<_>) =
        (0..11).map(|number| token(number, Some(Parent::Certificate))).unzip();
    let directory = Directory::default().changed(changes).unwrap();
    assert_eq!(directory.tokens.into_keys().collect::<Vec<_>>(), ids[1..]);
}
