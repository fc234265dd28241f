//! The relay behind Debian's package `pgbouncer`.

use std::path::Path;

use anyhow::Result;
use quipu_testkit::{not_run, signal, until};
use tokio::process::{Child, Command};
use tokio_postgres::Client;

use super::postgres::{self, PASSWORD, Postgres};
use super::{COUNT, INSERT, Shop, WAIT};

const PGBOUNCER: &str = "/usr/sbin/pgbouncer";

/// The mode of a pool, its size, and the relay's error. In a pool of size 1, the application is
/// certain to get the session that the relays have used.
const POOLS: [(&str, u32, Option<&str>); 4] = [
    ("session", 3, None),
    ("transaction", 1, None),
    ("transaction", 3, None),
    ("statement", 1, Some("use a pool in transaction or session mode")),
];

#[tokio::test]
async fn in_each_pool_mode_the_relay_works_or_refuses_and_changes_no_session() -> Result<()> {
    if postgres::skips_without_server() {
        return Ok(());
    }
    if !Path::new(PGBOUNCER).exists() {
        not_run("PgBouncer is not installed: run `apt-get install pgbouncer`");
        return Ok(());
    }

    let shop = Shop::start().await?;
    for (mode, size, refusal) in POOLS {
        let pool = format!("{mode}-{size}");
        let (_pooler, url) = start_pooler(&shop.postgres, mode, size)?;
        let application_url = format!("{url}?application_name=shop");
        let application = until("PgBouncer", WAIT, || postgres::connect(&application_url)).await?;
        let before = session_state(&application).await?;

        let rows = format!(
            "{INSERT} SELECT 'orders', '{pool}', i::text::bytea FROM generate_series(1, 3) i"
        );
        shop.postgres.execute(&rows).await?;
        // The lease outlasts the test, so a takeover shows that it was released.
        let line = format!("quipu outbox run --postgres {url} --timeout 1h");
        if let Some(advice) = refusal {
            assert!(shop.spawn(&line)?.exits(2).await?.contains(advice), "{pool}");
            assert!(shop.values(Some(&pool)).await?.is_empty(), "{pool}");
        } else {
            relay_and_hand_over(&shop, &line).await?;
            assert_eq!(shop.values(Some(&pool)).await?, ["1", "2", "3"], "{pool}");
        }
        assert_eq!(session_state(&application).await?, before, "{pool}");
    }
    Ok(())
}

/// Empties the table with an active relay and a standby, and stops one after the other.
async fn relay_and_hand_over(shop: &Shop, line: &str) -> Result<()> {
    let active = shop.spawn(line)?;
    active.logs("is active").await?;
    let standby = shop.spawn(line)?;
    standby.logs("standing by").await?;
    shop.postgres.shows(COUNT, "0").await?;
    assert!(!standby.output()?.contains("is active"));

    for mut relay in [active, standby] {
        relay.logs("is active").await?;
        signal::terminate(relay.pid()?)?;
        assert!(!relay.exits(0).await?.contains("; reconnecting"));
    }
    Ok(())
}

/// Returns the process and its URL.
fn start_pooler(postgres: &Postgres, mode: &str, size: u32) -> Result<(Child, String)> {
    let server_port = postgres.port;
    let port = quipu_runtime::free_ports(1)?[0].port();
    let settings = format!(
        "[databases]\n\
         postgres = host=127.0.0.1 port={server_port} user=shop password={PASSWORD}\n\
         [pgbouncer]\n\
         listen_addr = 127.0.0.1\n\
         listen_port = {port}\n\
         unix_socket_dir =\n\
         auth_type = any\n\
         pool_mode = {mode}\n\
         default_pool_size = {size}\n\
         server_round_robin = 1"
    );
    let script = format!("echo '{settings}' >pool.ini; exec {PGBOUNCER} pool.ini >pool.log 2>&1");
    let pooler = Command::from(postgres.command(&script)?).kill_on_drop(true).spawn()?;
    Ok((pooler, format!("postgres://shop@127.0.0.1:{port}/postgres")))
}

/// The settings, prepared statements and channels of a session, and all advisory locks.
async fn session_state(client: &Client) -> Result<Vec<String>> {
    let sql = "SELECT concat(name, '=', setting) FROM pg_settings
        UNION ALL SELECT statement FROM pg_prepared_statements
        UNION ALL SELECT pg_listening_channels()
        UNION ALL SELECT locktype FROM pg_locks WHERE locktype = 'advisory'
        ORDER BY 1";
    let rows = client.query_typed(sql, &[]).await?;
    Ok(rows.iter().map(|row| row.get::<_, String>(0)).collect())
}
