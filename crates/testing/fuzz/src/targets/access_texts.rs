//! Tokens, SCRAM messages, rules and the names in certificates.

use quipu_access::{
    CertificateNames, Change, Directory, Names, Permission, Principal, Role, Rule, ScramChallenge,
    ScramHash, Token,
};
use quipu_tls::Certificate;

use crate::input::{joined, parts, text};
use crate::{Seed, Verdict};

pub(crate) fn run(input: &[u8]) -> Verdict {
    let certificate = Verdict::when(Certificate::parse(input).is_some());
    let [first, second] = parts(input);
    let (Some(first), Some(second)) = (text(first), text(second)) else { return certificate };
    certificate
        .or(Verdict::when(Token::parse(first).is_some()))
        .or(scram_exchange(first, second))
        .or(deny_wins(first, second))
        .or(mapped_names_have_a_prefix(first, second))
}

fn scram_exchange(first: &str, last: &str) -> Verdict {
    let challenge = ScramChallenge::new(ScramHash::Sha256, first.as_bytes(), "SERVER");
    Verdict::when(challenge.and_then(|challenge| challenge.finish(last.as_bytes())).is_ok())
}

/// A rule that is both allowed and denied allows nothing.
fn deny_wins(rule: &str, permission: &str) -> Verdict {
    let (Ok(rule), Ok(asked)) = (rule.parse::<Rule>(), permission.parse::<Permission>()) else {
        return Verdict::Refused;
    };
    assert_eq!(rule.to_string().parse::<Rule>().ok().as_ref(), Some(&rule));
    let user = Principal::user("fees").expect("the name is valid");
    let role = Role { allow: vec![rule.clone()], deny: vec![rule] };
    let changes = vec![
        Change::SetRole("both".into(), role),
        Change::SetUser(user.clone(), ["both".into()].into()),
    ];
    let Ok(directory) = Directory::default().changed(changes) else { return Verdict::Refused };
    let grants = directory.grants(&user, false, [].into());
    assert!(!grants.judge(asked.action, &asked.name).is_allowed());
    assert!(!grants.judge_prefix(asked.action, &asked.name).is_allowed());
    Verdict::Accepted
}

/// No mapping turns a name from an external CA into a name without a prefix, such as `admin`.
fn mapped_names_have_a_prefix(mappings: &str, name: &str) -> Verdict {
    let Ok(mappings) = CertificateNames::new("quipu", mappings) else { return Verdict::Refused };
    let dns_names = [name.to_owned()];
    let user = mappings.user(Names { common_name: Some(name), uris: &[], dns_names: &dns_names });
    assert!(user.as_ref().is_none_or(|user| user.as_str().contains('/')), "{user:?}");
    Verdict::when(user.is_some())
}

pub(crate) fn seeds() -> Vec<Seed> {
    let (_, token) = Token::generate(&[7; Token::RANDOM_BYTES]);
    let pair = |first: &str, second: &str| joined(&[first.as_bytes(), second.as_bytes()]);
    let scram_final = format!("c=biws,r=abcSERVER,p={}=", "A".repeat(43));
    vec![
        ("ok-token", pair(token.expose(), "")),
        ("ok-scram", pair("n,,n=fees,r=abc", &scram_final)),
        ("ok-prefix", pair("publish:court.*", "publish:court.case")),
        ("ok-user", pair("join:{user}-*", "join:fees-a")),
        ("ok-mapping", pair("cn:(.+) -> corp/$1", "admin")),
    ]
}
