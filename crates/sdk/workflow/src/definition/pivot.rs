//! The point of no return of a flow. A *position* is an index in `Definition::steps`, which the
//! branches of a parallel step share.

use super::{Definition, OnFailure, Step};

impl Definition {
    /// For each leaf, whether it is a pivot.
    ///
    /// From the first pivot on, every action without a compensation is one. The first may be
    /// skipped, and an instance must not then count the others as undone.
    pub(crate) fn pivots(&self) -> impl Iterator<Item = bool> {
        let first = self.first_pivot().map_or(usize::MAX, |(position, _)| position);
        self.positions().map(move |(position, step)| {
            step.is_marked_as_pivot() || (position >= first && step.lacks_compensation())
        })
    }

    /// Checks that a step suits its side of the pivot.
    pub(super) fn check_position(&self, step: &Step) -> Result<(), String> {
        let Some((position, _)) = self.positions().find(|(_, it)| it.id == step.id) else {
            return Ok(());
        };
        match self.first_pivot() {
            Some((first, pivot))
                if position > first && step.on_failure == Some(OnFailure::Undo) =>
            {
                let pivot = &pivot.id;
                Err(format!("nothing is undone after the pivot {pivot:.64}: use pause or continue"))
            }
            Some((first, _)) if position >= first => Ok(()),
            _ if step.lacks_compensation() && self.compensates_up_to(position) => {
                let text = "an undo would leave its effect in place: add a compensation, or \
                            `compensation: none` if it needs none, or `pivot: true`";
                Err(text.to_owned())
            }
            _ => Ok(()),
        }
    }

    fn compensates_up_to(&self, last: usize) -> bool {
        let mut steps = self.steps[..=last].iter().flat_map(Step::branches);
        self.compensates() && steps.any(|it| it.undo_policy().is_some())
    }

    /// The first step that is marked as a pivot, or is a last action without a compensation.
    fn first_pivot(&self) -> Option<(usize, &Step)> {
        let has_action = |outer: &Step| outer.branches().iter().any(|it| it.action.is_some());
        let last = self.steps.iter().rposition(has_action)?;
        self.positions().find(|(position, step)| {
            step.is_marked_as_pivot() || (*position == last && step.lacks_compensation())
        })
    }

    fn positions(&self) -> impl Iterator<Item = (usize, &Step)> {
        let steps = self.steps.iter().enumerate();
        steps.flat_map(|(position, outer)| outer.branches().iter().map(move |it| (position, it)))
    }
}
