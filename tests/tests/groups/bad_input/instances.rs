//! Tests: two clients that claim the same identity.

use anyhow::Result;
use quipu_proto::v1;
use quipu_types::ErrorCode::{InstanceInUse, UnknownMember};

use crate::api::bad_input::catalogue::{Catalogue, Want};
use crate::groups::bad_input::bench::{Bench, TOPIC};
use crate::groups::bad_input::call;
use crate::groups::bad_input::raw_member::{joining, subscribing};

pub(crate) async fn run(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    catalogue.family("instance");
    held(bench, catalogue).await?;
    superseded(bench, catalogue).await?;
    fenced(bench, catalogue).await
}

/// An instance id has one live holder.
async fn held(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    let desk = |member: &str| {
        let (topics, instance_id) = (vec![TOPIC.to_owned()], "desk-1".to_owned());
        let subscription = v1::Subscription { topics, instance_id, ..Default::default() };
        subscribing("bad.instances", member, subscription)
    };
    let mut first = call::join(bench, desk("one")).await?;
    let message = "instance \"desk-1\" is held by member one, which is alive: give each running \
                 instance its own id";
    let reply = call::join(bench, desk("two")).await;
    catalogue.case("a second live holder", (InstanceInUse, message), &reply);
    catalogue.case("the first member stays", Want::Accepted, &first.beat().await);
    let leaving = v1::Leaving::Temporarily.into();
    let away = first.say(v1::JoinRequest { leaving, ..v1::JoinRequest::default() }).await;
    catalogue.case("the first member leaves temporarily", Want::Accepted, &away);
    let reply = call::join(bench, desk("two")).await;
    catalogue.case("a new holder while the first member is away", Want::Accepted, &reply);
    let back = v1::JoinRequest { epoch: first.epoch, ..desk("one") };
    let want = (UnknownMember, "does not know member one: it expired");
    catalogue.case("the first member returns too late", want, &call::join(bench, back).await);
    Ok(())
}

/// A member has only one stream: the newest stream replaces any older stream.
async fn superseded(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    const GROUP: &str = "bad.instances.streams";
    let mut old = call::join(bench, joining(GROUP, "one")).await?;
    let again = v1::JoinRequest { epoch: old.epoch, ..joining(GROUP, "one") };
    let mut new = call::join(bench, again).await?;
    let want = (UnknownMember, "another stream of member one took over");
    catalogue.case("the older of two streams", want, &old.beat().await);
    catalogue.case("the newer of two streams", Want::Accepted, &new.beat().await);
    Ok(())
}

/// A fenced member is notified and can no longer commit.
async fn fenced(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    const GROUP: &str = "bad.instances.fenced";
    let mut joined = call::join(bench, joining(GROUP, "one")).await?;
    let epoch = joined.epoch;
    let reset = call::reset(bench, GROUP, vec![bench.position(0, 5)], true).await;
    catalogue.case("a reset that fences", Want::Accepted, &reset);
    let want = Want::from((UnknownMember, "join again with epoch 0"));
    catalogue.case("the fenced member", want.clone(), &joined.last().await);
    let again = v1::JoinRequest { epoch, ..joining(GROUP, "one") };
    catalogue.case(
        "a join with the fenced member's old epoch",
        want.clone(),
        &call::join(bench, again).await,
    );
    let commit = call::committing(GROUP, Some(("one", epoch)), vec![bench.position(0, 9)]);
    catalogue.case("a commit by the fenced member", want, &call::commit(bench, commit).await);
    catalogue
        .judge("the position stays where it was set", call::stores(bench, GROUP, &[(0, 5)]).await);
    Ok(())
}
