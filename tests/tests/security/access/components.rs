//! Rules and sinks work with the login that the chart derives from their files.

use std::fs;
use std::process::Stdio;

use anyhow::{Result, ensure};
use axum::http::StatusCode;
use quipu_client::NewRecord;
use quipu_testkit::{metrics, read_all, until};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::process::Child;
use tokio::sync::watch;

use super::Site;
use super::commands::{quipu, try_quipu, with_token};
use crate::security::secured::WAIT;

const RULES: &str = "
- {when: Filed, if: event.data.amount > 1, then: [notices]}
- {id: yearly, cron: '0 0 1 1 *', then: [notices]}";

const SINKS: &str = "sinks:
- {name: copy, topics: [fees], topic: {to: copies}}
- name: hook
  topics: [fees]
  dead-letters: dlq.hook
  webhook: {url: 'http://RECEIVER', secret: whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=}";

const SCHEMA: &str =
    r#"{"type": "record", "name": "Fee", "fields": [{"name": "amount", "type": "int"}]}"#;
/// The amount 42, with the id of the first schema.
const FEE: [u8; 6] = [0, 0, 0, 0, 1, 84];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn components_have_the_rights_that_they_need_and_no_others() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    cases! {
        site;
        the_topology_hook_does_not_retry_a_refusal
        the_topology_hook_marks_only_the_users_that_it_declares
        rules_emit_and_store_ticks_and_dead_letters
        sinks_decode_copy_reject_and_skip_erased_events
        nothing_was_denied
        a_deleted_login_returns_with_the_same_limits
    }
    site.end();
    Ok(())
}

fn write(site: &Site, name: &str, text: &str) -> Result<()> {
    Ok(fs::write(site.secured.operator.home().join(name), text)?)
}

fn spawn(site: &Site, line: &str) -> Result<Child> {
    let args: Vec<&str> = line.split(' ').collect();
    let mut command = site.secured.operator.command(&args)?;
    command.env("QUIPU_SERVERS", site.secured.url()).env("QUIPU_TLS_CA", "certs/ca.crt");
    Ok(command.stderr(Stdio::inherit()).spawn()?)
}

/// Writes the token of a component to the file `token`. Checks that its role has exactly the
/// expected rules, and that the command for users prints the same.
async fn log_in(site: &Site, component: Value, command: &str, expected: &str) -> Result<()> {
    write(site, "component", &component.to_string())?;
    quipu(site, "kubernetes login component token --once 1h").await?;

    let roles = site.client.admin().list_access().await?.roles;
    ensure!(roles.iter().any(|role| role.allow.join(" ") == expected), "{roles:?}");
    let printed = quipu(site, command).await?;
    ensure!(printed.lines().eq(expected.split(' ')), "{printed}");
    Ok(())
}

async fn gets_an_event(site: &Site, topic: &str) -> Result<()> {
    until(topic, WAIT, async || {
        ensure!(!read_all(&site.client, topic).await?.is_empty(), "it is empty");
        Ok(())
    })
    .await
}

async fn the_topology_hook_does_not_retry_a_refusal(site: &Site) -> Result<()> {
    let keeping =
        |time| json!({"name": "wide", "partitions": 2, "config": {"retention-time": time}});
    for (is_used, topic, code, text) in [
        (false, json!({"name": "wide", "partitions": 2}), 0, "1 changes made"),
        (false, json!({"name": "wide", "partitions": 1}), 1, "cannot be applied"),
        (false, keeping("7d"), 0, "1 changes made"),
        (true, keeping("7m"), 1, "cannot be applied"),
        (true, keeping("8d"), 0, "1 changes made"),
    ] {
        if is_used {
            quipu(site, "pub wide event").await?;
        }
        let topology = json!({"apiVersion": "quipu/v1", "topics": [topic]});
        write(site, "topology", &topology.to_string())?;

        let hook = try_quipu(site, "kubernetes topology-hook topology");
        let ended = tokio::time::timeout(WAIT, hook).await??;
        ensure!(ended.code == Some(code) && ended.stderr.contains(text), "{ended:?}");
    }
    Ok(())
}

async fn the_topology_hook_marks_only_the_users_that_it_declares(site: &Site) -> Result<()> {
    quipu(site, "user set by-hand --role viewer").await?;
    write(site, "topology", "apiVersion: quipu/v1\nusers: [{name: ana, roles: [viewer]}]")?;
    quipu(site, "kubernetes topology-hook topology").await?;

    let users = site.client.admin().list_access().await?.users;
    let has = |name: &str, roles: &str| {
        users.iter().any(|user| user.name == name && user.roles.join(" ") == roles)
    };
    ensure!(has("ana", "chart.topology viewer") && has("by-hand", "viewer"), "{users:?}");
    Ok(())
}

async fn rules_emit_and_store_ticks_and_dead_letters(site: &Site) -> Result<()> {
    write(site, "rules.yaml", RULES)?;
    let component =
        json!({"id": "rules.a", "kind": "rules", "file": RULES, "topics": ["cases"], "group": "g"});
    let rights = "create:schedule.g join:g join:schedule.g publish:notices \
                  publish:schedule.g subscribe:cases subscribe:schedule.g";
    let args = "rules.yaml --topic cases --group g";
    log_in(site, component, &format!("rules rights {args} --wait"), rights).await?;
    let without_wait = quipu(site, &format!("rules rights {args}")).await?;
    ensure!(without_wait.contains("create:notices"), "{without_wait}");
    quipu(site, "topic create notices").await?;
    quipu(site, r#"pub cases {"amount":2} --type Filed --key a --create"#).await?;
    quipu(site, "pub cases {} --type Filed --key b").await?;

    let _rules = spawn(site, &format!("rules run {args} --wait --from start --token-file token"))?;

    for topic in ["notices", "cases.dlq", "schedule.g"] {
        gets_an_event(site, topic).await?;
    }
    Ok(())
}

async fn sinks_decode_copy_reject_and_skip_erased_events(site: &Site) -> Result<()> {
    // The receiver rejects the decoded event, and is too busy for any other.
    let (busy, mut was_busy) = watch::channel(false);
    let receiver = axum::Router::new().fallback(move |body: String| {
        let is_decoded = body.contains("amount");
        busy.send_modify(|it| *it |= !is_decoded);
        let status =
            if is_decoded { StatusCode::BAD_REQUEST } else { StatusCode::SERVICE_UNAVAILABLE };
        std::future::ready(status)
    });
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let file = SINKS.replace("RECEIVER", &listener.local_addr()?.to_string());
    tokio::spawn(axum::serve(listener, receiver).into_future());

    write(site, "sinks.yaml", &file)?;
    let component = json!({"id": "sinks.a", "kind": "sinks", "file": file});
    let rights = "create:dlq.hook join:sink.copy join:sink.hook publish:copies \
                  publish:dlq.hook subscribe:fees";
    log_in(site, component, "sink rights sinks.yaml", rights).await?;
    write(site, "fees-value.avsc", SCHEMA)?;
    for command in ["topic create fees", "topic create copies", "schema register fees-value.avsc"] {
        quipu(site, command).await?;
    }
    site.client.publish(NewRecord::new("fees", FEE.as_slice()).key("a")).await?;

    let address = quipu_runtime::free_ports(1)?[0];
    let _sinks =
        spawn(site, &format!("sink run sinks.yaml --token-file token --metrics {address}"))?;
    gets_an_event(site, "copies").await?;
    gets_an_event(site, "dlq.hook").await?;

    site.client.publish(NewRecord::new("fees", "held").key("b")).await?;
    drop(tokio::time::timeout(WAIT, was_busy.wait_for(|it| *it)).await??);
    quipu(site, "erase start --key b --topic fees --yes").await?;
    until("the erased event to be skipped", WAIT, async || {
        let page = metrics::scrape(address).await?;
        ensure!(page.lines().any(|it| it.contains("\"erased\"") && !it.ends_with(" 0")), "{page}");
        Ok(())
    })
    .await
}

async fn nothing_was_denied(site: &Site) -> Result<()> {
    let mut denials = site.client.admin().list_denials().await?.denials;
    denials.retain(|it| it.principal.starts_with("chart."));
    ensure!(denials.is_empty(), "{denials:?}");
    Ok(())
}

async fn a_deleted_login_returns_with_the_same_limits(site: &Site) -> Result<()> {
    write(site, "component", r#"{"id": "outbox.a", "kind": "outbox", "topics": ["fees"]}"#)?;
    quipu(site, "kubernetes login component token --once 2d").await?;
    quipu(site, "user delete chart.outbox.a --yes").await?;
    let file = site.secured.operator.home().join("token");
    let revoked = fs::read_to_string(&file)?;

    let admin = "--tls-cert certs/user-admin/tls.crt --tls-key certs/user-admin/tls.key";
    let _login = spawn(site, &format!("kubernetes login component token {admin}"))?;
    let token = until("a new token", WAIT, async || {
        let token = fs::read_to_string(&file)?;
        ensure!(token != revoked, "the file is unchanged");
        Ok(token)
    })
    .await?;

    for (right, code) in [("publish:fees", 0), ("publish:cases", 4), ("subscribe:fees", 4)] {
        let ended = with_token(site, &token, &format!("access test {right}")).await?;
        ensure!(ended.code == Some(code), "{right}: {ended:?}");
    }
    Ok(())
}
