//! Evaluates each filed case, and publishes its risk score.

use quipu_events::{Bus, Nack, Service};
use quipu_examples::court::{CaseFiled, RiskScored};

/// If a case is delivered twice, both scores have the same event id.
async fn evaluate(case: CaseFiled) -> Result<RiskScored, Nack> {
    // An arbitrary score from 0 to 99. A real service would call its policy engine.
    let risk = case.juvenile_id.bytes().map(u32::from).sum::<u32>() % 100;
    println!("{}: risk {risk}", case.case_id);
    Ok(RiskScored { case_id: case.case_id, risk })
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let bus = Bus::from_env("youth-eval").await?;
    Ok(Service::new(&bus).on(evaluate).run().await?)
}
