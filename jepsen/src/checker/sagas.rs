//! Compares the final state of each instance with its effects. Different processes report them, so
//! their order is unknown.

use std::collections::{BTreeMap, BTreeSet};

use super::Anomaly;
use super::family::{Family, Seen};
use super::finding::Findings;
use super::run::Run;
use crate::history::SagaAction::{self, Charge, Notify, Refund, Release, Reserve, Ship};
use crate::history::{Event, Note, Phase, SagaStep, ServiceSeen};

/// Each action, with its compensation.
const STEPS: [(SagaAction, Option<SagaAction>); 4] =
    [(Reserve, Some(Release)), (Charge, Some(Refund)), (Ship, None), (Notify, None)];
const COMPLETED: &str = "COMPLETED";
const COMPENSATED: &str = "COMPENSATED";

#[derive(Debug, Default)]
pub(crate) struct Sagas(BTreeMap<u64, Instance>);

#[derive(Debug, Default)]
struct Instance {
    /// The effect keys of each action that had an effect.
    effects: BTreeMap<SagaAction, BTreeSet<String>>,
    state: Option<String>,
    lines: Vec<u64>,
}

impl Family for Sagas {
    fn observed(&mut self, seen: &Seen<'_>, _run: &mut Run, out: &mut Findings) {
        let Event::Service(ServiceSeen { note: Note::Saga { instance, step }, .. }) = seen.event
        else {
            return;
        };
        let instance = self.0.entry(*instance).or_default();
        instance.lines.push(seen.now.line);

        match step {
            SagaStep::Started => {}
            SagaStep::Cancelled => out.note("sagas_cancelled", 1),
            SagaStep::Retried => out.note("sagas_retried", 1),
            SagaStep::Effect { action, key } => {
                instance.effects.entry(*action).or_default().insert(key.clone());
            }
            SagaStep::Listed { state } => {
                out.note("sagas_completed", (state == COMPLETED).into());
                out.note("sagas_compensated", (state == COMPENSATED).into());
                instance.state = Some(state.clone());
            }
        }
    }

    fn finish(&mut self, run: &mut Run, out: &mut Findings) {
        let is_listed = run.course.began(Phase::FinalReads).is_some();
        for (number, instance) in &self.0 {
            let of_state = if is_listed { instance.judge_state() } else { None };
            let Some(anomaly) = instance.judge_effects().or(of_state) else { continue };

            let state = instance.state.as_deref().unwrap_or("not listed");
            out.report(anomaly, &format!("instance {number}"), &[], &instance.lines, || {
                format!("it is {state}, and had the effects {:?}", instance.effects)
            });
        }
    }
}

impl Instance {
    fn has(&self, action: SagaAction) -> bool {
        self.effects.contains_key(&action)
    }

    fn judge_effects(&self) -> Option<Anomaly> {
        if self.has(Ship) && (self.has(Release) || self.has(Refund)) {
            return Some(Anomaly::UndonePastPivot);
        }
        // A compensation is exempt, because it runs again with a new key after a late result.
        let mut keys = STEPS.iter().filter_map(|(action, _)| self.effects.get(action));
        keys.any(|it| it.len() > 1).then_some(Anomaly::EffectKeyChanged)
    }

    fn judge_state(&self) -> Option<Anomaly> {
        let claimed = match self.state.as_deref() {
            Some(COMPLETED) => STEPS.len(),
            Some(COMPENSATED) => 0,
            _ => return Some(Anomaly::Unfinished),
        };
        let in_place = STEPS.into_iter().filter(|&(action, compensation)| {
            self.has(action) && compensation.is_none_or(|it| !self.has(it))
        });
        (in_place.count() != claimed).then_some(Anomaly::FalseState)
    }
}
