//! The outbox relay and the idempotent handler, on a real PostgreSQL.

#[expect(dead_code, reason = "its `main` runs only in the example program")]
#[path = "../../../examples/rust/billing.rs"]
mod billing;
mod pooler;
pub(super) mod postgres;
mod republish;

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, NewTopic, Record};
use quipu_events::{AnyEvent, Bus};
use quipu_testkit::{
    Cluster, ClusterOptions, SharedCluster, document, metrics, package_dir, quipu_binary, read_all,
    signal, until,
};
use tempfile::NamedTempFile;
use tokio::process::{Child, Command};

use postgres::{PASSWORD, Postgres};

const WAIT: Duration = Duration::from_secs(90);
const INSERT: &str = "INSERT INTO quipu_outbox (topic, key, payload)";
const COUNT: &str = "SELECT count(*) FROM quipu_outbox";

/// One node and a database.
struct Shop {
    cluster: Cluster,
    client: Client,
    postgres: Postgres,
}

/// A running command with its output.
struct Program(Child, NamedTempFile);

impl Shop {
    async fn empty() -> Result<Self> {
        let cluster = Cluster::start_with(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
        Ok(Self { client: cluster.client().await?, cluster, postgres: Postgres::start().await? })
    }

    /// With the outbox table, and the topic `orders` with one partition.
    async fn start() -> Result<Self> {
        let shop = Self::empty().await?;
        shop.client.admin().create_topic(NewTopic::new("orders").partitions(1)).await?;
        shop.postgres.execute(&shop.spawn("quipu outbox schema")?.exits(0).await?).await?;
        Ok(shop)
    }

    /// Starts a command line. Its first program replaces the shell, so that it gets the signals.
    fn spawn(&self, line: &str) -> Result<Program> {
        let (log, mut shell) = (NamedTempFile::new()?, Command::new("/bin/sh"));
        shell.args(["-c", &format!("exec env {line}")]).current_dir(self.postgres.dir());
        let path = format!("{}:/usr/bin:/bin", quipu_binary()?.with_file_name("").display());
        shell.env_clear().env("PATH", path).env("HOME", self.postgres.dir());
        shell.env("QUIPU_SERVERS", self.cluster.url()).env("DATABASE_URL", &self.postgres.url);
        shell.stdout(log.as_file().try_clone()?).stderr(log.as_file().try_clone()?);
        Ok(Program(shell.kill_on_drop(true).spawn()?, log))
    }

    fn relay(&self, options: &str) -> Result<Program> {
        self.spawn(&format!("quipu outbox run --postgres $DATABASE_URL {options}"))
    }

    /// Inserts a row, and waits until it is published and deleted.
    async fn relays(&self, text: &str) -> Result<()> {
        self.postgres.execute(&format!("{INSERT} VALUES ('orders', '{text}', '{text}')")).await?;
        self.postgres.shows(&format!("{COUNT} WHERE key = '{text}'"), "0").await?;
        ensure!(!self.values(Some(text)).await?.is_empty(), "{text} was not published");
        Ok(())
    }

    /// The values of one key in `orders`.
    async fn values(&self, key: Option<&str>) -> Result<Vec<String>> {
        let records = read_all(&self.client, "orders").await?;
        Ok(records
            .iter()
            .filter(|it| it.key.as_deref() == key.map(str::as_bytes))
            .map(value)
            .collect())
    }
}

fn value(record: &Record) -> String {
    String::from_utf8_lossy(record.value.as_deref().unwrap_or(b"NULL")).into_owned()
}

impl Program {
    fn pid(&self) -> Result<u32> {
        self.0.id().context("the program has exited")
    }

    fn output(&self) -> Result<String> {
        let output = fs::read_to_string(&self.1)?;
        ensure!(!output.contains(PASSWORD), "the password is in {output}");
        Ok(output)
    }

    async fn logs(&self, text: &str) -> Result<()> {
        until(text, WAIT, async || self.output()?.find(text).map(drop).context("not logged")).await
    }

    async fn exits(&mut self, code: i32) -> Result<String> {
        let status = tokio::time::timeout(WAIT, self.0.wait()).await??;
        ensure!(status.code() == Some(code), "{status}");
        self.output()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        eprintln!("{}", self.output().unwrap_or_else(|error| error.to_string()));
    }
}

#[tokio::test]
async fn every_committed_row_arrives_despite_a_kill_a_late_commit_and_a_rejected_row() -> Result<()>
{
    if postgres::skips_without_server() {
        return Ok(());
    }
    let shop = Shop::start().await?;
    let (postgres, late) = (&shop.postgres, shop.postgres.session().await?);
    let hang_once = "CREATE SEQUENCE deletes;
        CREATE FUNCTION hang() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN PERFORM pg_sleep(600) WHERE nextval('deletes') = 1; RETURN OLD; END $$;
        CREATE TRIGGER hang BEFORE DELETE ON quipu_outbox FOR EACH ROW EXECUTE FUNCTION hang()";
    postgres.execute(hang_once).await?;
    late.batch_execute(&format!("BEGIN; {INSERT} VALUES ('orders', 'late', 'late')")).await?;
    let rows = format!(
        "BEGIN; {INSERT} VALUES ('orders', 'never', 'never'); ROLLBACK;
        {INSERT} VALUES ('orders', 'bad', repeat('x', 2000000)::bytea), ('orders', 'bad', 'next');
        {INSERT} SELECT 'orders', i % 100, i::text::bytea FROM generate_series(0, 1999) i"
    );
    postgres.execute(&rows).await?;
    let mut first = shop.relay("--timeout 1h")?;
    let deleting = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    postgres.shows(&format!("SELECT count(*) {deleting}"), "1").await?;
    first.0.kill().await?;
    postgres.execute(&format!("SELECT pg_terminate_backend(pid) {deleting}")).await?;
    postgres.execute("UPDATE quipu_outbox_lease SET expires_at = now()").await?;

    let mut second = shop.relay("")?;
    postgres.shows(COUNT, "2").await?;
    late.batch_execute("COMMIT").await?;
    postgres.shows(COUNT, "2").await?;
    let records = read_all(&shop.client, "orders").await?;
    for key in 0..100 {
        let mut copies =
            Vec::from_iter(records.iter().filter(|it| it.key == Some(key.to_string().into())));
        ensure!(copies.len() > 20, "the first row of key {key} was not repeated");
        copies.dedup_by_key(|it| it.header_text("ce_id").map(str::to_owned));
        let expected = Vec::from_iter((key..2000).step_by(100).map(|it: u32| it.to_string()));
        assert_eq!(Vec::from_iter(copies.into_iter().map(value)), expected);
    }
    assert_eq!(shop.values(Some("late")).await?, ["late"]);
    ensure!(
        shop.values(Some("never")).await?.is_empty() && shop.values(Some("bad")).await?.is_empty()
    );

    second.logs("row 3 is rejected").await?;
    postgres
        .execute("UPDATE quipu_outbox SET payload = 'ok', error = NULL WHERE error ~ 'limit'")
        .await?;
    postgres.shows(COUNT, "0").await?;
    assert_eq!(shop.values(Some("bad")).await?, ["ok", "next"]);
    signal::terminate(second.pid()?)?;
    second.exits(0).await.map(drop)
}

#[tokio::test]
async fn invalid_blocked_and_locked_rows_and_a_missing_topic_stop_no_other_row() -> Result<()> {
    if postgres::skips_without_server() {
        return Ok(());
    }
    let shop = Shop::start().await?;
    let (postgres, operator) = (&shop.postgres, shop.postgres.session().await?);
    let rows = format!(
        r#"INSERT INTO quipu_outbox (topic, key, headers, created_at) VALUES
            ('orders', 'bad', '[]', '2020-01-01'), ('orders', NULL, '{{"a": {{}}}}', now()),
            ('orders', NULL, '{{"quipu-due": 1800000000}}', now()),
            ('orders', NULL, '{{"ce_type": ""}}', now()), ('not a name', NULL, '{{}}', now());
        {INSERT} VALUES ('orders', NULL, repeat('x', 20000000)::bytea), ('orders', 'locked', '');
        {INSERT} SELECT 'orders', 'bad', '' FROM generate_series(1, 5000);
        {INSERT} SELECT 'missing', i, '' FROM generate_series(1, 5000) i;
        {INSERT} VALUES ('orders', NULL, NULL)"#
    );
    postgres.execute(&rows).await?;
    operator.batch_execute("BEGIN; DELETE FROM quipu_outbox WHERE key = 'locked'").await?;
    let relay = shop.relay("")?;
    shop.relays("good").await?;
    relay.logs(r#"topic "missing" does not exist"#).await?;
    relay.logs("has waited since 2020").await?;

    operator.batch_execute("ROLLBACK").await?;
    shop.client.admin().create_topic(NewTopic::new("missing")).await?;
    postgres.shows(COUNT, "5006").await?;
    let rejected = "SELECT array_agg(n ORDER BY n) FROM quipu_outbox WHERE error IS NOT NULL";
    postgres.shows(rejected, "{1,2,3,4,5,6}").await?;
    assert_eq!(read_all(&shop.client, "missing").await?.len(), 5000);
    assert_eq!(shop.values(None).await?, ["NULL"]);

    let hide = format!(
        "CREATE USER tenant PASSWORD '{PASSWORD}'; GRANT ALL ON quipu_outbox TO tenant;
        ALTER TABLE quipu_outbox enable row level security"
    );
    postgres.execute(&hide).await?;
    let line = "quipu outbox run --postgres $DATABASE_URL?user=tenant";
    assert!(shop.spawn(line)?.exits(4).await?.contains("row-level security"));
    Ok(())
}

#[tokio::test]
#[ignore = "long: waits for a refresh of the metadata; a quick test replaces a consumer's cluster"]
async fn a_relay_and_a_sink_exit_when_another_cluster_replaces_their_target() -> Result<()> {
    if postgres::skips_without_server() {
        return Ok(());
    }
    let (mut shop, source) = (Shop::start().await?, SharedCluster::join().await?);
    source.client().await?.admin().create_topic(NewTopic::new(source.topic())).await?;
    let (name, topic, target) = (source.group(), source.topic(), shop.cluster.url());
    let copy = format!("topic: {{to: orders, cluster: {{servers: '{target}'}}}}");
    let sinks = format!("sinks:\n- name: {name}\n  topics: [{topic}]\n  {copy}");
    fs::write(shop.postgres.dir().join("sinks.yaml"), sinks)?;
    let sink = shop.spawn(&format!("QUIPU_SERVERS={} quipu sink run sinks.yaml", source.url()))?;
    let relay = shop.relay("")?;
    sink.logs("as the group").await?;
    shop.relays("first").await?;

    shop.cluster.kill_all()?;
    let empty = shop.cluster.node(1).dir().with_extension("new");
    shop.cluster.node(1).set_dir(empty);
    shop.cluster.start_all()?;
    for mut program in [relay, sink] {
        assert!(program.exits(1).await?.contains("restart the client"));
    }
    Ok(())
}

#[tokio::test]
#[ignore = "long: waits for three timeouts"]
async fn relaying_continues_after_a_frozen_relay_and_outages_of_both_servers() -> Result<()> {
    if postgres::skips_without_server() {
        return Ok(());
    }
    let mut shop = Shop::start().await?;
    let frozen = shop.relay("")?;
    frozen.logs("is active").await?;
    let standby = shop.relay("--timeout 8s")?;
    standby.logs("standing by").await?;
    signal::pause(frozen.pid()?)?;
    shop.relays("after the takeover").await?;
    signal::resume(frozen.pid()?)?;
    frozen.logs("standing by").await?;
    drop(frozen);

    let relays = "FROM pg_stat_activity WHERE application_name = 'quipu-outbox'";
    shop.postgres.shows(&format!("SELECT count(*) {relays}"), "1").await?;
    let holder = format!("SELECT pid::oid {relays}");
    let backend = shop.postgres.session().await?.query_one(&holder, &[]).await?.get(0);
    signal::pause(backend)?;
    standby.logs("no response").await?;
    signal::resume(backend)?;
    shop.relays("after the freeze").await?;
    shop.postgres.restart("").await?;
    shop.relays("after the crash").await?;

    shop.cluster.kill_all()?;
    shop.postgres.execute(&format!("{INSERT} VALUES ('orders', 'outage', 'during')")).await?;
    standby.logs("cannot publish").await?;
    shop.cluster.start_all()?;
    shop.relays("outage").await?;
    assert_eq!(shop.values(Some("outage")).await?[0], "during");
    Ok(())
}

#[tokio::test]
async fn the_relay_reports_its_backlog_its_errors_and_its_readiness() -> Result<()> {
    if postgres::skips_without_server() {
        return Ok(());
    }
    let shop = Shop::start().await?;
    let rows = "INSERT INTO quipu_outbox (topic, created_at, error)
        VALUES ('orders', now() - interval '1 h', 'invalid'), ('missing', now(), NULL)";
    shop.postgres.execute(rows).await?;
    let address = quipu_runtime::free_ports(1)?[0];
    let _relay = shop.relay(&format!("--metrics {address}"))?;
    let value = |name: &'static str| metrics::at(address, name, &[]);

    until("a failed batch", WAIT, async || {
        ensure!(value("outbox_publish_errors_total").await? > 0.0);
        Ok(())
    })
    .await?;
    assert_eq!(value("outbox_active").await?, 1.0);
    assert_eq!(value("outbox_backlog_rows").await?, 2.0);
    assert_eq!(value("outbox_rejected_rows").await?, 1.0);
    assert!(value("outbox_oldest_row_age_seconds").await? >= 3600.0);
    assert!(value("outbox_last_poll_timestamp_seconds").await? > 0.0);
    assert!(metrics::get(address, "/health/ready").await?.contains("200 OK"));

    shop.relays("good").await?;
    assert_eq!(value("outbox_published_rows_total").await?, 1.0);

    drop(shop.postgres);
    until("a failed connection", WAIT, async || {
        ensure!(value("outbox_database_errors_total").await? > 0.0);
        Ok(())
    })
    .await?;
    assert_eq!(value("outbox_active").await?, 0.0);
    assert!(metrics::get(address, "/health/ready").await?.contains("reconnecting"));
    Ok(())
}

#[tokio::test]
async fn the_relay_connects_only_as_sslmode_allows() -> Result<()> {
    if postgres::skips_without_server() {
        return Ok(());
    }
    let mut shop = Shop::empty().await?;
    let connect = async |shop: &Shop, host: &str, parameters: &str, (code, text): (i32, &str)| {
        let url = shop.postgres.url.replace("127.0.0.1", host);
        let line = format!("quipu outbox run --postgres '{url}?hostaddr=127.0.0.1&{parameters}'");
        let output = shop.spawn(&line)?.exits(code).await.context(line)?;
        ensure!(output.contains(text), "{parameters}: {output}");
        Ok(())
    };
    // The table is missing, so a relay that has logged in exits with this advice.
    let connected = (3, "quipu outbox schema");
    connect(&shop, "db", "sslmode=require", (5, "does not support TLS")).await?;
    shop.postgres.shell(
        "new='openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256'
        for ca in ca other; do $new -subj /CN=$ca -keyout $ca.key -out $ca.crt; done
        $new -subj /CN=db -CA ca.crt -CAkey ca.key -keyout data/server.key -out data/server.crt \
            -addext subjectAltName=DNS:db -addext basicConstraints=CA:FALSE
        sed -i '1i hostnossl template1 all all reject' data/pg_hba.conf
        sed -i '1i hostssl all db all cert' data/pg_hba.conf",
    )?;
    shop.postgres.restart("--ssl=on --ssl_ca_file=../ca.crt").await?;
    shop.postgres.execute("CREATE USER db").await?;
    for (host, parameters, expected) in [
        ("db", "dbname=template1", connected),
        ("db", "dbname=template1&sslmode=disable", (4, "pg_hba.conf")),
        ("db", "sslmode=require", connected),
        ("db", "sslmode=require&sslrootcert=other.crt", (5, "no trusted CA")),
        ("db", "sslmode=verify-full", (5, "no trusted CA")),
        ("db", "sslmode=verify-full&sslrootcert=ca.crt", connected),
        ("alias", "sslmode=verify-full&sslrootcert=ca.crt", (5, "not valid for name")),
        ("alias", "sslmode=verify-ca&sslrootcert=ca.crt", connected),
        ("db", "user=db&sslcert=data/server.crt&sslkey=data/server.key", connected),
        ("db", "user=unknown", (4, "password authentication failed")),
    ] {
        connect(&shop, host, parameters, expected).await?;
    }
    shop.spawn("QUIPU_POSTGRES=$DATABASE_URL quipu outbox run --help")?.exits(0).await.map(drop)
}

#[tokio::test]
async fn the_page_runs_and_its_handler_charges_a_repeated_event_once() -> Result<()> {
    if postgres::skips_without_server() {
        return Ok(());
    }
    let page = fs::read_to_string(package_dir().join("../docs/how-to/outbox.md"))?;
    let example = fs::read_to_string(package_dir().join("../examples/rust/billing.rs"))?;
    let blocks = document::blocks(&page);
    assert_eq!(example.split_once("\n\n").map(|(_, code)| code), Some(&*blocks[2].text));
    let (shop, mut background) = (Shop::empty().await?, Vec::new());
    for shown in blocks[0].commands() {
        if let Some(line) = shown.command.strip_suffix('&') {
            background.push(shop.spawn(line)?);
        } else {
            let output = shop.spawn(&shown.command)?.exits(0).await?;
            ensure!(output.contains(&shown.output.join("\n")), "{shown:?}");
        }
    }

    let (bus, postgres) = (Bus::new(shop.client.clone()), &shop.postgres);
    postgres.execute(&blocks[1].text).await?;
    let service = billing::billing(&bus, postgres.url.clone()).await?.concurrency(4).start();
    service.ready().await?;
    let two_fees_four_times = r#"INSERT INTO quipu_outbox (id, topic, headers, payload)
        SELECT md5((i % 2)::text)::uuid, 'fees', '{"ce_type": "FeeDue"}',
            '{"account": "ana", "cents": 100}' FROM generate_series(1, 8) i"#;
    postgres.execute(two_fees_four_times).await?;
    postgres.shows(COUNT, "0").await?;
    until("all fees to be handled", WAIT, async || {
        let queue = shop.client.queues().describe(Some("fees"), Some("billing")).await?.remove(0);
        ensure!(queue.sum(|it| it.cursor) >= 8 && queue.unsettled() == 0, "{queue:?}");
        Ok(())
    })
    .await?;
    postgres.shows("SELECT cents FROM accounts", "800").await?;
    postgres.shows(COUNT, "0").await?;
    let balances = read_all(&shop.client, "balances").await?;
    let expected = [900, 800].map(|cents| format!(r#"{{"account":"ana","cents":{cents}}}"#));
    assert_eq!(Vec::from_iter(balances.iter().map(value)), expected);
    let event = AnyEvent::read(&balances[0], None)?;
    let meta = event.meta();
    ensure!(meta.event_type == "BalanceChanged" && meta.causation_id.is_some(), "{meta:?}");
    Ok(service.stop().await?)
}

#[tokio::test]
#[ignore = "long: a variant of the first test"]
async fn a_store_gets_a_repeated_row_once() -> Result<()> {
    if postgres::skips_without_server() {
        return Ok(());
    }
    let shop = Shop::start().await?;
    shop.client.admin().create_topic(NewTopic::store("ledger")).await?;
    let _relay = shop.relay("")?;
    let rows = "INSERT INTO quipu_outbox (id, topic, key, payload)
        SELECT md5(i::text)::uuid, 'ledger', nullif(i % 100, 0), i::text::bytea
        FROM generate_series(0, 299) i";
    shop.postgres.execute(&format!("{INSERT} VALUES ('ledger', repeat('k', 201), 'x')")).await?;
    for _ in 0..2 {
        shop.postgres.execute(rows).await?;
        shop.postgres.shows(&format!("{COUNT} WHERE error IS NULL"), "0").await?;
    }
    shop.postgres.shows(COUNT, "1").await?;
    assert_eq!(read_all(&shop.client, "ledger").await?.len(), 300);
    let stream = shop.client.streams().read_all("ledger", "7", 1).await?;
    assert_eq!(Vec::from_iter(stream.events.iter().map(value)), ["7", "107", "207"]);
    Ok(())
}
