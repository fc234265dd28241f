//! Invalid input to consumer groups. Whatever a member or an operator sends, the response is the
//! one correct error, the request has no partial effect, and other clients are unaffected.
//!
//! The cases run like those of `api::bad_input`, and each also specifies a part of the expected
//! message. A well-behaved member runs in its own group throughout.

mod bench;
mod bounds;
mod bystander;
mod call;
mod commits;
mod instances;
mod largest_offsets;
mod members;
mod names;
mod operators;
mod raw_member;
mod streams;
mod subscriptions;

use anyhow::{Context, Result};

use crate::api::bad_input::catalogue::Catalogue;
use crate::groups::bad_input::bench::Bench;
use crate::groups::bad_input::bystander::Bystander;

const CASES_MIN: usize = 240;

/// Runs the families in sequence. A family that aborts does not prevent the others from running.
macro_rules! families {
    ($bench:ident, $bystander:ident, $catalogue:ident: $($family:ident)+) => {
        $(
            let outcome = $family::run(&$bench, &mut $catalogue).await;
            $catalogue.note("the family ended early", outcome);
            $catalogue.note("the nodes", $bench.nodes.is_unharmed().await);
            $catalogue.note("the bystander", $bystander.is_unmoved(&$bench).await);
        )+
    };
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_bad_input_of_groups_is_rejected_with_its_code_and_does_no_harm() -> Result<()> {
    let mut bench = Bench::start().await?;
    let mut bystander = Bystander::sit(&bench).await?;
    let mut catalogue = Catalogue::default();
    families! {
        bench, bystander, catalogue:
        names subscriptions bounds members instances streams commits operators
    }
    catalogue.family("afterwards");
    catalogue.note("join, commit and fetch", join_commit_and_fetch(&bench).await);
    // This family runs last, because any harm that it causes shows only after a delay.
    families! { bench, bystander, catalogue: largest_offsets }
    catalogue.note("the cluster", bench.nodes.cluster.wait_healthy().await);
    catalogue.verdict(CASES_MIN)
}

/// Checks that a well-behaved member still works after all cases.
async fn join_commit_and_fetch(bench: &Bench) -> Result<()> {
    const GROUP: &str = "good.afterwards";
    let mut joined =
        call::join(bench, raw_member::joining(GROUP, "honest")).await.context("join")?;
    joined.owns(bench::PARTITIONS).await.context("wait for all partitions")?;
    let offsets = vec![bench.position(0, 30), bench.position(1, 31)];
    let commit = call::committing(GROUP, Some(("honest", joined.epoch)), offsets);
    call::commit(bench, commit).await.context("commit")?;
    call::stores(bench, GROUP, &[(0, 30), (1, 31)]).await?;
    joined.leave().await.context("leave")
}
