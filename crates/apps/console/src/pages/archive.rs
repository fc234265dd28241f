//! Where the records of an archived topic are stored.

use maud::{Html, html};
use quipu_client::{PartitionDescription, TopicDescription};
use quipu_insight::{retention, text};

use crate::parts::{self, figure, row};
use crate::shown;

/// A topic with `archive=off` keeps the objects that it has.
pub(super) fn is_used_by(topic: &TopicDescription) -> bool {
    let is_on = retention::setting(topic, "archive") == Some("on");
    is_on || topic.partitions.iter().any(|partition| partition.archive.is_some())
}

/// A total is unknown if the size of any partition is.
pub(super) fn totals(partitions: &[PartitionDescription]) -> Html {
    let local = partitions.iter().map(|it| it.size_bytes).sum();
    let archived = partitions.iter().map(|it| Some(it.archive?.archived_bytes)).sum();
    let unarchived = partitions.iter().map(|it| Some(it.archive?.unarchived_bytes)).sum();

    html! {
        div.figures.compact {
            (figure("Local", size(local), "per replica"))
            (figure("Archived", size(archived), ""))
            (figure("Unarchived", size(unarchived), "only on the disks"))
        }
    }
}

pub(super) fn table(partitions: &[PartitionDescription]) -> Html {
    let rows = partitions.iter().map(|partition| {
        let archive = partition.archive;
        row![
            partition.index,
            shown::or_unknown(archive.map(|it| shown::number(it.local_start))),
            shown::or_unknown(archive.map(|it| shown::number(it.end))),
            size(partition.size_bytes),
            size(archive.map(|it| it.archived_bytes)),
            size(archive.map(|it| it.unarchived_bytes)),
        ]
    });

    let columns = [
        "Partition",
        "Local start|num m wide",
        "Archive end|num m wide",
        "Local|num m",
        "Archived|num m",
        "Unarchived|num m",
    ];
    parts::table("Archive", &columns, rows)
}

fn size(bytes: Option<u64>) -> Html {
    shown::or_unknown(bytes.map(text::bytes))
}
