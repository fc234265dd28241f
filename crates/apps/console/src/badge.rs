//! The cluster's name, which keeps production from being mistaken for staging.

use maud::{Output, ToHtml, html};

/// The cluster's name in its colour.
#[derive(Clone)]
pub struct Badge {
    pub name: String,
    /// A value of `data-color` in the style sheet. Any other word selects no colour.
    pub color: &'static str,
}

impl ToHtml for Badge {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! { span.cluster data-tip={ "Cluster " (self.name) } { (self.name) } });
    }
}
