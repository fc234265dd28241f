//! Finds and counts instances by the labels of their streams.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_client::stream::{self, Label, Listed, Order, Phase};
use quipu_client::{Result, TimestampMs, framework};
use serde::Serialize;

use crate::FlowState;
use crate::flow::Flow;
use crate::label::{LabelText, step_word};

/// How far the estimate of the cluster's time may be behind a leader's clock.
const CLOCK_ERROR_MS: i64 = 5_000;

/// Selects instances. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Only instances in this state.
    pub state: Option<FlowState>,
    /// Only instances at this step.
    pub step: Option<String>,
    /// Only instances whose key starts with this.
    pub prefix: Option<String>,
    /// Only instances of this tenant.
    pub tenant: Option<String>,
    /// Only instances that started at least this long ago.
    pub older: Option<Duration>,
    /// Only instances that are not [finished](FlowState::is_finished).
    pub is_unfinished: bool,
    /// Only instances whose next event is more than 5 minutes late.
    pub is_overdue: bool,
}

impl Filter {
    pub(crate) fn of_streams(&self) -> stream::Filter {
        // With the phases, a node need not examine the closed streams.
        let is_open =
            self.is_unfinished || self.is_overdue || self.state.is_some_and(|it| !it.is_finished());
        let state = self.state.map(|it| it.to_string());
        let step = self.step.as_deref().map(step_word);
        stream::Filter {
            phases: if is_open { vec![Phase::Open, Phase::Stuck] } else { Vec::new() },
            words: state.into_iter().chain(step).collect(),
            is_overdue: self.is_overdue,
            older: self.older,
            prefix: self.prefix.clone().unwrap_or_default(),
            tenant: self.tenant.clone(),
        }
    }
}

/// The result of [`Flow::list`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Listing {
    /// The instances, the most recently started first.
    pub instances: Vec<Summary>,
    /// Where the next page starts, unless this is the last one.
    pub cursor: Option<String>,
}

/// An instance in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// `NAME/KEY`.
    pub id: String,
    /// The name of its stream.
    pub key: String,
    /// Its state.
    pub state: FlowState,
    /// The version of its definition, or 0 while it is `PENDING`.
    pub version: u64,
    /// Its tenant.
    pub tenant: Option<String>,
    /// Its current or failed step. Of parallel steps, it is the first.
    pub step: Option<String>,
    /// The revision of its last event.
    pub revision: u64,
    /// The time of its first event.
    pub started_at: TimestampMs,
    /// The time of its last event.
    pub updated_at: TimestampMs,
    /// The time by which its next event is due.
    pub due: Option<TimestampMs>,
    /// Whether that event is more than 5 minutes late.
    pub is_overdue: bool,
}

/// The result of [`Flow::status`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[expect(missing_docs, reason = "the fields are those of `Summary`")]
pub struct Status {
    pub id: String,
    pub key: String,
    pub state: FlowState,
    pub version: u64,
    pub step: Option<String>,
    pub revision: u64,
    pub due: Option<TimestampMs>,
    pub is_overdue: bool,
    /// False if it is finished, or waits for an operator and has no open request.
    pub is_active: bool,
}

/// The result of [`Flow::count`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    /// The number of instances.
    pub total: u64,
    /// How many of them are overdue.
    pub overdue: u64,
    /// The numbers by state, step and version, in that order.
    pub groups: Vec<Count>,
}

impl Counts {
    /// The number of instances in a state.
    #[must_use]
    pub fn of(&self, state: FlowState) -> u64 {
        self.groups.iter().filter(|it| it.state == state).map(|it| it.count).sum()
    }
}

/// The instances with one state, step and version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Count {
    /// Their state.
    pub state: FlowState,
    /// Their current or failed step. Of parallel steps, it is the first.
    pub step: Option<String>,
    /// The version of their definition.
    pub version: u64,
    /// Their number.
    pub count: u64,
}

impl Flow {
    /// Lists `limit` instances, or fewer at the end of the list. An instance that matches throughout
    /// a listing is on exactly one page.
    ///
    /// # Errors
    /// `UNKNOWN_FLOW`; `INVALID_LISTING`; an error if any partition is unavailable.
    pub async fn list(
        &self,
        filter: &Filter,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<Listing> {
        let streams = self.client().streams();
        let filter = filter.of_streams();
        let page = self
            .call(streams.list(self.store(), &filter, Order::NewestFirst, cursor, limit))
            .await?;

        let now = page.now;
        let instances = page.streams.into_iter().map(|it| self.summary(it, now)).collect();
        Ok(Listing { instances, cursor: page.cursor })
    }

    /// Counts instances.
    ///
    /// # Errors
    /// As [`Self::list`].
    pub async fn count(&self, filter: &Filter) -> Result<Counts> {
        let filter = filter.of_streams();
        let counts = self.call(self.client().streams().count(self.store(), &filter)).await?;

        let mut sums = BTreeMap::<_, u64>::new();
        for count in &counts.labels {
            let LabelText { state, steps, version } = parse_label(count.phase, &count.text);
            *sums.entry((state, steps.into_iter().next(), version)).or_default() += count.streams;
        }
        let groups = sums.into_iter().map(|((state, step, version), count)| Count {
            state,
            step,
            version,
            count,
        });
        Ok(Counts { total: counts.total(), overdue: counts.overdue(), groups: groups.collect() })
    }

    /// How many of the counted instances wait for a signal or a timer, judged by [`Count::step`].
    ///
    /// # Errors
    /// If the definitions cannot be read.
    pub async fn count_waiting(&self, counts: &Counts) -> Result<u64> {
        if counts.of(FlowState::Running) == 0 {
            return Ok(0);
        }
        let versions = self.versions().await?;
        let mut waiting = 0;
        for group in counts.groups.iter().filter(|it| it.state == FlowState::Running) {
            let Some(definition) = versions.readable.get(&group.version) else { continue };
            let step = definition.leaves().find(|it| Some(&it.id) == group.step.as_ref());
            if step.is_some_and(|it| it.action.is_none()) {
                waiting += group.count;
            }
        }
        Ok(waiting)
    }

    /// The state of an instance, without its history. A starter may read it for its own instances.
    ///
    /// # Errors
    /// `UNKNOWN_FLOW`, `UNKNOWN_INSTANCE`.
    pub async fn status(&self, id: &str) -> Result<Status> {
        let key = self.key(id);
        let (revision, label) = self.head(key).await?.ok_or_else(|| self.unknown_instance(key))?;
        let LabelText { state, steps, version } = parse_label(label.phase, &label.text);
        Ok(Status {
            id: self.id(key),
            key: key.to_owned(),
            state,
            version,
            step: steps.into_iter().next(),
            revision,
            due: label.due,
            is_overdue: label.is_overdue(self.cluster_time()),
            is_active: is_active(&label, self.cluster_time()),
        })
    }

    /// The last revision and the label of an instance, unless it is missing or has expired.
    pub(crate) async fn head(&self, key: &str) -> Result<Option<(u64, Label)>> {
        let labelled = self.call(self.client().streams().label(self.store(), key)).await?;
        let head = labelled.head;
        Ok(labelled.label.map(|label| (head, label)))
    }

    /// An estimate of the cluster's current time.
    pub(crate) fn cluster_time(&self) -> TimestampMs {
        let ahead_ms = framework::cluster_ahead_ms(self.client());
        TimestampMs::new(self.client().now().get().saturating_add(ahead_ms))
    }

    fn summary(&self, listed: Listed, now: TimestampMs) -> Summary {
        let label = listed.label;
        let LabelText { state, steps, version } = parse_label(label.phase, &label.text);
        Summary {
            id: self.id(&listed.name),
            key: listed.name,
            state,
            version,
            tenant: listed.tenant,
            step: steps.into_iter().next(),
            revision: listed.head,
            started_at: listed.created_at,
            updated_at: listed.updated_at,
            due: label.due,
            is_overdue: label.is_overdue(now),
        }
    }
}

fn is_active(label: &Label, now: TimestampMs) -> bool {
    match label.phase {
        Phase::Open => true,
        // A request keeps the phase, but is due immediately.
        Phase::Stuck => label.due.is_some_and(|due| due.get() <= now.get() + CLOCK_ERROR_MS),
        Phase::Closed => false,
    }
}

/// If another program has written the text, the phase decides, so that no stream is hidden.
pub(crate) fn parse_label(phase: Phase, text: &str) -> LabelText {
    let state = match phase {
        Phase::Open => FlowState::Running,
        Phase::Stuck => FlowState::Paused,
        Phase::Closed => FlowState::Terminated,
    };
    LabelText::parse(text).unwrap_or_else(|| LabelText { state, steps: Vec::new(), version: 0 })
}
