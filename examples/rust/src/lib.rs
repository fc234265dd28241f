//! What the example programs share: their event types, and the reading of their arguments.

pub mod admission;
pub mod commands;
pub mod complaints;
pub mod court;
pub mod fees;
pub mod health;
pub mod patient;
mod patient_events;
mod patient_fold;
pub mod policies;

/// The `N` arguments of the program, or an error that shows `usage`.
pub fn arguments<const N: usize>(usage: &str) -> anyhow::Result<[String; N]> {
    let given: Vec<String> = std::env::args().skip(1).collect();
    given.try_into().map_err(|_| anyhow::anyhow!("expected the arguments {usage}"))
}
