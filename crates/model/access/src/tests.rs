use std::sync::Arc;

use crate::*;

fn user(name: &str) -> Principal {
    Principal::user(name).unwrap()
}

fn directory(allow: &[&str], deny: &[&str]) -> Directory {
    let role =
        Role { allow: Rule::parse_all(allow).unwrap(), deny: Rule::parse_all(deny).unwrap() };
    let changes =
        vec![Change::SetRole("r".into(), role), Change::SetUser(user("fees"), ["r".into()].into())];
    Directory::default().changed(changes).unwrap()
}

fn grants(allow: &[&str], deny: &[&str], scopes: &[&str]) -> Grants {
    directory(allow, deny).grants(&user("fees"), false, Rule::parse_all(scopes).unwrap().into())
}

#[track_caller]
fn assert_verdicts(grants: &Grants, allowed: &[&str], denied: &[&str]) {
    for (texts, expected) in [(allowed, true), (denied, false)] {
        for text in texts {
            let Permission { action, name } = text.parse().unwrap();
            assert_eq!(grants.judge(action, &name).is_allowed(), expected, "{text}");
        }
    }
}

fn token(number: u8, name: &str) -> (TokenId, Change) {
    let (Token { id, digest }, _) = Token::generate(&[number; Token::RANDOM_BYTES]);
    let (user, scopes, created_ms) = (user(name), Arc::default(), number.into());
    let record = TokenRecord {
        user,
        digest,
        scopes,
        created_ms,
        expires_ms: None,
        is_revoked: false,
        parent: None,
        creator: None,
        scram: None,
    };
    (id, Change::AddToken(id, record))
}

#[test]
fn without_a_rule_everything_is_denied() {
    let grants = grants(&[], &[], &[]);
    for action in Action::all() {
        assert_eq!(
            (grants.judge(action, "fees"), grants.judge(action, "")),
            (Verdict::NoRule, Verdict::NoRule)
        );
        assert!(!grants.has_any(action));
    }
}

#[test]
fn a_name_matches_exactly_or_by_prefix_and_case_matters() {
    assert_verdicts(
        &grants(
            &["publish:court.*", "publish:fees", "alter:*", r"join:a\*", "reset:caf\u{e9}"],
            &[],
            &[],
        ),
        &["publish:court.case", "publish:court.", "publish:fees", "join:a*", "reset:caf\u{e9}"],
        &[
            "publish:courthouse",
            "publish:Fees",
            "publish:fees2",
            "alter:__audit",
            "join:ab",
            "reset:cafe\u{301}",
        ],
    );
}

#[test]
fn a_request_is_allowed_by_its_subject_or_by_publish() {
    assert_verdicts(
        &grants(&["request:a/start", "request:a/signal.*", "publish:b"], &["request:b/undo"], &[]),
        &["request:a/start", "request:a/signal.paid", "describe:a", "request:b/cancel"],
        &["request:a/cancel", "request:ab/start", "request:b/undo", "publish:a", "subscribe:a"],
    );
    assert_verdicts(
        &grants(&["request:*"], &["publish:a", "request:b/*"], &[]),
        &["request:c/start", "describe:c"],
        &["request:a/start", "describe:a", "describe:b", "request:__audit/a", "describe:__audit"],
    );
    assert_verdicts(
        &grants(&["publish:a"], &[], &["request:a/start"]),
        &["request:a/start", "describe:a"],
        &["request:a/cancel", "publish:a"],
    );
}

#[test]
fn a_rule_for_requests_names_a_store_and_a_subject() {
    for name in ["a", "a/", "/start", "a/b/c", "a*/start", "a/start,cancel"] {
        assert!(format!("request:{name}").parse::<Rule>().is_err(), "{name}");
    }
}

#[test]
fn a_wildcard_allows_names_with_two_underscores_but_no_internal_topic() {
    assert_verdicts(
        &grants(&["publish:*", "subscribe:__*"], &[], &[]),
        &["publish:__debezium-heartbeat.shop", "subscribe:__debezium-heartbeat.shop"],
        &["publish:__audit", "subscribe:__audit", "subscribe:__audit.dlq", "subscribe:__quipu_x"],
    );
}

#[test]
fn an_issuer_may_grant_names_with_two_underscores_but_no_internal_topic() {
    let is_grantable = |text: &str| text.parse::<Rule>().unwrap().is_grantable();
    assert!(is_grantable("publish:__debezium-heartbeat.*") && is_grantable("publish:a.{tenant}"));
    assert!(!is_grantable("subscribe:__audit") && !is_grantable("subscribe:__{tenant}"));
}

#[test]
fn a_deny_rule_wins_and_also_removes_what_comes_with_its_action() {
    assert_verdicts(
        &grants(&["subscribe:*"], &["subscribe:sealed"], &[]),
        &["subscribe:a", "describe:a", "publish:a.dlq", "join:fees"],
        &[
            "subscribe:sealed",
            "describe:sealed",
            "subscribe:sealed.dlq",
            "publish:sealed.dlq",
            "publish:a",
            "delete:a.dlq",
            "join:sms",
        ],
    );
    assert_verdicts(
        &grants(&["govern"], &["delete:*"], &[]),
        &["operate", "join:x"],
        &["delete:a"],
    );
    assert_verdicts(&grants(&["operate"], &[], &[]), &["inspect"], &["govern", "describe:a"]);
}

#[test]
fn placeholders_stand_for_the_caller_and_an_unknown_tenant_is_never_allowed() {
    let allow = ["publish:{user}.*", "subscribe:{tenant}.*", "alter:*"];
    assert_verdicts(
        &grants(&allow, &["alter:{tenant}.x"], &[]),
        &["publish:fees.a"],
        &["publish:sms.a", "subscribe:.a", "subscribe:{tenant}.a", "alter:anything"],
    );
}

#[test]
fn subscribe_allows_creating_a_dead_letter_topic_but_does_not_include_create() {
    let reader = grants(&["subscribe:*"], &["subscribe:sealed", "create:b.dlq"], &[]);
    assert_verdicts(&reader, &[], &["create:a.dlq", "create:schema.a.dlq"]);
    let creates = |grants: &Grants, name| grants.judge_dead_letter_topic(name).is_allowed();
    assert!(creates(&reader, "a.dlq"));
    assert!(!["a", "b.dlq", "sealed.dlq"].into_iter().any(|name| creates(&reader, name)));
    assert!(!creates(&grants(&["publish:a"], &[], &[]), "a.dlq"));
    assert!(!creates(&grants(&["subscribe:a"], &[], &["describe:a"]), "a.dlq"));
}

#[test]
fn a_wildcard_in_a_deny_rule_matches_internal_topics() {
    for deny in ["subscribe:__*", "subscribe:*"] {
        assert_verdicts(&grants(&["subscribe:__audit"], &[deny], &[]), &[], &["subscribe:__audit"]);
    }
}

#[test]
fn a_denial_of_reading_or_seeing_a_topic_covers_its_dead_letters() {
    assert_verdicts(
        &grants(&["subscribe:*"], &["subscribe:a.dlq", "describe:b"], &[]),
        &["subscribe:a"],
        &["subscribe:a.dlq.dlq", "describe:b.dlq"],
    );
}

/// The grants of a user and a tenant that have the same name.
fn grants_of(name: &str, allow: &[&str], deny: &[&str]) -> Grants {
    Grants { principal: user(name), tenant: Some(name.into()), ..grants(allow, deny, &[]) }
}

#[test]
fn a_placeholder_allows_nothing_if_its_value_contains_the_character_after_it() {
    let allow = ["subscribe:{user}.*", "join:{tenant}-*", "publish:inbox.{user}"];
    let ana = grants_of("ana.smith-x", &allow, &[]);
    let denied = ["subscribe:ana.smith-x.results", "join:ana.smith-x-inbox"];
    assert_verdicts(&ana, &["publish:inbox.ana.smith-x"], &denied);
    let why = ana.explain(Verdict::NoRule, &denied[0].parse().unwrap());
    assert!(why.contains("subscribe:{user}.* does not apply"), "{why}");
    assert_verdicts(&grants_of("a-b", &allow, &[]), &["subscribe:a-b.c"], &["join:a-b-c"]);
    assert_verdicts(&grants_of("a.b", &["alter:*"], &["alter:{user}.*"]), &[], &["alter:a.b.c"]);
}

#[test]
fn an_explanation_names_the_rule_that_matches_no_topic_for_a_user_with_a_prefix() {
    let allow = ["subscribe:{user}.*", "join:{user}.*", "alter:*", "publish:*"];
    let deny = ["alter:{user}.*"];
    let scopes = ["alter:*", "publish:{user}.*"];
    let explain = |name: &str, text: &str| {
        let caller = Grants { principal: user(name), ..grants(&allow, &deny, &scopes) };
        let permission: Permission = text.parse().unwrap();
        caller.explain(caller.judge(permission.action, &permission.name), &permission)
    };

    for action in ["subscribe", "alter", "publish"] {
        let permission = format!("{action}:eve.a");
        let warning = format!("{action}:{{user}}.* matches no topic");
        assert!(explain("corp/eve", &permission).contains(&warning), "{action}");
        assert!(!explain("ana", &permission).contains(&warning), "{action}");
    }
    assert!(!explain("corp/eve", "join:eve.a").contains("matches no topic"));
}

#[test]
fn a_placeholder_without_a_separator_is_rejected_and_allows_nothing_if_it_is_stored() {
    for rule in ["publish:{user}*", "publish:{tenant}{user}"] {
        assert!(Rule::parse_allowing(&[rule]).is_err(), "{rule}");
        assert_verdicts(&grants_of("a", &[rule], &[]), &[], &["publish:aa"]);
    }
    Rule::parse_allowing(&["publish:{tenant}.{user}", "publish:{user}-*", "publish:*"]).unwrap();
}

#[test]
fn a_placeholder_does_not_stand_for_a_reserved_name() {
    let allow = [
        "delete:{tenant}.*",
        "join:{user}.*",
        "subscribe:{user}",
        "alter:__{tenant}",
        "alter:fees.{user}",
        "create:schema.{user}.*",
    ];
    for (name, denied) in [
        ("schema", "delete:schema.south.x-value"),
        ("quipu", "delete:quipu.canary"),
        ("quipu", "join:quipu.dlq"),
        ("__audit", "subscribe:__audit"),
        ("audit", "alter:__audit"),
        ("dlq", "alter:fees.dlq"),
    ] {
        let own = format!("create:schema.{name}.x");
        assert_verdicts(&grants_of(name, &allow, &[]), &[&own], &[denied]);
    }
    assert_verdicts(&grants_of("ana.dlq", &allow, &[]), &[], &["subscribe:ana.dlq"]);
    assert_verdicts(&grants_of("quipu.dlq", &allow, &[]), &[], &["join:quipu.dlq"]);
}

#[test]
fn scopes_limit_a_token_and_never_extend_it() {
    assert_verdicts(
        &grants(&["publish:*"], &[], &["publish:a", "describe:b", "subscribe:c"]),
        &["publish:a", "describe:b"],
        &["publish:b", "subscribe:c"],
    );
    let admin = Directory::default().grants(
        &user("admin"),
        true,
        Rule::parse_all(&["inspect"]).unwrap().into(),
    );
    assert_verdicts(&admin, &["inspect"], &["govern"]);
}

#[test]
fn a_prefix_is_allowed_only_if_every_name_under_it_is() {
    let grants = grants(&["alter:a.*", "alter:b", "alter:c.*"], &["alter:c.d.e"], &[]);
    for (prefix, expected) in
        [("a.", true), ("a.x", true), ("a", false), ("b", false), ("c.", false), ("c.x", true)]
    {
        assert_eq!(grants.judge_prefix(Action::Alter, prefix).is_allowed(), expected, "{prefix}");
    }
}

#[test]
fn no_rule_applies_to_an_administrator() {
    assert_verdicts(
        &directory(&[], &["govern"]).grants(&user("fees"), true, Arc::default()),
        &["govern"],
        &[],
    );
}

#[test]
fn malformed_rules_and_names_are_rejected() {
    for rule in [
        "publish:a*b",
        "publish",
        "publish:",
        "eat:a",
        "govern:x",
        "publish:a,b",
        "join:{x}",
        "join:a\\",
        "join:a\n",
    ] {
        assert!(rule.parse::<Rule>().is_err(), "{rule}");
    }
    for name in
        ["", "anonymous", "node/1", "rules/a", "a/b/c", "/a", "a/", "a b", "a*", &"a".repeat(256)]
    {
        assert!(Principal::user(name).is_err(), "{name}");
    }
}

#[test]
fn a_token_with_one_wrong_letter_is_not_a_token() {
    let (token, text) = Token::generate(&[7; Token::RANDOM_BYTES]);
    assert_eq!(Token::parse(text.expose()), Some(token));
    for at in 0..text.expose().len() {
        let mut wrong = text.expose().to_owned();
        wrong.replace_range(at..=at, if &text.expose()[at..=at] == "1" { "2" } else { "1" });
        assert_eq!(Token::parse(&wrong), None, "{wrong}");
    }
}

#[test]
fn deleting_a_user_revokes_its_tokens_and_a_retry_does_not_revive_them() {
    let (id, add) = token(1, "fees");
    let again = Change::SetUser(user("fees"), [].into());
    let changes = vec![add.clone(), Change::DeleteUser(user("fees")), again, add];
    let directory = directory(&[], &[]).changed(changes).unwrap();
    assert!(directory.tokens[&id].is_revoked);
    let stored = serde_json::to_string(&directory).unwrap();
    assert_eq!(serde_json::from_str::<Directory>(&stored).unwrap(), directory);
}

#[test]
fn a_revoked_token_makes_space_for_a_new_one() {
    let full =
        directory(&[], &[]).changed((0..100).map(|it| token(it, "fees").1).collect()).unwrap();
    assert!(full.changed(vec![token(100, "fees").1]).is_err());
    let changed =
        full.changed(vec![Change::RevokeToken(token(5, "fees").0), token(100, "fees").1]).unwrap();
    assert!(changed.tokens.len() == 100 && !changed.tokens.contains_key(&token(5, "fees").0));
}

#[test]
fn an_expired_token_makes_space_for_a_new_one() {
    let expiring = |number| {
        let Change::AddToken(id, record) = token(number, "fees").1 else { unreachable!() };
        Change::AddToken(id, TokenRecord { expires_ms: Some(150), ..record })
    };
    let full = directory(&[], &[]).changed((0..100).map(expiring).collect()).unwrap();
    assert!(full.changed(vec![token(149, "fees").1]).is_err());
    assert_eq!(full.changed(vec![token(150, "fees").1]).unwrap().tokens.len(), 100);
}

#[test]
fn a_name_from_an_external_ca_always_gets_a_prefix() {
    let mappings =
        CertificateNames::new("prod", "dns:([a-z]{1,3})\\.svc -> k8s/$1,cn:(.+) -> corp/$1")
            .unwrap();
    let of = |common_name, uri: &str, dns: &str| {
        let names = Names { common_name, uris: &[uri.to_owned()], dns_names: &[dns.to_owned()] };
        mappings.user(names).map(String::from)
    };
    assert_eq!(of(None, "spiffe://prod/user/fees", "").as_deref(), Some("fees"));
    assert_eq!(of(Some("admin"), "", "").as_deref(), Some("corp/admin"));
    assert_eq!(of(Some("admin"), "", "sms.svc").as_deref(), Some("k8s/sms"));
    for uri in [
        "spiffe://staging/user/fees",
        "spiffe://prod/user/corp/ana",
        "spiffe://prod/user/anonymous",
    ] {
        assert_eq!(of(None, uri, "sms.svc.example"), None, "{uri}");
    }
    assert_eq!(of(Some("a/b"), "", ""), None);
    for list in [
        "cn:(.+) -> $1",
        "cn:(.+) -> node/$1",
        "cn:(.+) -> $1/x",
        "o:(.+) -> a/$1",
        "cn:a)|(b -> a/b",
    ] {
        assert!(CertificateNames::new("prod", list).is_err(), "{list}");
    }
}
