//! The `quipu` command on clusters of real processes, and the documents that show its output.

mod bench;
mod builds;
mod canary;
mod components;
mod demo;
mod doctor;
mod flows;
mod groups;
mod health;
mod json;
mod mistakes;
pub(crate) mod operator;
mod pub_sub;
mod reference;
mod rolling;
mod running;
mod service_manager;
mod top;
mod topology;
mod tutorial;
mod upgrade;
