//! The steps of a definition, for people.

use super::{Definition, OnFailure, Step};

/// A step of a definition, or a branch of a parallel step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepOutline {
    /// Its id.
    pub id: String,
    /// What it does, and when. Names and expressions are in backticks.
    pub text: String,
    /// The action that undoes it.
    pub compensation: Option<String>,
    /// Whether it is a point of no return.
    pub is_pivot: bool,
}

impl Definition {
    /// The steps in their order, with a parallel step replaced by its branches.
    #[must_use]
    pub fn outline(&self) -> Vec<StepOutline> {
        let leaves =
            self.steps.iter().flat_map(|outer| outer.branches().iter().map(move |it| (outer, it)));

        let mut outline = Vec::new();
        for ((outer, step), is_pivot) in leaves.zip(self.pivots()) {
            let mut parts = phrases(step);
            if outer.parallel.is_some() {
                parts.extend(phrases(outer));
            }
            let undo = step.undo_policy().filter(|_| self.compensates());
            outline.push(StepOutline {
                id: step.id.clone(),
                text: parts.join(", "),
                compensation: undo.map(|it| it.action.to_owned()),
                is_pivot,
            });
        }
        outline
    }

    /// The signal of each step that waits for one.
    #[must_use]
    pub fn signals(&self) -> Vec<String> {
        self.leaves().filter_map(|it| it.signal.clone()).collect()
    }
}

fn phrases(step: &Step) -> Vec<String> {
    let until = if step.signal.is_some() { "until" } else { "sleeps until" };
    let on_failure = step.on_failure.map(|it| match it {
        OnFailure::Undo => "starts the undo",
        OnFailure::Pause => "pauses",
        OnFailure::Continue => "continues",
    });
    let phrases = [
        step.action.as_ref().map(|it| format!("runs `{it}`")),
        step.signal.as_ref().map(|it| format!("waits for the signal `{it}`")),
        step.sleep.map(|it| format!("sleeps for {}", String::from(it))),
        step.parallel.as_ref().map(|_| format!("as a parallel branch of `{}`", step.id)),
        step.until.as_ref().map(|it| format!("{until} `{}`", it.as_str())),
        step.offset.map(|it| format!("shifted by {}", String::from(it))),
        step.timeout.map(|it| format!("for at most {}", String::from(it))),
        step.for_each.as_ref().map(|it| format!("for each of `{}`", it.as_str())),
        step.condition.as_ref().map(|it| format!("if `{}`", it.as_str())),
        on_failure.map(|it| format!("{it} after a failure")),
    ];
    phrases.into_iter().flatten().collect()
}
