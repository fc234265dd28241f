//! The messages and the keys of SCRAM.

use super::*;
use crate::Token;

fn challenge(first: &str) -> Result<ScramChallenge, &'static str> {
    ScramChallenge::new(ScramHash::Sha256, first.as_bytes(), "SERVER")
}

/// `PROOF` in the final message stands for a proof of the right length.
fn exchange(first: &str, last: &str) -> Result<ScramProof, &'static str> {
    let last = last.replace("PROOF", &STANDARD.encode([0_u8; 32]));
    challenge(first)?.finish(last.as_bytes())
}

#[test]
fn the_exchange_of_rfc_7677_succeeds_only_with_its_password() {
    let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
    let first = ClientFirst::parse("n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap();
    let server_nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    let nonce = format!("rOprNGfwEbeRWgbNEkqO{server_nonce}");

    let challenge = ScramChallenge::with_salt(ScramHash::Sha256, first, server_nonce, &salt);
    assert_eq!(challenge.message(), format!("r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"));

    let last = format!("c=biws,r={nonce},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
    let proof = challenge.finish(last.as_bytes()).unwrap();
    let response = proof.verify(&ScramKeys::with_salt(b"pencil", &salt));
    assert_eq!(response.as_deref(), Some("v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="));
    assert_eq!(proof.verify(&ScramKeys::with_salt(b"pen", &salt)), None);
}

#[test]
fn the_salt_and_the_iterations_of_stored_keys_do_not_change() {
    let challenge = challenge("n,,n=fees,r=abc").unwrap();
    assert_eq!(
        challenge.message(),
        "r=abcSERVER,s=z95IIlwoYUJlbyCXBt9SYln2kQwQL2/8zm5CTsTtQrU=,i=4096"
    );
}

/// HMAC replaces a key that is longer than a block by its hash, and a token is that long.
#[test]
fn the_stored_hash_of_a_token_is_not_a_password() {
    let (token, secret) = Token::generate(&[7; Token::RANDOM_BYTES]);
    let password = secret.expose().as_bytes();
    let plain_hash = ScramHash::Sha256.digest(password);
    let stored_key = |password: &[u8]| ScramHash::Sha256.derive(password, b"salt").stored;
    assert_eq!(stored_key(plain_hash.as_ref()), stored_key(password));

    let stored = serde_json::to_string(&token.digest).unwrap();
    assert!(!stored.contains(&quipu_types::hex(plain_hash.as_ref())));
}

#[test]
fn the_variations_of_clients_are_accepted() {
    for (first, last, user) in [
        ("y,,n=fees,r=abc", "c=eSws,r=abcSERVER,p=PROOF", "fees"),
        ("n,a=fees,n=fees,r=abc", "c=bixhPWZlZXMs,r=abcSERVER,p=PROOF", "fees"),
        ("n,a=fees,n=fees,r=abc", "c=biws,r=abcSERVER,p=PROOF", "fees"),
        ("n,,n=fees,r=abc", "c=biws,r=abcabcSERVER,p=PROOF", "fees"),
        ("n,,n=fees,r=abc,tokenauth=false", "c=biws,r=abcSERVER,x=1,p=PROOF", "fees"),
        ("n,,n=corp/a=3D2C=2C,r=abc", "c=biws,r=abcSERVER,p=PROOF", "corp/a=2C,"),
    ] {
        assert_eq!(exchange(first, last).unwrap().user(), user, "{first} {last}");
    }
}

#[test]
fn a_bad_first_message_gets_no_challenge() {
    let too_long = format!("n,,n=fees,r={}", "a".repeat(MESSAGE_BYTES_MAX));
    for first in [
        "",
        "n,,n=fees",
        "n,,n=fees,r=",
        "n,,n=fees,r=a\0b",
        "n,,m=required,n=fees,r=abc",
        "p=tls-unique,,n=fees,r=abc",
        "n,a=admin,n=fees,r=abc",
        "n,,n=fe=2Des,r=abc",
        "n,,n=fees=,r=abc",
        too_long.as_str(),
    ] {
        assert!(challenge(first).is_err(), "{first}");
    }
}

#[test]
fn a_bad_final_message_gives_no_proof() {
    for last in [
        "",
        "c=biws,r=abcSERVER",
        "c=biws,r=abcSERVER,p=",
        "c=biws,r=abcSERVER,p=AAAA",
        "c=biws,r=abcSERVER,p=PROOF,x=1",
        "c=biws,r=abc,p=PROOF",
        "c=biws,r=abcOTHER,p=PROOF",
        "c=biws,r=xyzabcSERVER,p=PROOF",
        "c=eSws,r=abcSERVER,p=PROOF",
    ] {
        assert!(exchange("n,,n=fees,r=abc", last).is_err(), "{last}");
    }
}
