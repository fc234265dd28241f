//! Old and new releases of a service share a topic.

use anyhow::{Result, ensure};
use quipu_events::{Bus, End, Event, Meta, Service, Start};
use quipu_testkit::{Cluster, until};
use serde::{Deserialize, Serialize};

use crate::{WAIT, events};

#[derive(Event, Serialize, Deserialize)]
#[event(name = "patient.created", topic = "patients")]
struct PatientV1 {
    name: String,
}

#[derive(Event, Serialize, Deserialize)]
#[event(name = "patient.created", topic = "patients", version = 2, from = PatientV1)]
struct Patient {
    names: Vec<String>,
}

impl From<PatientV1> for Patient {
    fn from(old: PatientV1) -> Self {
        Self { names: old.name.split(' ').map(str::to_owned).collect() }
    }
}

#[derive(Debug, PartialEq, Event, Serialize, Deserialize)]
#[event(topic = "handled")]
struct Handled(u32, Vec<String>);

#[tokio::test]
async fn version_1_is_read_as_version_2_and_an_old_service_dead_letters_version_2() -> Result<()> {
    let cluster = Cluster::start().await?;
    let bus = Bus::new(cluster.client().await?);
    let names = || vec!["Ada".to_owned(), "Byron".to_owned()];
    bus.publish(PatientV1 { name: "Ada Byron".to_owned() }).await?;
    bus.publish(Patient { names: names() }).await?;

    let mut stream = bus.stream::<Patient>(Start::Earliest).until(End::Latest);
    for _ in 0..2 {
        assert_eq!(stream.next().await.transpose()?.map(|patient| patient.names), Some(names()));
    }

    let new = async |patient: Patient, meta: Meta| Ok(Handled(meta.version, patient.names));
    let _new = Service::new(&bus).group("new").on(new).start();
    let _old = Service::new(&bus).group("old").on(async |_: PatientV1| Ok(())).start();
    let (handled, failed) = until("both services to handle both events", WAIT, async || {
        let handled = events(bus.client(), "handled").await?;
        let failed = events(bus.client(), "patients.dlq").await?;
        ensure!((handled.len(), failed.len()) == (2, 1), "{handled:?} and {failed:?}");
        Ok((handled, failed))
    })
    .await?;
    assert_eq!(handled[0].decode::<Handled>()?, Handled(1, names()));
    assert_eq!(handled[1].decode::<Handled>()?, Handled(2, names()));
    assert_eq!(failed[0].meta().version, 2);
    Ok(())
}
