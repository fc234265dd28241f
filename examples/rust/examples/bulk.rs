//! Registers the patients on standard input, in batches of 100 or after 5 s: `bulk < patients.csv`

use std::time::Duration;

use quipu_events::Bus;
use quipu_examples::health::PatientCreated;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let batch = Bus::from_env("patient-import").await?.batch(100, Duration::from_secs(5));
    for line in std::io::stdin().lines() {
        let row: Vec<String> = line?.split(',').map(str::to_owned).collect();
        let Ok([tenant, patient_id, name, date_of_birth]) = <[String; 4]>::try_from(row) else {
            batch.stop().await?;
            anyhow::bail!("stopped at a line that is not `tenant,id,name,date of birth`");
        };
        batch.add(PatientCreated { patient_id, name, date_of_birth }).tenant(tenant).await?;
    }
    Ok(batch.stop().await?) // sends the rest
}
