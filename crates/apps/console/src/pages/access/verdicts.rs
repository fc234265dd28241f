//! What the rules decide: recent denials, the test of a permission, and who may use a topic.

use std::cmp::Reverse;

use maud::{Html, html};
use quipu_client::{Denial, Denials, Holders, PermissionHolder, TimestampMs};
use quipu_gateway::{Problem, Result};
use quipu_types::named;

use super::{paged, role_link, tab, tools, unenforced_notice, user_link};
use crate::pages::topic::TopicPage;
use crate::parts::{self, Tone, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{GOVERN, Refresh, Reply, Viewer};

pub(crate) async fn denials(viewer: &Viewer) -> Result<Reply> {
    let Denials { mut denials, down_nodes } = viewer.admin.list_denials().await?;
    let is_wanted = parts::name_predicate(viewer);
    denials.retain(|it| is_wanted(&it.principal) || is_wanted(&it.permission));
    denials.sort_by_key(|it| Reverse(it.last_ms));

    let requests: u64 = denials.iter().map(|it| it.count).sum();
    let summary = format!("{}, newest first", shown::counted(requests, "denied request"));
    let columns =
        ["Permission|lines", "Principal|lines", "Count|num s", "Last|time mono", "From|lines wide"];
    let table = paged(viewer, "Denials", &columns, denials, denial_cells)?;
    let content = html! {
        @if !down_nodes.is_empty() {
            (Tone::Warning.notice(format!(
                "The list is incomplete, because {} did not respond.",
                named("node", &down_nodes),
            )))
        }
        (tools(viewer, "Filter by principal or permission", &summary))
        (table)
        p.progress {
            span { "A node keeps up to 1,000 entries, until it restarts." }
            a.end href="/audit?outcome=denied" { "Older denials" }
        }
    };
    tab(viewer, "quipu access denied", &content)
}

fn denial_cells(denial: &Denial) -> Vec<Html> {
    let Denial { node, principal, address, permission, count, last_ms } = denial;
    let test = Url::new("/access/test").with("user", principal).with("permission", permission);
    let origin = format!("{address} at node {node}");
    // The first cell identifies a row, and several origins may have the same denial.
    let name = html! { span data-origin=(origin) { (shown::link(&test, permission)) } };
    let last = shown::time(TimestampMs::new(*last_ms));
    row![name, user_link(principal), shown::number(count), last, origin]
}

pub(crate) async fn test(viewer: &Viewer) -> Result<Reply> {
    viewer.require(GOVERN).await?;
    let permission = viewer.word("permission");
    let user = viewer.word("user");
    let tenant = viewer.word("tenant");
    let mut groups =
        Vec::from_iter(viewer.text("groups").split(',').map(|it| it.trim().to_owned()));
    groups.retain(|it| !it.is_empty());

    let mut answer = html! {};
    if let Some(permission) = &permission {
        let testing =
            viewer.admin.test_access_with(user.as_deref(), &groups, tenant.as_deref(), permission);
        answer = match testing.await {
            Ok(it) if it.is_allowed => Tone::Good.notice(format!("Allowed: {}.", it.reason)),
            Ok(it) => Tone::Warning.notice(format!("Denied: {}.", it.reason)),
            Err(error) => parts::problem(&Problem::from(error)),
        };
    }

    let command = format!(
        "quipu access test{}{}{} {}",
        shown::flags("user", &user),
        shown::flags("user-group", &groups),
        shown::flags("tenant", &tenant),
        shown::operand(permission.as_deref().unwrap_or("ACTION:NAME")),
    );
    let content = html! {
        (answer)
        form.criteria action=(viewer.path) {
            (parts::word_field(viewer, "User", "user", "yourself"))
            (parts::word_field(viewer, "Permission", "permission", "publish:fees"))
            (parts::word_field(viewer, "Groups in its JWT", "groups", "corp/a, corp/b"))
            (parts::word_field(viewer, "Tenant in its JWT", "tenant", "none"))
            button.button.primary { "Test" }
        }
    };
    tab(viewer, &command, &content)
}

/// The tab Access of a topic.
pub(crate) async fn topic(viewer: &Viewer) -> Result<Reply> {
    let mut issuers = viewer.admin.list_issuers().await?.issuers;
    issuers.retain(|it| it.may_grant && !it.is_suspended);
    let TopicPage { topic, head, .. } = Box::pin(TopicPage::load(viewer, "topic describe")).await?;
    let publishers = holders(viewer, "publish", &format!("publish:{}", topic.name)).await?;
    let readers = holders(viewer, "read", &format!("subscribe:{}", topic.name)).await?;

    let body = html! {
        (head)
        (unenforced_notice(viewer))
        @for issuer in &issuers {
            (Tone::Note.notice(format!(
                "The issuer {} may also let any of its logins publish and read, by a scope.",
                issuer.name,
            )))
        }
        (publishers)
        (readers)
        p.progress {
            "The scopes of a token, or the deny rules of a user group, may limit these callers. "
            "A backup reads every topic."
            @if topic.is_store() { " A rule for requests allows adding them to a store." }
        }
    };
    Reply::page(&topic.name, Refresh::Never, body)
}

async fn holders(viewer: &Viewer, verb: &str, permission: &str) -> Result<Html> {
    let Holders { users, groups, .. } = viewer.admin.list_holders(permission).await?;
    let mut title = shown::counted(users.len(), "user");
    if !groups.is_empty() {
        title = format!("{title} and {}", shown::counted(groups.len(), "user group"));
    }
    let title = format!("{title} may {verb}");

    let mut entries = Vec::new();
    entries.extend(groups.into_iter().map(|it| (html! { "Members of " (it.name) }, it)));
    entries.extend(users.into_iter().map(|it| (user_link(&it.name), it)));
    let columns = ["Caller|lines", "Role|lines", "Rule|lines"];
    let table = paged(viewer, &title, &columns, entries, holder_cells)?;
    Ok(html! {
        h2 { (title) }
        (table)
    })
}

fn holder_cells((name, holder): &(Html, PermissionHolder)) -> Vec<Html> {
    let rule = html! {
        code { (holder.rule) }
        @if holder.depends_on_tenant { " " (Tone::Note.status("depends on the tenant")) }
    };
    row![name, role_link(&holder.role), rule]
}
