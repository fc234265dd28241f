//! The event store and its projection, although a node and the projection are killed.

use anyhow::Result;
use quipu_events::{Bus, Expected};
use quipu_examples::patient::Patient;
use quipu_testkit::Cluster;

use crate::postgres::Postgres;
use crate::program::Program;

const TABLE: &str =
    "SELECT string_agg(concat_ws(' ', id, email, updates), ', ' ORDER BY id) FROM patients";

#[tokio::test]
async fn two_projections_apply_each_event_once_and_a_rebuilt_table_is_equal() -> Result<()> {
    let (mut cluster, postgres) = (Cluster::start().await?, Postgres::start().await?);
    let (url, line) = (cluster.url(), format!("projection {}", postgres.url));
    let mut projections = [Program::start(&url, &line)?, Program::start(&url, &line)?];
    for patient in ["north P-1", "north P-2", "south P-3", "north P-4"] {
        Program::run(&url, &format!("event_store {patient} first"), "").await?;
    }
    postgres.shows(TABLE, "P-1 first 1, P-2 first 1, P-3 first 1, P-4 first 1").await?;

    let patients = Bus::new(cluster.client().await?).aggregates::<Patient>();
    for round in 0..120 {
        for id in ["P-1", "P-2", "P-3"] {
            patients.change(id, |it| it.change_email(&format!("e{round}"))).await?;
        }
        if round % 10 == 0 {
            let projection = &mut projections[round / 10 % 2];
            projection.kill().await?;
            projection.start_again()?;
        }
        if round == 55 {
            cluster.node(1).kill()?;
        }
    }
    patients.delete("P-4", Expected::Exists).await?;
    let mut last = Program::start(&url, "event_store south P-3 last")?;
    last.succeeds().await?;
    assert_eq!(
        last.output()?,
        "P-3 already exists, at revision 122\nJohn Doe <last> at revision 123\n\
         Replaying: PatientCreated\nReplaying: PatientUpdated\nReplaying: PatientUpdated\n"
    );
    let expected = "P-1 e119 121, P-2 e119 121, P-3 last 122";
    postgres.shows(TABLE, expected).await?;

    for projection in &mut projections {
        projection.kill().await?;
    }
    postgres.execute("DROP TABLE patients, patient_offsets").await?;
    projections[0].start_again()?;
    postgres.shows(TABLE, expected).await
}
