//! Charts as SVG. They start at zero, leave a gap for an unknown value, and show values on hover.

use maud::{Html, html};
use quipu_client::TimestampMs;
use quipu_insight::document;
use quipu_insight::history::Chart;
use quipu_insight::summary::POINTS;

use crate::shown;

/// The height of a drawing in its own units. The style sheet stretches it.
const HEIGHT: f64 = 100.0;
/// Minimum number of points of a history that are drawn, even if their values are unknown.
const POINTS_MIN: usize = 4;
/// The number of clock times below a chart. More would not fit a phone.
const TICKS: usize = 3;

/// The history of a figure and its current value, in the space of a word. The scale reaches at least
/// `floor`, so that noise does not look like a peak.
pub(crate) fn trend(history: &[Option<f64>], now: Option<f64>, floor: f64) -> Html {
    let values = values(history, now);
    html! {
        svg.trend viewBox=(view_box(&values)) preserveAspectRatio="none" aria-hidden="true" {
            (line(&values, scale_max(&values).max(floor)))
        }
    }
}

/// One figure in a chart.
pub(crate) struct Line<'a> {
    pub(crate) label: &'a str,
    pub(crate) history: &'a [Option<f64>],
    pub(crate) now: Option<f64>,
}

impl Line<'_> {
    fn values(&self) -> Vec<Option<f64>> {
        self.history.iter().copied().chain([self.now]).collect()
    }
}

/// Draws one or two lines of `series` on one scale, above clock times. `unit` formats a value.
pub(crate) fn chart(series: &Chart, lines: &[Line<'_>], unit: fn(f64) -> String) -> Html {
    let values = Vec::from_iter(lines.iter().map(Line::values));
    let top = scale_max(&values.concat());
    let points = lines[0].history.len();
    let time_ms = |index: usize| series.end_ms - (points - index) as i64 * series.step_ms;
    let title = Vec::from_iter(lines.iter().map(|it| it.label)).join(", ");
    let has_gap = lines.iter().any(|it| it.history.contains(&None));
    let tip_width = points.div_ceil(POINTS).max(1);

    html! {
        figure.chart {
            figcaption {
                @for (index, it) in lines.iter().enumerate() {
                    span.legend.second[index > 0] {
                        span.label { (it.label) }
                        span.value { (shown::or_unknown(it.now.map(unit))) }
                    }
                }
            }
            div.axis {
                span { (unit(top)) }
                @if has_gap {
                    span { "no line: not measured" }
                }
            }
            svg
                viewBox=(view_box(&values[0]))
                preserveAspectRatio="none"
                role="img"
                aria-label=(title)
            {
                @for (index, it) in values.iter().enumerate() {
                    g.second[index > 0] { (line(it, top)) }
                }
                @for index in (0..points).step_by(tip_width) {
                    rect.hover
                        x=(index)
                        width=(tip_width)
                        height=(HEIGHT)
                        data-time=(document::time(TimestampMs::new(time_ms(index))))
                        data-tip=(tip(lines, index, unit)) {}
                }
            }
            div.axis {
                @for tick in 0..TICKS {
                    (shown::clock(time_ms(tick * points / TICKS)))
                }
                span { "now" }
            }
        }
    }
}

/// The values of one point. The script appends its time.
fn tip(lines: &[Line<'_>], index: usize, unit: fn(f64) -> String) -> String {
    let mut text = String::new();
    for line in lines {
        let value = line.history.get(index).copied().flatten().map(unit);
        text += &format!("{} {}, ", line.label, value.as_deref().unwrap_or("unknown"));
    }
    text
}

/// The values of a trend: `history`, followed by `now`. Leading unknown points are dropped, so that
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

fn line(values: &[Option<f64>], scale_max: f64) -> Html {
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
pub(crate) fn meter(part: u64, total: u64) -> Html {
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
