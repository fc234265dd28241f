//! Runs, drops, dead-letters or cancels the selected records of a queue.
//!
//! The preview finds the records, and the change acts on exactly those. Both work in steps. The form
//! holds their state: `span` lists the records that remain, and `done` and `skipped` count the others.

use axum::http::StatusCode;
use maud::{Html, html};
use quipu_client::ErrorCode;
use quipu_client::queue::{Queue, QueueEntryState, ReviseOutcome, Span, UnsettledRecord};
use quipu_gateway::{Problem, Result};
use quipu_insight::queues::revise::{DEFAULT_REASON, Reviser, Stopped};
use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;

use super::{id_field, previewed_definition};
use crate::changes::{Change, Outcome, hidden, input};
use crate::parts::{self, Tone};
use crate::shown;
use crate::unsettled::{self, PARAMETERS, SCAN_CALLS_MAX};
use crate::viewer::{Reply, Viewer};

/// A preview stops once it has this many runs of consecutive records, so that its form stays small.
const SPANS_MAX: usize = 2_000;
const SHOWN_SPANS_MAX: usize = 20;
/// The batches of one step. Each may wait for three flushes.
const BATCHES_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Run,
    Drop,
    DeadLetter,
    Cancel,
}

struct Work<'v> {
    viewer: &'v Viewer,
    verb: Verb,
    queue: Queue,
    /// `None` for [`Verb::Cancel`], which acts on the topic.
    reviser: Option<Reviser>,
    /// The topic that gets the dead letters.
    destination: Option<String>,
    spans: Vec<Span>,
    done: u64,
    skipped: u64,
}

pub(crate) async fn revise(viewer: &Viewer, verb: Verb) -> Result<Reply> {
    let fields = html! {
        (viewer.hidden(&PARAMETERS))
        @if verb == Verb::DeadLetter {
            p { "This moves the selected records from the queue to its dead letters." }
            (input("Reason", "reason", &viewer.text("reason"), DEFAULT_REASON))
        } @else {
            p { "This drops the selected records from the queue. They stay in the topic." }
        }
        label.check {
            input type="checkbox" name="locked" checked[viewer.has("locked")];
            "Also records that a receiver holds. Their handlers are not stopped"
        }
    };
    let act = async |is_confirmed: bool| {
        let work = Box::pin(Work::load(viewer, verb, is_confirmed)).await?;
        if is_confirmed { Box::pin(work.apply()).await } else { Box::pin(work.find()).await }
    };

    let title = format!("{} records of {}", verb.label(), viewer.name);
    let change = Change::new(viewer, title, verb.has_fields().then_some(fields));
    let change = if verb == Verb::Run { change } else { change.destructive() };
    change.run(act).await
}

impl Verb {
    const fn label(self) -> &'static str {
        match self {
            Self::Run => "Run",
            Self::Drop => "Drop",
            Self::DeadLetter => "Dead-letter",
            Self::Cancel => "Cancel",
        }
    }

    const fn has_fields(self) -> bool {
        matches!(self, Self::Drop | Self::DeadLetter)
    }

    const fn reason_to_skip(self) -> &'static str {
        match self {
            Self::Run => "without a delay or a pause",
            Self::Drop | Self::DeadLetter => "held by a receiver, or no longer in the queue",
            Self::Cancel => "already due or cancelled",
        }
    }
}

impl<'v> Work<'v> {
    async fn load(viewer: &'v Viewer, verb: Verb, is_confirmed: bool) -> Result<Self> {
        let queue = previewed_definition(viewer, is_confirmed || viewer.has("span")).await?;
        let includes_locked = viewer.has("locked");
        let reason = viewer.get::<String>("reason")?.unwrap_or_else(|| DEFAULT_REASON.to_owned());
        let reviser = match verb {
            Verb::Run => Some(Reviser::running()),
            Verb::Drop => Some(Reviser::dropping(includes_locked)),
            Verb::DeadLetter => {
                Some(Reviser::dead_lettering(viewer.client(), includes_locked, reason)?)
            }
            Verb::Cancel => None,
        };

        let destination = match &reviser {
            Some(reviser) => reviser.destination(&queue)?,
            None => None,
        };

        let mut work = Self {
            viewer,
            verb,
            queue,
            reviser,
            destination,
            spans: Vec::new(),
            done: 0,
            skipped: 0,
        };
        // A link must not add records to those that its filter selects.
        if viewer.is_post {
            work.spans = viewer.query.all("span")?;
            work.done = viewer.get("done")?.unwrap_or(0);
            work.skipped = viewer.get("skipped")?.unwrap_or(0);
        }
        Ok(work)
    }

    async fn find(mut self) -> Result<Outcome> {
        let queue = self.queue.clone();
        let mut scan = unsettled::scan(self.viewer, &queue)?;
        for _ in 0..SCAN_CALLS_MAX {
            let Some((partition, records)) = scan.next_page().await? else { break };
            for record in &records {
                if self.spans.len() >= SPANS_MAX {
                    let text = "More records match. Repeat this afterwards for the others.";
                    return Ok(self.preview(&Tone::Note.notice(text)));
                }
                self.include(partition, record);
            }
        }

        let Some(next) = scan.next_position() else { return Ok(self.preview(&html! {})) };
        let progress = html! {
            p { "Searching at " (next) ": " (self.remaining()) " so far." }
            (self.state())
            (hidden("next", &next))
        };
        Ok(Outcome::Working(progress, "preview"))
    }

    fn include(&mut self, partition: u32, record: &UnsettledRecord) {
        let is_skipped = match &self.reviser {
            Some(reviser) => reviser.reason_to_skip(record).is_some(),
            None => record.state() != QueueEntryState::Delayed,
        };
        if is_skipped {
            self.skipped = self.skipped.saturating_add(1);
        } else if let Some(last) = self.spans.last_mut()
            && (last.partition, last.offsets.end) == (partition, record.offset)
        {
            last.offsets.end += 1;
        } else {
            self.spans.push(Span { partition, offsets: record.offset..record.offset + 1 });
        }
    }

    fn preview(&self, notice: &Html) -> Outcome {
        if self.spans.is_empty() {
            let text = html! { p { "No record would change." } (self.skipped_note()) };
            return Outcome::Preview(text, None);
        }

        let records = self.remaining();
        let effect = match &self.reviser {
            Some(reviser) => reviser.effect(&records, self.destination.as_deref()),
            None => format!("withdraws {records} from every queue of {}", self.queue.topic),
        };
        let positions = self.spans.iter().take(SHOWN_SPANS_MAX).map(|it| html! { (it) });
        let preview = html! {
            (notice)
            (Tone::Warning.notice(format!("This {effect}.")))
            p.mono {
                (shown::list(positions))
                @if self.spans.len() > SHOWN_SPANS_MAX { ", …" }
            }
            @if self.viewer.has("locked") {
                p { "It includes records that a receiver holds." }
            }
            (self.skipped_note())
            (self.state())
        };
        Outcome::Preview(preview, Some(format!("{} {records}", self.verb.label())))
    }

    async fn apply(mut self) -> Result<Outcome> {
        if self.spans.is_empty() {
            return Err(Problem::invalid("span", "preview the change first"));
        }
        if self.viewer.word("destination") != self.destination {
            let why = "the queue's dead-letter topic has changed since the preview: start again";
            return Err(Problem::invalid("destination", why).status(StatusCode::CONFLICT));
        }
        for _ in 0..BATCHES_MAX {
            // A batch is safe to repeat, so the form keeps the remaining records after a failure.
            if let Err(problem) = Box::pin(self.change_batch()).await {
                let notice = html! { (parts::problem(&problem)) p { (self.summary()) } };
                return Ok(self.preview(&notice));
            }
            if self.spans.is_empty() {
                return Ok(Outcome::done(html! { (self.summary()) (self.skipped_note()) }, None));
            }
        }

        let progress = html! {
            p { (self.summary()) " " (self.remaining()) " to go." }
            (self.state())
        };
        Ok(Outcome::Working(progress, "apply"))
    }

    /// Changes some of the first records, and removes them from `spans`.
    async fn change_batch(&mut self) -> Result<()> {
        let queues = self.viewer.client().queues();
        let Span { partition, offsets } = self.spans[0].clone();
        let Some(reviser) = &self.reviser else {
            let count = offsets.end - offsets.start;
            let done = match queues.cancel_range(&self.queue.topic, partition, offsets).await {
                Err(error) if error.code() == Some(ErrorCode::TooLate) => 0,
                result => result?,
            };
            self.advance(count, done);
            return Ok(());
        };

        let spans = self.spans.iter().take_while(|it| it.partition == partition);
        let offsets =
            Vec::from_iter(spans.flat_map(|it| it.offsets.clone()).take(QUEUE_CALL_ITEMS_MAX));
        let revising = reviser.revise(&queues, &self.queue, partition, &offsets, self.done == 0);
        let outcomes = Box::pin(revising).await.map_err(problem_of)?;
        let done = outcomes.iter().filter(|it| **it == ReviseOutcome::Done).count();
        self.advance(outcomes.len() as u64, done as u64);
        Ok(())
    }

    /// Removes the first `count` records, of which `done` were changed.
    fn advance(&mut self, mut count: u64, done: u64) {
        self.done = self.done.saturating_add(done);
        self.skipped = self.skipped.saturating_add(count.saturating_sub(done));
        self.spans.retain_mut(|Span { offsets, .. }| {
            let removed = count.min(offsets.end - offsets.start);
            count -= removed;
            offsets.start += removed;
            offsets.start < offsets.end
        });
    }

    fn remaining(&self) -> String {
        let lengths = self.spans.iter().map(|it| it.offsets.end - it.offsets.start);
        shown::counted(lengths.fold(0, u64::saturating_add), "record")
    }

    fn summary(&self) -> Html {
        let records = shown::counted(self.done, "record");
        let text = match &self.reviser {
            Some(reviser) => reviser.summary(&records),
            None => format!("cancelled {records}"),
        };
        parts::sentence(&format!("{text}."))
    }

    fn skipped_note(&self) -> Html {
        html! {
            @if self.skipped > 0 {
                p.muted {
                    "Left out: " (shown::counted(self.skipped, "record")) " "
                    (self.verb.reason_to_skip()) "."
                }
            }
        }
    }

    fn state(&self) -> Html {
        html! {
            @if !self.verb.has_fields() { (self.viewer.hidden(&PARAMETERS)) }
            (id_field(&self.queue))
            @if let Some(topic) = &self.destination { (hidden("destination", topic)) }
            (hidden("done", self.done))
            (hidden("skipped", self.skipped))
            @for span in &self.spans { (hidden("span", span)) }
        }
    }
}

fn problem_of(Stopped { consequence, error }: Stopped) -> Problem {
    let mut problem = Problem::from(error);
    if let Some(consequence) = consequence {
        problem.detail = format!("{consequence}: {}", problem.detail);
    }
    problem
}
