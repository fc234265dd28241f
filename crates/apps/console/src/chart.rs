//! Charts as SVG. They start at zero, leave a gap for an unknown value, and show values on hover.

use maud::{Markup, html};
use quipu_insight::summary::{POINTS, STEP};

use crate::shown;

/// The height of a drawing in its own units. The style sheet stretches it.
const HEIGHT: f64 = 100.0;
/// Minimum number of points of a history that are drawn, even if their values are unknown.
const POINTS_MIN: usize = 4;

/// The history of a figure and its current value, in the space of a word. The scale reaches at least
/// `floor`, so that noise does not look like a peak.
pub(crate) fn trend(history: &[Option<f64>], now: Option<f64>, floor: f64) -> Markup {
    let values = values(history, now);
    html! {
        svg.trend viewBox=(view_box(&values)) preserveAspectRatio="none" aria-hidden="true" {
            (line(&values, scale_max(&values).max(floor)))
        }
    }
}

/// Draws the history of a figure as [`trend`] does, but with axes. `unit` formats a value.
pub(crate) fn chart(
    title: &str,
    history: &[Option<f64>],
    now: Option<f64>,
    unit: fn(f64) -> String,
) -> Markup {
    let values = values(history, now);
    let ago = |index: usize| match (values.len() - 1 - index) as u64 * STEP.as_secs() {
        0 => "now".to_owned(),
        seconds => format!("{} ago", shown::age(seconds * 1_000)),
    };

    html! {
        figure.chart {
            figcaption {
                span.label { (title) }
                span.value { (shown::or_unknown(now.map(unit))) }
            }
            div.axis {
                span { (unit(scale_max(&values))) }
            }
            svg
                viewBox=(view_box(&values))
                preserveAspectRatio="none"
                role="img"
                aria-label=(title)
            {
                (line(&values, scale_max(&values)))
                @for (index, value) in values.iter().enumerate() {
                    @let shown_value = value.map_or_else(|| "unknown".to_owned(), unit);
                    rect.hover
                        x=(index as f64 - 0.5)
                        width="1"
                        height=(HEIGHT)
                        data-tip={ (shown_value) ", " (ago(index)) } {}
                }
            }
            div.axis {
                span { (ago(0)) }
                span { "now" }
            }
        }
    }
}

/// The values to draw: `history`, followed by `now`. Leading unknown points are dropped, so that
/// the line fills the chart even on a node that has just started.
fn values(history: &[Option<f64>], now: Option<f64>) -> Vec<Option<f64>> {
    let unknown_count =
        history.iter().take(POINTS - POINTS_MIN).take_while(|it| it.is_none()).count();
    history[unknown_count..].iter().copied().chain([now]).collect()
}

fn view_box(values: &[Option<f64>]) -> String {
    format!("0 0 {} {HEIGHT}", (values.len() - 1).max(1))
}

fn scale_max(values: &[Option<f64>]) -> f64 {
    values.iter().flatten().copied().fold(1.0, f64::max)
}

fn line(values: &[Option<f64>], scale_max: f64) -> Markup {
    let mut stroke = String::new();
    let mut area = String::new();
    let mut start_x = 0;
    for run in values.split(Option::is_none) {
        let points: String = run
            .iter()
            .flatten()
            .zip(start_x..)
            .map(|(value, x)| format!("{x},{:.1} ", HEIGHT * (1.0 - value / scale_max)))
            .collect();
        if !run.is_empty() {
            // `h0.001` appends a tiny segment, so that a run of one point is visible as a dot.
            stroke += &format!("M{points}h0.001");
            area += &format!("M{start_x},{HEIGHT} {points}V{HEIGHT}z");
        }
        start_x += run.len() + 1;
    }

    html! {
        path.area d=(area) {}
        path.line d=(stroke) {}
    }
}

/// A share of a whole, as a short bar.
pub(crate) fn meter(part: u64, total: u64) -> Markup {
    html! {
        svg.meter
            viewBox={ "0 0 " (total.max(1)) " 1" }
            preserveAspectRatio="none"
            aria-hidden="true"
        {
            rect width=(part) height="1" {}
        }
    }
}
