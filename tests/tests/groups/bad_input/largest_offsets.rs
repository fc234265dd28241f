//! The largest possible offsets. Code that sums them must not overflow.

use anyhow::{Context, Result};

use crate::api::bad_input::catalogue::{Catalogue, Want};
use crate::groups::bad_input::bench::{Bench, PARTITIONS};
use crate::groups::bad_input::call;

const GROUP: &str = "bad.far";
const FARTHEST: u64 = u64::MAX >> 1;

pub(crate) async fn run(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    catalogue.family("largest offsets");
    let offsets = (0..PARTITIONS).map(|partition| bench.position(partition, FARTHEST)).collect();
    let reply = call::reset(bench, GROUP, offsets, false).await;
    catalogue.case("the largest offset in every partition", Want::Accepted, &reply);
    let reply = call::describe(bench, GROUP).await;
    catalogue.case("describe the group", Want::Accepted, &reply);
    let measured = bench.has_metric("quipu_group_committed_offset", GROUP).await;
    catalogue.judge(
        "the group's lag is measured",
        measured.context("the task that measures lag sums the offsets"),
    );
    Ok(())
}
