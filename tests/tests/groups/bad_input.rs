//! Invalid input to consumer groups. Whatever a member or an operator sends, the response is the
//! one correct error, the request has no partial effect, and other clients are unaffected.
//!
//! All cases run against one cluster, one family of related cases after another. Each case
//! specifies a request, the exact error code that must be returned, and a part of the expected
//! message. The error must have the effect `none`. A well-behaved member runs in its own group
//! throughout. All failures of a run are reported together.

mod bench;
mod bounds;
mod bystander;
mod call;
mod catalogue;
mod commits;
mod far;
mod instances;
mod members;
mod names;
mod operators;
mod refusal;
mod seat;
mod streams;
mod subscriptions;

use anyhow::{Result, anyhow, ensure};

use crate::groups::bad_input::bench::Bench;
use crate::groups::bad_input::bystander::Bystander;
use crate::groups::bad_input::catalogue::Catalogue;

/// The minimum number of cases. A lower count would mean that a family of cases did not run.
const CASES_MIN: usize = 240;

/// Runs the families in sequence. A family that aborts does not prevent the others from running.
macro_rules! families {
    ($bench:ident, $bystander:ident, $catalogue:ident: $($family:ident)+) => {
        $(
            let outcome = $family::run(&$bench, &mut $catalogue).await;
            $catalogue.note("the family ended early", outcome);
            $catalogue.note("the nodes", $bench.is_unharmed());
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
    families! { bench, bystander, catalogue: far }
    catalogue.note("the cluster", bench.cluster.wait_healthy().await);
    catalogue.verdict()?;
    let count = catalogue.count();
    ensure!(
        count >= CASES_MIN,
        "only {count} cases ran, expected at least {CASES_MIN}: {}",
        catalogue.summary()
    );
    Ok(())
}

/// Checks that a well-behaved member still works after all cases.
async fn join_commit_and_fetch(bench: &Bench) -> Result<()> {
    const GROUP: &str = "good.afterwards";
    let failed = |what: &str, refusal: refusal::Refusal| anyhow!("{what}: {refusal}");
    let joined = call::join(bench, seat::joining(GROUP, "honest")).await;
    let mut seat = joined.map_err(|refusal| failed("join", refusal))?;
    let owned = seat.owns(bench::PARTITIONS).await;
    owned.map_err(|refusal| failed("wait for all partitions", refusal))?;
    let offsets = vec![bench.position(0, 30), bench.position(1, 31)];
    let commit = call::committing(GROUP, Some(("honest", seat.epoch)), offsets);
    call::commit(bench, commit).await.map_err(|refusal| failed("commit", refusal))?;
    let fetched = call::fetch(bench, GROUP, Vec::new()).await;
    let fetched = fetched.map_err(|refusal| failed("fetch", refusal))?;
    let offsets: Vec<_> = fetched.offsets.iter().map(|at| (at.partition, at.offset)).collect();
    ensure!(offsets == [(0, 30), (1, 31)], "stored: {offsets:?}");
    seat.leave().await.map_err(|refusal| failed("leave", refusal))
}
