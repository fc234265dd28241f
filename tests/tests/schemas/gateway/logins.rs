//! TLS and tokens on the HTTP port.

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quipu_runtime::free_ports;
use serde_json::json;

use super::http::Http;
use crate::security::issuer::Key;
use crate::security::recorded;
use crate::security::secured::Secured;

const SCHEMA: &str = r#"{"schema":"\"string\""}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_http_port_requires_tls_and_has_only_the_rights_of_the_callers_token() -> Result<()> {
    let address = free_ports(1)?[0];
    let setting = format!("listeners.schema-registry={address}");
    let secured = Box::pin(Secured::start(1, &[&setting])).await?;
    secured.as_admin(&["role", "set", "ci", "--allow", "create:schema.fees"]).await?.good()?;
    secured.as_admin(&["user", "set", "ci", "--role", "ci"]).await?.good()?;
    let mut tokens = Vec::new();
    for user in ["ci", "admin"] {
        let created = secured.as_admin(&["token", "create", "--user", user]).await?.good()?;
        tokens.push(created.stdout.trim().to_owned());
    }
    let anonymous = Http { ca: Some(secured.path("ca.crt")), ..Http::new(address) };
    let [ci, admin] =
        [0, 1].map(|at| anonymous.with(&format!("authorization: Bearer {}", tokens[at])));

    let plain = Http::new(address).fails("GET /subjects", "", 400).await?;
    ensure!(plain.contains("https://"), "{plain}");
    // The administrator's request comes first, so that a login that outlived it would be noticed.
    let id = admin.ok("POST /subjects/secret/versions", SCHEMA).await?["id"].take();
    let wrong = anonymous.with("authorization: Bearer qt_wrong");
    for http in [&anonymous, &wrong] {
        http.fails("GET /schemas/types", "", 40_101).await?;
        http.fails(&format!("GET /schemas/ids/{id}"), "", 40_101).await?;
    }
    let challenge = anonymous.send("GET /", "").await?;
    ensure!(challenge.head.contains("www-authenticate: Basic"), "{challenge:?}");

    ci.ok("POST /subjects/fees/versions", SCHEMA).await?;
    ci.ok(&format!("GET /schemas/ids/{id}"), "").await?;
    ci.fails("POST /subjects/other/versions", SCHEMA, 40_301).await?;
    ci.fails("GET /subjects/secret/versions/1", "", 40_301).await?;
    ci.fails("DELETE /subjects/fees", "", 40_301).await?;
    ci.returns("GET /associations/resources/-/fees", "", json!([])).await?;
    let basic = STANDARD.encode(format!("ci:{}", tokens[0]));
    let basic = anonymous.with(&format!("authorization: Basic {basic}"));
    basic.returns("GET /subjects?subjectPrefix=:.:f", "", json!(["fees"])).await?;

    let key = Key::generate("only", "ES256");
    let keys = json!({"keys": [key.public()]}).to_string();
    std::fs::write(secured.operator.home().join("keys.json"), keys)?;
    let args = "issuer set corp --iss builds --audience quipu --keys keys.json --may-grant";
    secured.as_admin(&args.split(' ').collect::<Vec<_>>()).await?.good()?;
    for id in ["j1", "j2", "j1"] {
        let jwt = key.sign(&json!({
            "iss": "builds", "aud": "quipu", "sub": "ci", "exp": 1_u64 << 33, "jti": id,
            "scope": "describe:schema.fees", "picture": "x".repeat(8 << 10),
        }));
        let by_jwt = anonymous.with(&format!("authorization: Bearer {jwt}"));
        by_jwt.returns("GET /subjects", "", json!(["fees"])).await?;
    }
    let lines = recorded(&secured.client(secured.certificate("user-admin")).await?).await?;
    let records = lines.into_iter().map(|it| it.record);
    let logins = records.filter(|it| it.principal.as_deref() == Some("corp/ci"));
    let logins =
        Vec::from_iter(logins.filter_map(|it| Some(it.claimed_address? + " " + &it.detail?)));
    let expected = ["j1", "j2"].map(|id| format!(r#"127.0.0.1 sub "ci", jti "{id}""#));
    ensure!(logins == expected, "{logins:?}");

    secured.as_admin(&["user", "delete", "ci", "--yes"]).await?.good()?;
    ci.fails("GET /subjects", "", 40_101).await?;
    ensure!(tokens.iter().all(|token| !secured.cluster.tails().contains(token)));
    secured.cluster.end();
    Ok(())
}
