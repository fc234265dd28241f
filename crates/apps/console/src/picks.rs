//! Check boxes on the rows of a table, and the buttons that act on the checked rows.

use std::collections::BTreeSet;
use std::fmt::Display;

use maud::{Html, ToHtml, html};

use crate::viewer::Viewer;

/// The first column of a table whose rows start with [`check_box`].
pub(crate) const COLUMN: &str = "Select|pick";

/// `value` identifies the row for the change, and `name` for a screen reader.
pub(crate) fn check_box(value: impl Display, name: impl Display) -> Html {
    html! {
        label {
            // Without `autocomplete`, a reload would check the rows that have moved up.
            input
                type="checkbox"
                data-pick
                value=(value)
                autocomplete="off"
                aria-label={ "Select " (name) };
        }
    }
}

/// Puts "Select all shown" above `tables`. The `buttons` appear once a row is checked, and open
/// their changes with one parameter `pick` for each checked row.
pub(crate) fn around(buttons: impl ToHtml, tables: impl ToHtml) -> Html {
    html! {
        div.picks {
            label.check {
                input type="checkbox" data-pick-all value="all" autocomplete="off";
                "Select all shown"
            }
            (tables)
            div.tools.picked {
                span.grow data-pick-count role="status" {}
                (buttons)
            }
        }
    }
}

/// The values of the rows with which a change was opened.
pub(crate) fn picked(viewer: &Viewer) -> BTreeSet<String> {
    viewer.query.values("pick").collect()
}
