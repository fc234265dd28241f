//! The ID tokens of the console's client.

use super::*;

fn console() -> Issuer {
    Issuer { console_client: "ui".into(), ..issuer() }
}

#[test]
fn only_an_id_token_that_was_issued_to_the_console_is_for_the_console() {
    let both = ["quipu", "ui"];
    for (claims, expected) in [
        (json!({"aud": "ui", "nonce": "n"}), Some(true)),
        (json!({"aud": "ui", "nonce": "n", "azp": "ui", "typ": "ID", "at_hash": "h"}), Some(true)),
        (json!({"aud": both, "nonce": "n", "azp": "ui", "scope": "openid"}), Some(true)),
        (json!({"aud": both, "azp": "ui", "typ": "Bearer"}), Some(false)),
        (json!({"aud": both, "azp": "portal"}), Some(false)),
        (json!({"aud": both, "nonce": "n"}), None),
        (json!({"aud": both, "nonce": "n", "azp": "portal", "typ": "ID"}), None),
        (json!({"aud": "ui"}), None),
        (json!({"aud": "ui", "nonce": "n", "typ": "Bearer"}), None),
        (json!({"aud": "ui", "nonce": "n", "typ": "Refresh"}), None),
        (json!({"aud": "ui", "nonce": "n", "events": {}}), None),
    ] {
        let verified = of_issuer(&console(), &claims);
        assert_eq!(verified.ok().map(|it| it.is_for_console), expected, "{claims}");
    }
    assert_rejected(with(&json!({"aud": "", "nonce": "n"})), "the claim aud");
}

#[test]
fn an_id_token_needs_the_required_claims_that_describe_or_limit_the_person() {
    let token = json!({"aud": "ui", "nonce": "n"});
    let requiring = |claim: &str| Issuer { required_claims: vec![claim.to_owned()], ..console() };
    for claim in ["azp=portal", "typ=Bearer", "scope"] {
        assert!(of_issuer(&requiring(claim), &token).is_ok(), "{claim}");
    }
    for claim in ["amr=mfa", "scope=quipu"] {
        assert_rejected(of_issuer(&requiring(claim), &token), claim);
    }
    let limited = Issuer { scope_claim: "rights".into(), ..console() };
    assert_rejected(of_issuer(&limited, &token), "rights");
}

#[test]
fn the_console_client_is_no_audience() {
    assert!(console().check("corp").is_ok());
    assert!(Issuer { console_client: "quipu".into(), ..issuer() }.check("corp").is_err());
}
