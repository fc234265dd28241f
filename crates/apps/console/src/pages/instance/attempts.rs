//! The attempts of an instance's steps, as bars on a time axis. Times are in milliseconds.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, html};
use quipu_workflow::{FlowEvent, FlowState, Instance, Purpose};

use crate::parts::Tone;
use crate::shown;

/// Minimum length of a period without events that the time axis may fold, that is, draw narrower
/// than to scale.
const FOLD_MS_MIN: u64 = 10_000;

/// A task, from the time at which it could start until its result, or until now.
pub(super) struct Attempt<'i> {
    pub(super) step: &'i str,
    pub(super) action: &'i str,
    pub(super) is_undo: bool,
    pub(super) start: i64,
    pub(super) end: i64,
    pub(super) tone: Tone,
    pub(super) error: Option<&'i str>,
}

pub(super) fn of(instance: &Instance) -> Vec<Attempt<'_>> {
    let results = BTreeMap::from_iter(instance.history.iter().map(|it| (it.event.task(), it)));
    let mut attempts = Vec::new();
    for (index, entry) in instance.history.iter().enumerate() {
        let FlowEvent::Task(task) = &entry.event else { continue };
        let Some(step) = task.step.as_deref() else { continue };

        // A task without a result ends when its step moves on, or the instance no longer waits for it.
        let ends_tasks = |state: FlowState| {
            state != entry.state && (state == FlowState::Compensating || state.is_finished())
        };
        let result = results.get(&Some(entry.revision)).copied().or_else(|| {
            instance.history[index + 1..]
                .iter()
                .find(|later| later.event.step() == Some(step) || ends_tasks(later.state))
        });
        let (tone, error) = match result.map(|it| &it.event) {
            Some(
                FlowEvent::StepSucceeded { .. }
                | FlowEvent::StepCompensated { .. }
                | FlowEvent::SignalConsumed { .. },
            ) => (Tone::Good, None),
            Some(FlowEvent::AttemptFailed { error, .. } | FlowEvent::StepFailed { error, .. }) => {
                (Tone::Broken, Some(error.as_str()))
            }
            Some(FlowEvent::AttemptUnknown { error, .. }) => (Tone::Warning, Some(error.as_str())),
            _ => (Tone::Note, None),
        };

        let is_undo = task.purpose == Purpose::Undo;
        let due = if is_undo || task.purpose == Purpose::Run { task.due } else { None };
        let end = result.map_or(instance.now, |it| it.time).get();
        let start = due.unwrap_or(entry.time).get().min(end);
        attempts.push(Attempt { step, action: &task.action, is_undo, start, end, tone, error });
    }
    attempts
}

/// A time axis. It folds a period without events, that is, draws it narrower than to scale, if the
/// period is longer than a fifth of the whole.
pub(super) struct Axis {
    /// The position of each time, in percent.
    positions: BTreeMap<i64, f64>,
    /// The start and the end of each period that is drawn narrow.
    folds: Vec<(i64, i64)>,
}

impl Axis {
    pub(super) fn new(attempts: &[Attempt<'_>]) -> Self {
        Self::of_times(&attempts.iter().flat_map(|it| [it.start, it.end]).collect())
    }

    fn of_times(times: &BTreeSet<i64>) -> Self {
        let periods = || times.iter().copied().zip(times.iter().copied().skip(1));
        let length = |(start, end): (i64, i64)| end.abs_diff(start);
        let unfolded_ms_max = (periods().map(length).sum::<u64>() / 5).max(FOLD_MS_MIN);
        // A fold gets an eighth of the width of all unfolded periods.
        let fold_width =
            periods().map(length).filter(|it| *it <= unfolded_ms_max).sum::<u64>() / 8 + 1;
        let width = |period| {
            (if length(period) > unfolded_ms_max { fold_width } else { length(period) }) as f64
        };
        let total_width = periods().map(width).sum::<f64>();

        let mut x = 0.0;
        let mut positions = BTreeMap::from_iter(times.first().map(|it| (*it, x)));
        for (start, end) in periods() {
            x += 100.0 * width((start, end)) / total_width;
            positions.insert(end, x);
        }
        Self { positions, folds: periods().filter(|it| length(*it) > unfolded_ms_max).collect() }
    }

    fn x(&self, time: i64) -> String {
        format!("{:.1}%", self.positions[&time])
    }

    pub(super) fn bars(&self, attempts: &[&Attempt<'_>]) -> Html {
        let line = |class: &str, start: i64, end: i64, error: Option<&str>| {
            html! {
                line
                    class=(class)
                    x1=(self.x(start))
                    x2=(self.x(end))
                    y1="50%"
                    y2="50%"
                    data-tip={
                        (shown::age(end.abs_diff(start)))
                        @if let Some(error) = error { ": " (shown::cut(error, 200)) }
                    } {}
            }
        };

        html! {
            svg.span aria-hidden="true" {
                @for (start, end) in &self.folds {
                    (line("fold", *start, *end, None))
                }
                @for attempt in attempts {
                    (line(attempt.tone.name(), attempt.start, attempt.end, attempt.error))
                }
            }
        }
    }

    /// The time since the first attempt, at both ends, and in the middle if the axis is to scale.
    pub(super) fn ruler(&self) -> Html {
        let mut times = self.positions.keys();
        let (Some(first), Some(last)) = (times.next(), times.next_back()) else { return html! {} };
        let length_ms = last.abs_diff(*first);
        let label = |ms: u64| match ms {
            1_000..10_000 => format!("{:.1} s", ms as f64 / 1_000.0),
            _ => shown::age(ms),
        };
        html! {
            div.ruler {
                div.axis {
                    span { "0 ms" }
                    @if self.folds.is_empty() { span { (label(length_ms / 2)) } }
                    span { (label(length_ms)) }
                }
            }
        }
    }

    pub(super) fn legend(&self) -> Html {
        let lengths =
            Vec::from_iter(self.folds.iter().map(|(start, end)| shown::age(end.abs_diff(*start))));
        html! {
            @if !lengths.is_empty() {
                p.progress { "Hatched periods are drawn narrow: " (lengths.join(", ")) "." }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ruler_has_a_middle_only_if_it_is_to_scale() {
        let ruler = |end: i64| Axis::of_times(&[0, end].into()).ruler().into_string();
        assert!(ruler(3_000).contains("<span>1.5 s</span><span>3.0 s</span>"));
        assert!(ruler(240_000).contains("<span>0 ms</span><span>4 min</span>"));
        assert_eq!(ruler(0), "");
    }

    #[test]
    fn a_long_wait_leaves_most_of_the_axis_to_the_work() {
        let axis = Axis::of_times(&[0, 40, 240_040, 240_080].into());
        assert_eq!(axis.folds, [(40, 240_040)]);
        assert_eq!([40, 240_040, 240_080].map(|it| axis.x(it)), ["44.0%", "56.0%", "100.0%"]);
        assert_eq!(Axis::of_times(&[7].into()).x(7), "0.0%");
    }
}
