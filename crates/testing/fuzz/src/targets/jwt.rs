//! JWTs and key sets. The target signs each header and each set of claims, because no mutation would
//! otherwise get past the signature.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use quipu_access::{Action, Directory, Issuer, Jwt, KeySet};

use crate::input::{joined, parts, text};
use crate::{Seed, Verdict};

pub(crate) fn run(input: &[u8]) -> Verdict {
    let [header, claims, other] = parts(input);
    let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("the seed has 32 bytes");
    let x = BASE64.encode(pair.public_key());
    let own = format!(r#"{{"keys":[{{"kty":"OKP","crv":"Ed25519","kid":"k","x":"{x}"}}]}}"#);
    let own = KeySet::parse(own.as_bytes()).expect("the key set is valid");
    let issuer = Issuer {
        iss: "i".to_owned(),
        audiences: vec!["quipu".to_owned()],
        tenant_claim: "/org/id".to_owned(),
        may_grant: true,
        ..Issuer::default()
    };
    let verify = |text: &str, keys: &KeySet| Jwt::parse(text)?.verify("corp", &issuer, keys);
    let message = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let signed = format!("{message}.{}", BASE64.encode(pair.sign(message.as_bytes())));
    // The last part has never seen the key, whether it is read as a JWT or as a key set.
    assert!(text(other).is_none_or(|forged| verify(forged, &own).is_err()));
    assert!(KeySet::parse(other).ok().is_none_or(|keys| verify(&signed, &keys).is_err()));
    let Ok(jwt) = verify(&signed, &own) else { return Verdict::Refused };
    assert!(jwt.principal.as_str().starts_with("corp/"), "{jwt:?}");
    let grants =
        Directory::default().grants_with(&jwt.principal, false, jwt.scopes, Some(&jwt.claims));
    for (action, name) in
        [(Action::Inspect, ""), (Action::Delete, "a"), (Action::Subscribe, "__audit")]
    {
        assert!(!grants.judge(action, name).is_allowed(), "{grants:?}");
    }
    Verdict::Accepted
}

pub(crate) fn seeds() -> Vec<Seed> {
    let header: &[u8] = br#"{"alg":"EdDSA","kid":"k"}"#;
    let least: &[u8] = br#"{"iss":"i","aud":"quipu","sub":"ana","exp":2000}"#;
    let most: &[u8] = br#"{"iss":"i","aud":["a","quipu"],"sub":"ana","exp":2000.5,"nbf":1,"groups":["clerks"],"org":{"id":"north"},"scope":"openid govern delete:a subscribe:__audit subscribe:{tenant}*"}"#;
    let keys: &[u8] = br#"{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"k","use":"sig","x":"WGZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmY"},{"kty":"RSA","alg":"RS256","n":"AQAB","e":"AQAB"}]}"#;
    let unsigned: &[u8] = b"eyJhbGciOiJFZERTQSJ9.eyJpc3MiOiJpIn0.AAAA";
    vec![
        ("ok-least", joined(&[header, least, unsigned])),
        ("ok-most", joined(&[header, most, keys])),
    ]
}
