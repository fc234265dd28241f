//! The tab History of a topic, a group and a queue: its changes in the audit log.

use maud::{Html, html};
use quipu_gateway::{Problem, Result};
use quipu_insight::audit::{Selection, Subject};

use super::{command, is_continued, omissions, reply, tabs};
use crate::pages::topic::TopicPage;
use crate::parts;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

pub(crate) async fn topic(viewer: &Viewer) -> Result<Reply> {
    let wanted = changes_of(viewer, Subject::Topic(viewer.name.clone()));
    let head = if is_continued(viewer) {
        html! {}
    } else {
        Box::pin(TopicPage::load(viewer, "audit tail --kind admin --target")).await?.head
    };
    history(viewer, &head, &wanted).await
}

pub(crate) async fn group(viewer: &Viewer) -> Result<Reply> {
    page(viewer, "Groups", "/groups", Subject::Group(viewer.name.clone())).await
}

pub(crate) async fn queue(viewer: &Viewer) -> Result<Reply> {
    let Some(topic) = viewer.word("topic") else {
        return Err(Problem::invalid("topic", "name the topic of the queue"));
    };
    page(viewer, "Queues", "/queues", Subject::Queue { topic, name: viewer.name.clone() }).await
}

async fn page(viewer: &Viewer, list: &str, list_path: &str, subject: Subject) -> Result<Reply> {
    let name = &viewer.name;
    let topic = viewer.word("topic").filter(|_| matches!(subject, Subject::Queue { .. }));
    let wanted = changes_of(viewer, subject);
    let head = html! {
        (parts::header(Some((list, list_path)), name, &command(viewer, &wanted), ""))
        (tabs(viewer, &Url::new(list_path).join(name), topic.as_deref()).await)
    };
    history(viewer, &head, &wanted).await
}

async fn history(viewer: &Viewer, head: &Html, wanted: &Selection) -> Result<Reply> {
    let audit = Url::new("/audit").with("target", &viewer.name);
    let head = html! { (head) (omissions(&audit, wanted)) };
    Box::pin(reply(viewer, &viewer.name, &head, wanted)).await
}

fn changes_of(viewer: &Viewer, subject: Subject) -> Selection {
    Selection {
        kinds: vec!["admin".to_owned(), "rewind".to_owned()],
        target: Some(viewer.name.clone()),
        subject: Some(subject),
        includes_settling: true,
        ..Selection::default()
    }
}
