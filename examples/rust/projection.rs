//! Keeps a table of patients in PostgreSQL, in which each event takes effect exactly once:
//! `projection postgres://localhost/clinic`. To rebuild the table, stop the program, run
//! `DROP TABLE patients, patient_offsets`, and start it again.

use anyhow::{Result, bail};
use quipu_events::{AnyEvent, Bus, End, Event, STREAM_DELETED};
use quipu_examples::arguments;
use quipu_examples::patient::{Patient, PatientCreated, PatientUpdated};
use tokio_postgres::{NoTls, Transaction};

/// The lock lets two copies of the program start at the same time.
const TABLES: &str = "SELECT pg_advisory_xact_lock(1);
    CREATE TABLE IF NOT EXISTS patients (id text PRIMARY KEY, name text, email text, updates int);
    CREATE TABLE IF NOT EXISTS patient_offsets (partition bigint PRIMARY KEY, next bigint)";
/// Changes no row if another copy has applied the event, as happens during a deployment.
const ADVANCE: &str = "INSERT INTO patient_offsets VALUES ($1, $2)
    ON CONFLICT (partition) DO UPDATE SET next = $2 WHERE patient_offsets.next < $2";

#[tokio::main]
async fn main() -> Result<()> {
    let [url] = arguments("DATABASE_URL")?;
    let (mut database, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);
    database.batch_execute(TABLES).await?;
    let mut offsets = Vec::new();
    for row in database.query("SELECT partition, next FROM patient_offsets", &[]).await? {
        offsets.push((row.get::<_, i64>(0).try_into()?, row.get::<_, i64>(1).try_into()?));
    }

    let patients = Bus::from_env("patient-list").await?.aggregates::<Patient>();
    let mut events = patients.events().start_offsets(offsets).until(End::Never);
    while let Some(event) = events.next().await.transpose()? {
        let meta = event.meta();
        let (partition, next) = (i64::from(meta.partition), i64::try_from(meta.offset)? + 1);
        let change = database.transaction().await?;
        if change.execute(ADVANCE, &[&partition, &next]).await? == 1 {
            apply(&change, &event).await?;
        }
        change.commit().await?;
    }
    Ok(())
}

async fn apply(change: &Transaction<'_>, event: &AnyEvent) -> Result<u64> {
    let id = str::from_utf8(event.meta().key.as_deref().unwrap_or_default())?;
    Ok(match event.meta().event_type.as_str() {
        PatientCreated::NAME => {
            let PatientCreated { first_name, last_name, email } = event.decode()?;
            let insert = "INSERT INTO patients VALUES ($1, $2, $3, 0)";
            change.execute(insert, &[&id, &format!("{first_name} {last_name}"), &email]).await?
        }
        PatientUpdated::NAME => {
            let update = "UPDATE patients SET email = $2, updates = updates + 1 WHERE id = $1";
            change.execute(update, &[&id, &event.decode::<PatientUpdated>()?.email]).await?
        }
        STREAM_DELETED => change.execute("DELETE FROM patients WHERE id = $1", &[&id]).await?,
        other => bail!("patient {id} has an event of the unknown type {other}"),
    })
}
