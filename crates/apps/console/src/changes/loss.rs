//! The part of a preview that says which records are deleted, and which readers miss them.

use maud::{Html, html};
use quipu_insight::loss::Loss;
use quipu_types::dead_letters;

use crate::parts::Tone;
use crate::shown;
use crate::viewer::Viewer;

/// Maximum number of groups, and of queues, that a preview names.
const NAMES_MAX: usize = 5;

/// A sentence that starts with `lead`, such as "This deletes", and continues with the counts.
pub(super) async fn notice(viewer: &Viewer, lead: &str, loss: &Loss) -> Html {
    let Loss { records, total, unread, unsettled, has_unknown_readers } = loss;
    let unnamed =
        unread.len().saturating_sub(NAMES_MAX) + unsettled.len().saturating_sub(NAMES_MAX);
    let sees_all = viewer.session.may("inspect").await;
    let tone = if *records == 0 { Tone::Note } else { Tone::Warning };

    tone.notice(html! {
        (lead) " " (shown::number(records)) " of " (shown::counted(total, "record"))
        @for (group, count) in unread.iter().take(NAMES_MAX) {
            @if group == dead_letters::GROUP {
                ", up to " (shown::number(count)) " of them open dead letters"
            } @else {
                ", " (shown::number(count)) " of them unread by " (shown::group(group))
            }
        }
        @for (queue, count) in unsettled.iter().take(NAMES_MAX) {
            ", up to " (shown::number(count)) " of them unsettled in "
            (shown::queue(&viewer.name, queue))
        }
        "."
        @if unnamed > 0 {
            p { "This also affects " (shown::counted(unnamed, "other reader")) "." }
        }
        @if *has_unknown_readers {
            p { "Some groups or queues could not be checked, and may need these records." }
        } @else if *records > 0 && !sees_all {
            p { "Groups and queues that you may not see may need these records." }
        }
    })
}
