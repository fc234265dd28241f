//! What rules allow and deny.

use anyhow::{Context, Result, ensure};
use prost::Message;
use quipu_client::AccessChange::{DeleteRole, DeleteUser, DisableUser};
use quipu_proto::Rpc;
use quipu_proto::v1::{self, FetchRequest, JoinRequest, ProduceRequest};
use quipu_testkit::{read_all, until};
use quipu_types::dead_letters;

use super::connection::{Connection, DENIED, Refusal, denied, denied_unnamed, refused};
use super::requests;
use super::streams::long_poll;
use super::{PROMPT, Site, role, user};
use crate::security::secured::WAIT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_allow_what_they_name_and_nothing_else() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    cases! {
        site;
        deny_wins
        a_deny_rule_covers_dead_letters
        a_denial_does_not_reveal_what_exists
        lists_show_only_what_is_allowed
        no_id_alias_or_policy_reveals_the_name_of_a_topic
        a_deleted_role_ends_a_long_poll_and_a_membership
        a_member_that_loses_subscribe_is_cut_off_and_cannot_resume
        names_match_exactly
        group_names_are_taken_literally
        placeholders_stand_for_the_caller
        an_invalid_change_changes_nothing
        each_batch_is_judged_on_its_own
        rules_follow_the_name_of_a_recreated_topic
        destroying_events_needs_delete
        internal_topics_are_protected
        settling_dead_letters_needs_join_and_subscribe
        a_member_belongs_to_its_principal
        no_rule_locks_out_the_admins_of_the_settings
    }
    site.end();
    Ok(())
}

async fn deny_wins(site: &Site) -> Result<()> {
    let (open, sealed) = (site.topic("case.open").await?, site.topic("case.sealed").await?);
    let clerk = site
        .user("clerk", &["publish:case.*", "describe:case.*"], &["publish:case.sealed"])
        .await?;
    site.change(role("judge", &["publish:case.sealed"], &[])).await?;
    for roles in [&["clerk"][..], &["clerk", "judge"], &["admin", "clerk"]] {
        site.change(user("clerk", roles)).await?;
        clerk.call(requests::produce(&[&open])).await?;
        let why = denied(clerk.call(requests::produce(&[&sealed])).await, "publish:case.sealed")?;
        ensure!(why.error.message.contains("deny rule publish:case.sealed of role clerk"), "{why}");
    }
    ensure!(read_all(&site.client, "case.sealed").await?.len() == 1);
    Ok(())
}

/// Dead letters are copies of events.
async fn a_deny_rule_covers_dead_letters(site: &Site) -> Result<()> {
    let (open, sealed) = (site.topic("case.open.dlq").await?, site.topic("case.sealed.dlq").await?);
    let press = site.user("press", &["subscribe:case.*"], &["subscribe:case.sealed"]).await?;
    press.call(requests::fetch(&open, 0)).await?;
    denied_unnamed(press.call(requests::fetch(&sealed, 0)).await, "subscribe")?;
    Ok(())
}

async fn a_denial_does_not_reveal_what_exists(site: &Site) -> Result<()> {
    const NAME: &str = "merger";
    async fn ask(spy: &Connection) -> Result<Vec<Refusal>> {
        let replies = [
            spy.call(requests::describe(&[NAME])).await.map(drop),
            spy.call(requests::metadata(NAME)).await.map(drop),
            spy.call(requests::create(NAME)).await.map(drop),
            spy.call(requests::alter(NAME, "retention-time", "400d")).await.map(drop),
            spy.call(requests::grow(NAME)).await.map(drop),
            spy.call(requests::trim(NAME)).await.map(drop),
            spy.call(requests::delete(NAME)).await.map(drop),
            spy.call(requests::join("spy", NAME)).await.map(drop),
            spy.call(requests::describe_group(NAME)).await.map(drop),
            spy.call(requests::offsets(NAME)).await.map(drop),
        ];
        replies.into_iter().map(|reply| refused(reply, DENIED)).collect()
    }
    let spy = site.user("spy", &["subscribe:news"], &[]).await?;
    let missing = Box::pin(ask(&spy)).await?;
    let id = site.topic(NAME).await?;
    site.as_admin(1).await?.call(requests::commit(NAME, &id, 1)).await?;
    let existing = Box::pin(ask(&spy)).await?;
    ensure!(missing == existing, "{missing:?} differs from {existing:?}");
    refused(spy.call(requests::describe(&["news"])).await, "UNKNOWN_TOPIC")?;
    Ok(())
}

async fn lists_show_only_what_is_allowed(site: &Site) -> Result<()> {
    let admin = site.as_admin(1).await?;
    for name in ["list.mine", "list.yours"] {
        admin.call(requests::commit(name, &site.topic(name).await?, 1)).await?;
    }
    let lister = site.user("lister", &["publish:list.mine", "join:list.mine"], &[]).await?;
    let described = lister.call(requests::describe(&[])).await?.topics;
    let located = lister.call(requests::all_metadata()).await?.topics;
    let groups = lister.call(v1::ListGroupsRequest {}).await?.groups;
    ensure!(described.iter().map(|it| &it.name).eq(["list.mine"]), "{described:?}");
    ensure!(located.iter().map(|it| &it.name).eq(["list.mine"]), "{located:?}");
    ensure!(groups.iter().map(|it| &it.group).eq(["list.mine"]), "{groups:?}");
    Ok(())
}

async fn no_id_alias_or_policy_reveals_the_name_of_a_topic(site: &Site) -> Result<()> {
    let (id, admin) = (site.topic("deal.secret").await?, site.as_admin(1).await?);
    site.topic("deal.open").await?;
    site.client.admin().set_alias("deal.all", ["deal.open", "deal.secret"]).await?;
    for pattern in ["deal.secret", "*.open"] {
        admin.call(requests::policy(pattern)).await?;
    }
    let (allow, deny) = (["inspect", "subscribe:deal.*"], ["subscribe:deal.secret"]);
    let trader = site.user("trader", &allow, &deny).await?;
    let by_id = v1::MetadataRequest { topic_ids: vec![id.clone()], ..<_>::default() };
    let aliases = trader.call(v1::DescribeNamesRequest {}).await?.aliases;
    ensure!(aliases.iter().flat_map(|it| &it.topics).eq(["deal.open", "__quipu.hidden"]));
    let policies = format!("{:?}", trader.call(v1::ListPoliciesRequest {}).await?);
    ensure!(policies.contains("*.open"), "{policies}");
    let join = trader.call(requests::join("trader", "deal.all")).await;
    for text in [
        policies,
        format!("{:?}", denied_unnamed(trader.call(by_id).await, "describe")?),
        format!("{:?}", denied_unnamed(trader.call(requests::fetch(&id, 0)).await, "subscribe")?),
        format!("{:?}", denied_unnamed(join, "subscribe")?),
        format!("{:?}", trader.call(requests::metadata("deal.all")).await?),
        format!(
            "{:?}",
            refused(trader.call(requests::describe(&["deal.all"])).await, "INVALID_ALIAS")?
        ),
    ] {
        ensure!(!text.contains("secret"), "{text}");
    }
    let outsider = site.user("outsider", &["join:outsider"], &[]).await?;
    denied(outsider.call(requests::join("outsider", "deal.all")).await, "subscribe:deal.all")?;
    Ok(())
}

async fn a_deleted_role_ends_a_long_poll_and_a_membership(site: &Site) -> Result<()> {
    let id = site.topic("polled").await?;
    let poller = site.user("poller", &["subscribe:polled", "publish:polled"], &[]).await?;
    let mut fetches = long_poll(&poller, &id).await?;
    let mut appends = poller.open::<ProduceRequest>().await?;
    let mut member = poller.open::<JoinRequest>().await?;
    member.send(&requests::join("poller", "polled"))?;
    member.next::<JoinRequest>().await?;

    site.change(DeleteRole("poller".into())).await?;
    let ended =
        async { (fetches.next::<FetchRequest>().await, member.failure::<JoinRequest>().await) };
    let (poll, membership) = tokio::time::timeout(PROMPT, ended).await?;
    denied_unnamed(poll, "subscribe")?;
    denied(membership, "join:poller")?;
    // The streams are still open, and remember no earlier verdict.
    fetches.send(&requests::fetch(&id, 0))?;
    denied_unnamed(fetches.next::<FetchRequest>().await, "subscribe")?;
    appends.send(&requests::produce(&[&id]))?;
    denied_unnamed(appends.next::<ProduceRequest>().await, "publish")?;
    Ok(())
}

async fn a_member_that_loses_subscribe_is_cut_off_and_cannot_resume(site: &Site) -> Result<()> {
    site.topic("shifts").await?;
    let warden = site.user("warden", &["join:wardens", "subscribe:shifts"], &[]).await?;
    let join = requests::join("wardens", "shifts");
    let mut member = warden.open::<JoinRequest>().await?;
    member.send(&join)?;
    let epoch = member.next::<JoinRequest>().await?.epoch;

    site.set_rules("warden", &["join:wardens"], &[]).await?;
    let ended = tokio::time::timeout(PROMPT, member.failure::<JoinRequest>()).await?;
    denied(ended, "subscribe:shifts")?;
    denied(warden.call(JoinRequest { epoch, ..join }).await, "subscribe:shifts")?;
    Ok(())
}

async fn names_match_exactly(site: &Site) -> Result<()> {
    let maker = site.user("maker", &["create:court.*", "create:fees"], &[]).await?;
    for name in ["court.case", "fees"] {
        maker.call(requests::create(name)).await?;
    }
    for name in ["courthouse", "court", "my.court.case", "Fees", "fees2", "fee"] {
        denied(maker.call(requests::create(name)).await, &format!("create:{name}"))?;
    }
    refused(maker.call(requests::create("court.c\u{430}se")).await, "INVALID_TOPIC_NAME")?;
    Ok(())
}

async fn group_names_are_taken_literally(site: &Site) -> Result<()> {
    let (composed, decomposed) = ("caf\u{e9}", "cafe\u{301}");
    let id = site.topic("orders").await?;
    let rules = ["subscribe:orders", r"join:a\*", &format!("join:{composed}")];
    let waiter = site.user("waiter", &rules, &[]).await?;
    for (allowed, other) in [("a*", "ab"), (composed, decomposed)] {
        waiter.call(requests::commit(allowed, &id, 1)).await?;
        denied(waiter.call(requests::commit(other, &id, 1)).await, &format!("join:{other}"))?;
        let stored = site.as_admin(1).await?.call(requests::offsets(other)).await?;
        ensure!(stored.offsets.is_empty(), "{other} shares the offsets of {allowed}");
    }
    Ok(())
}

/// No credential has a tenant yet.
async fn placeholders_stand_for_the_caller(site: &Site) -> Result<()> {
    let eva = site.user("eva", &["create:{user}.*", "create:{tenant}.*"], &[]).await?;
    eva.call(requests::create("eva.notes")).await?;
    for name in ["evan.notes", "notes", "{tenant}"] {
        denied(eva.call(requests::create(name)).await, &format!("create:{name}"))?;
    }
    site.set_rules("eva", &["create:*"], &["create:{tenant}.secret"]).await?;
    denied(eva.call(requests::create("eva.more")).await, "create:eva.more")?;
    Ok(())
}

async fn an_invalid_change_changes_nothing(site: &Site) -> Result<()> {
    let admin = site.as_admin(1).await?;
    let before = admin.call(v1::ListAccessRequest {}).await?;
    let rules = ["publish:a*b", "publish:", "publish", "write:fees", "govern:x", "publish:\u{430}"];
    let mut invalid: Vec<_> = rules.iter().map(|rule| role("broken", &[rule], &[])).collect();
    invalid.extend(rules.iter().map(|rule| role("broken", &[], &[rule])));
    invalid.extend(["", "anonymous", "node/1", "a\nb", "a*"].map(|name| user(name, &[])));
    invalid.extend([role("viewer", &["govern"], &[]), DeleteRole("admin".into())]);
    invalid.push(role("broken", &["publish:{tenant}*"], &[]));
    invalid.push(role("large", &["inspect"; 101], &[]));
    let invalid = invalid.into_iter().map(|change| (change, "INVALID_ACCESS"));
    let typo = || "typo".to_owned();
    let unknown =
        [user("x", &["typo"]), DeleteRole(typo()), DeleteUser(typo()), DisableUser(typo())];
    for (change, error) in invalid.chain(unknown.map(|change| (change, "UNKNOWN_ACCESS_ENTRY"))) {
        let request = requests::change(vec![user("valid", &[]), change.clone()]);
        refused(admin.call(request).await, error).with_context(|| format!("{change:?}"))?;
    }
    ensure!(admin.call(v1::ListAccessRequest {}).await? == before);
    Ok(())
}

async fn each_batch_is_judged_on_its_own(site: &Site) -> Result<()> {
    let (theirs, ours) = (site.topic("theirs").await?, site.topic("ours").await?);
    let mixer = site.user("mixer", &["publish:ours", "subscribe:ours"], &[]).await?;
    let name = |error: &Option<v1::Error>| error.as_ref().map(|error| error.name.clone());

    let request = requests::produce(&[&theirs, &ours]).encode_to_vec();
    let response =
        v1::ProduceResponse::decode(mixer.call_raw(ProduceRequest::PATH, request).await?)?;
    let results: Vec<_> =
        response.results.iter().map(|it| (&it.topic_id, it.base_offset, name(&it.error))).collect();
    ensure!(
        results == [(&theirs, None, Some(DENIED.into())), (&ours, Some(1), None)],
        "{results:?}"
    );
    ensure!(read_all(&site.client, "theirs").await?.len() == 1);
    ensure!(read_all(&site.client, "ours").await?.len() == 2);

    let mut request = requests::fetch(&theirs, 0);
    request.positions.extend(requests::fetch(&ours, 0).positions);
    let response = mixer.call_raw(FetchRequest::PATH, request.encode_to_vec()).await?;
    let mut read = v1::FetchResponse::decode(response)?.partitions;
    read.sort_by_key(|it| it.topic_id == ours);
    let read: Vec<_> = read.iter().map(|it| (it.records.is_empty(), name(&it.error))).collect();
    ensure!(read == [(true, Some(DENIED.into())), (false, None)], "{read:?}");
    Ok(())
}

async fn rules_follow_the_name_of_a_recreated_topic(site: &Site) -> Result<()> {
    let old = site.topic("phoenix").await?;
    let writer = site.user("writer", &["publish:phoenix"], &[]).await?;
    writer.call(requests::produce(&[&old])).await?;
    site.client.admin().delete_topic("phoenix").await?;
    let new = site.topic("phoenix").await?;
    refused(writer.call(requests::produce(&[&old])).await, "UNKNOWN_TOPIC_ID")?;
    writer.call(requests::produce(&[&new])).await?;
    Ok(())
}

async fn destroying_events_needs_delete(site: &Site) -> Result<()> {
    site.topic("archive").await?;
    // The policy keeps events for 30 days.
    site.as_admin(1).await?.call(requests::policy("archive")).await?;
    let tuner = site.user("tuner", &["alter:archive"], &[]).await?;
    tuner.call(requests::alter("archive", "retention-time", "400d")).await?;
    let reset = vec!["retention-time".to_owned()];
    for change in [
        requests::alter("archive", "retention-time", "399d"),
        requests::alter("archive", "retention-bytes", "1GiB"),
        requests::alter("archive", "cleanup-policy", "compact"),
        v1::AlterTopicRequest { name: "archive".into(), reset, ..<_>::default() },
    ] {
        denied(tuner.call(change.clone()).await, "delete:archive")
            .context(format!("{change:?}"))?;
    }
    // Retention is off in a compacted topic, but a concurrent request could turn it on.
    site.as_admin(1).await?.call(requests::alter("archive", "cleanup-policy", "compact")).await?;
    denied(tuner.call(requests::alter("archive", "retention-time", "1m")).await, "delete:archive")?;
    // A policy must not reach a topic that a deny rule protects.
    site.set_rules("tuner", &["alter:arch*", "delete:arch*"], &["delete:archive"]).await?;
    denied(tuner.call(requests::policy("a*")).await, "alter:a*")?;
    denied(tuner.call(requests::policy("arch*")).await, "delete:arch*")?;
    tuner.call(requests::policy("arches.*")).await?;
    Ok(())
}

/// The topic `__audit` does not exist yet, so nothing can be published to it.
async fn internal_topics_are_protected(site: &Site) -> Result<()> {
    let owner = site.user("owner", &["create:*", "delete:*"], &[]).await?;
    denied(owner.call(requests::create("__audit")).await, "create:__audit")?;
    denied(owner.call(requests::trim("__audit")).await, "delete:__audit")?;
    let admin = site.as_admin(1).await?;
    refused(admin.call(requests::create("__audit")).await, "TOPIC_PROTECTED")?;
    refused(admin.call(requests::trim("__audit")).await, "TOPIC_PROTECTED")?;
    Ok(())
}

async fn settling_dead_letters_needs_join_and_subscribe(site: &Site) -> Result<()> {
    let id = site.topic("bills.dlq").await?;
    let settle = |offset| requests::commit(dead_letters::GROUP, &id, offset);
    let worker = site.user("worker", &["subscribe:bills", "join:quipu.dlq"], &[]).await?;
    denied(worker.call(settle(1)).await, "subscribe:bills.dlq")?;
    let mut by_metadata = settle(0);
    by_metadata.offsets[0].metadata = "0".into();
    denied(worker.call(by_metadata).await, "subscribe:bills.dlq")?;
    site.user("no-user", &[], &[]).await?.call(settle(0)).await.err().context("it was stored")?;

    let reader = site.user("reader", &["subscribe:bills*"], &[]).await?;
    denied(reader.call(settle(1)).await, "join:quipu.dlq")?;
    let support = site.user("support", &["subscribe:bills.dlq", "join:quipu.dlq"], &[]).await?;
    refused(support.call(requests::join(dead_letters::GROUP, "bills.dlq")).await, "INVALID_GROUP")?;
    support.call(settle(1)).await?;
    // A worker registers its dead-letter topic with the offset 0. That must not reopen a letter.
    worker.call(settle(0)).await?;
    reader.call(settle(0)).await?;
    let stored = worker.call(requests::offsets(dead_letters::GROUP)).await?.offsets;
    ensure!(stored.iter().map(|it| it.offset).eq([1]), "{stored:?}");
    Ok(())
}

async fn a_member_belongs_to_its_principal(site: &Site) -> Result<()> {
    let id = site.topic("jobs").await?;
    let rules = ["subscribe:jobs", "join:crew"];
    let (first, second) =
        (site.user("first", &rules, &[]).await?, site.user("second", &rules, &[]).await?);
    let join = |epoch| JoinRequest { epoch, ..requests::join("crew", "jobs") };
    let enter = async |caller: &Connection, epoch| {
        let mut member = caller.open::<JoinRequest>().await?;
        member.send(&join(epoch))?;
        let epoch = member.next::<JoinRequest>().await?.epoch;
        anyhow::Ok((member, epoch))
    };
    let (member, epoch) = until("a member", WAIT, || enter(&first, 0)).await?;
    let commit = v1::CommitOffsetsRequest {
        member_id: "m1".into(),
        epoch,
        ..requests::commit("crew", &id, 1)
    };
    denied(second.call(commit.clone()).await, "join:crew")?;
    denied(second.call(join(0)).await, "join:crew")?;
    drop(member);
    denied(second.call(join(epoch)).await, "join:crew")?;
    let (_resumed, _) = enter(&first, epoch).await?;
    first.call(commit).await?;
    Ok(())
}

async fn no_rule_locks_out_the_admins_of_the_settings(site: &Site) -> Result<()> {
    site.change(user("clerk", &[])).await?;
    let chief = site.user("chief", &["govern"], &[]).await?;
    let coup = vec![
        role("jail", &[], &["govern", "inspect"]),
        user("admin", &["jail"]),
        DeleteRole("chief".into()),
    ];
    let disable = requests::change(vec![DisableUser("admin".into())]);
    refused(chief.call(disable).await, "INVALID_ACCESS")?;
    chief.call(requests::change(coup)).await?;
    denied(chief.call(v1::ListAccessRequest {}).await, "govern")?;
    site.as_admin(1).await?.call(requests::change(vec![user("chief", &["admin"])])).await?;
    chief.call(v1::ListAccessRequest {}).await?;
    Ok(())
}
