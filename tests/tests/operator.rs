//! Operator tasks on a cluster of real processes: declaring its contents, upgrading it, restarting
//! it and diagnosing it.

mod canary;
mod doctor;
mod health;
mod mistakes;
pub(crate) mod quipu;
mod rolling;
mod service_manager;
mod top;
mod topology;
mod upgrade;
