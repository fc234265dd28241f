//! The quotas, each with the commands that set and delete it.

use maud::{Html, html};
use quipu_client::Quota;
use quipu_gateway::Result;
use quipu_insight::access::limits_of;

use super::{paged, recipe, tab, tools};
use crate::parts::{self, row};
use crate::shown;
use crate::viewer::{Reply, Viewer};

pub(crate) async fn list(viewer: &Viewer) -> Result<Reply> {
    let mut quotas = viewer.admin.list_quotas().await?;
    let is_wanted = parts::name_predicate(viewer);
    quotas.retain(|it| is_wanted(&it.target));

    let summary = format!("{}, enforced by each node", shown::counted(quotas.len(), "quota"));
    let columns = ["Quota|lines mono", "Limits|lines", "Commands|lines half"];
    let table = paged(viewer, "Quotas", &columns, quotas, cells)?;
    let content = html! {
        (tools(viewer, "Filter by name", &summary))
        (table)
        h2 { "Another quota" }
        (recipe("Limit what a user publishes", "quipu quota set --user=NAME --publish=10MiB/s"))
    };
    tab(viewer, "quipu quota list", &content)
}

fn cells(quota: &Quota) -> Vec<Html> {
    let target = match quota.target.split_once(':') {
        Some((kind, name)) => format!("--{kind}={}", shown::quoted(name)),
        None => "--default".to_owned(),
    };
    let limits = limits_of(quota);
    let flags = String::from_iter(limits.iter().map(|(name, value)| shown::flags(name, [value])));
    let texts = Vec::from_iter(limits.iter().map(|(name, value)| format!("{name} {value}")));

    let commands = html! {
        (parts::command(&format!("quipu quota set {target}{flags}")))
        (parts::command(&format!("quipu quota delete {target}")))
    };
    row![quota.target, texts.join(", "), commands]
}
