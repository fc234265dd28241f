//! Redrives one dead letter with a corrected value.
//!
//! The event is stored first, and the dead letter is settled afterwards, so a failure loses nothing.
//! The preview's field `since` has offsets of the source topic. A confirmation searches from there
//! for an event that an earlier attempt has stored.

use axum::http::StatusCode;
use bytes::Bytes;
use maud::{Html, html};
use quipu_client::{CORRELATION_ID, Record, RecordHeader, Start, TimestampMs, TopicId};
use quipu_gateway::{Problem, Result};
use quipu_insight::decode::{Decoded, Form, Resolved};
use quipu_insight::document::Draft;
use quipu_insight::extent::{Cursor, Extent};
use quipu_insight::filter::Content;
use quipu_insight::json::Json;
use quipu_insight::{diff, encode};
use quipu_types::dead_letters::origin;
use quipu_worker::{DeadLetter, DeadLetters, Unread, is_for_others};
use sha2::{Digest, Sha256};

use super::{Selection, audience, audience_notes, obstacle, trace_link};
use crate::changes::{Change, Outcome, area, hidden};
use crate::letters::editable;
use crate::pages::schemas::{format_name, lines};
use crate::parts::{self, Tone};
use crate::shown;
use crate::viewer::{Reply, Viewer};

const TITLE: &str = "Edit and redrive";
const NOT_OPEN: &str = "This dead letter is no longer open at its offset. Nothing more was sent.";
/// The header with the position of the dead letter that an event corrects.
const EDIT_OF: &str = "quipu-edit-of";
const EVENT_ID: &str = "ce_id";
/// The search has up to this many offsets before the preview, for a dialog that was opened again.
const EARLIER_OFFSETS: u64 = 100_000;
const CLOCK_ERROR_MS: i64 = 300_000;
const SEARCHED_OFFSETS_MAX: u64 = 1_000_000;
const RECORDS_PER_READ: usize = 10_000;

struct Edit<'v> {
    viewer: &'v Viewer,
    dead_letters: DeadLetters,
    /// The id of the dead-letter topic.
    topic_id: TopicId,
    letter: &'v DeadLetter,
    source: &'v str,
    before: &'v Decoded,
}

pub(crate) async fn edit(viewer: &Viewer) -> Result<Reply> {
    let without_form =
        |text| Change::new(viewer, TITLE, None).render(Ok(Some(Outcome::Preview(text, None))));
    let is_confirmed = viewer.is_post && viewer.text("step") == "apply";
    let mut selected = Box::pin(Selection::open(viewer, is_confirmed)).await?;
    if selected.letters.requested.len() != 1 {
        return Err(Problem::invalid("letters", "name one dead letter, such as 0@17"));
    }
    let Some(letter) = Box::pin(selected.next_batch()).await?.and_then(|mut it| it.pop()) else {
        return without_form(Tone::Note.notice(NOT_OPEN));
    };

    let dead_letters = DeadLetters::new(viewer.client()).sources(viewer.query.values("source"));
    let unread = Box::pin(dead_letters.readers(audience(viewer)).why_unread(&letter)).await?;
    if !matches!(unread, None | Some(Unread::NoMembers { .. })) {
        return without_form(Tone::Warning.notice(obstacle(viewer, 1, unread.as_ref())));
    }
    let value = decode(viewer, &letter.record).await?;
    let (source, before) =
        editable(&letter, value.as_ref()).map_err(|why| Problem::invalid("letters", why))?;
    Box::pin(dead_letters.check_edit(&letter, audience(viewer))).await?;

    // A link must not supply the correction.
    let typed = viewer.query.values("value").next().filter(|_| viewer.is_post);
    let text = typed.unwrap_or_else(|| readable(before));
    let fields = html! {
        @if let Some(error) = &letter.error {
            p.error { (shown::cut(error, 500)) }
        }
        (area("Value", "value", &text, "", 12))
        @if unread.is_some() { (Tone::Note.notice(obstacle(viewer, 1, unread.as_ref()))) }
        (viewer.hidden(&["letters", "pick", "source", "all"]))
    };

    let topic_id = selected.letters.extent.id;
    let edit = Edit { viewer, dead_letters, topic_id, letter: &letter, source, before };
    let act = async |is_confirmed: bool| Box::pin(edit.run(&text, is_confirmed)).await;
    Change::new(viewer, TITLE, Some(fields)).run(act).await
}

impl Edit<'_> {
    async fn run(&self, text: &str, is_confirmed: bool) -> Result<Outcome> {
        let edited = Box::pin(self.edited(text)).await?;
        let mut extent = Box::pin(Extent::of(self.viewer.client(), self.source, &[])).await?;
        if !is_confirmed {
            // No correction is older than its dead letter.
            let time = self.letter.record.timestamp.get().saturating_sub(CLOCK_ERROR_MS).max(0);
            let first = extent.find(Start::Timestamp(TimestampMs::new(time))).await?;
            extent.start_at(&first)?;
            let share = EARLIER_OFFSETS / extent.ranges.len().max(1) as u64;
            let since = extent.find(Start::Last(share)).await?;
            return self.preview(&edited, &since, None).await;
        }

        let since = self.viewer.get::<Cursor>("since")?;
        let since = since.ok_or_else(|| Problem::invalid("since", "preview the edit first"))?;
        extent.start_at(&since)?;
        if extent.len() > SEARCHED_OFFSETS_MAX {
            let why = "the preview is too old to rule out an earlier attempt: preview it again";
            return Err(Problem::invalid("since", why).status(StatusCode::CONFLICT));
        }
        match Box::pin(self.send_once(&edited, extent)).await {
            Ok(true) => {}
            Ok(false) => return Ok(Outcome::Preview(Tone::Note.notice(NOT_OPEN), None)),
            Err(problem) => return self.preview(&edited, &since, Some(&problem)).await,
        }

        let text = html! {
            "Redrove the corrected event, and settled its dead letter."
            @if let Some(link) = trace_link(self.letter) {
                p { "See what became of " (link) "." }
            }
        };
        Ok(Outcome::done(text, None))
    }

    /// The dead letter's record with the new value, and with the headers of a correction.
    async fn edited(&self, text: &str) -> Result<Record> {
        let record = &self.letter.record;
        let session = &self.viewer.session;
        let value = self.parse(text)?;
        let position = origin(&record.topic, record.partition, record.offset);
        let id = event_id(self.topic_id, &position, &value);

        let mut draft = Draft { headers: record.headers.clone(), ..Draft::default() };
        if matches!(self.before.form, Form::Schema { .. }) {
            draft.value = Some(encode::encode_like(&session.decoder, record, &value).await?);
        } else {
            draft.value = Some(value);
            session.encoder(self.source, &draft.headers).await?.encode(&mut draft)?;
        }

        let Draft { value, mut headers, .. } = draft;
        headers.retain(|it| ![EDIT_OF, EVENT_ID].contains(&it.key()));
        if record.header(EVENT_ID).is_some() {
            headers.push(RecordHeader::new(EVENT_ID, Some(id.into())));
            if let Some(id) = correlation_id(record) {
                headers.retain(|it| it.key() != CORRELATION_ID);
                headers.push(RecordHeader::new(CORRELATION_ID, Some(id.into())));
            }
        }
        headers.push(RecordHeader::new(EDIT_OF, Some(position.into())));
        Ok(Record { value, headers, ..record.clone() })
    }

    /// Removes the layout that the form has added.
    fn parse(&self, text: &str) -> Result<Bytes> {
        let text = text.replace("\r\n", "\n");
        if matches!(self.before.form, Form::Text) {
            // A browser does not preserve the kind of line breaks.
            let line_break = if self.before.text.contains("\r\n") { "\r\n" } else { "\n" };
            return Ok(text.replace('\n', line_break).into());
        }
        let json = Json::parse(&text)
            .map_err(|why| Problem::invalid("value", format!("it is not valid JSON: {why}")))?;
        Ok(json.compact().into())
    }

    /// Returns `false` if another request has settled the dead letter first.
    async fn send_once(&self, edited: &Record, mut extent: Extent) -> Result<bool> {
        let group = self.letter.group.as_deref().unwrap_or_default();
        // Any publisher can set the header, so it alone must not suppress the correction.
        let is_same = |stored: &Record| {
            [EDIT_OF, EVENT_ID].iter().all(|key| stored.header(key) == edited.header(key))
                && stored.key == edited.key
                && stored.value == edited.value
                && !is_for_others(stored, group)
        };
        while !extent.is_empty() {
            if Box::pin(extent.take(RECORDS_PER_READ)).await?.iter().any(is_same) {
                let letters = std::slice::from_ref(self.letter);
                Box::pin(self.dead_letters.discard(letters)).await?;
                return Ok(true);
            }
        }

        let audience = audience(self.viewer);
        Ok(Box::pin(self.dead_letters.redrive_edited(self.letter, edited, audience)).await?)
    }

    /// Compares the values as a reader decodes them. `failure` is that of the last confirmation.
    async fn preview(
        &self,
        edited: &Record,
        since: &Cursor,
        failure: Option<&Problem>,
    ) -> Result<Outcome> {
        let after = decode(self.viewer, edited).await?.expect("an edited record has a value");
        let [old, new] = [self.before, &after].map(readable);
        if old == new {
            let text = "The value is unchanged. Edit it, or use Redrive.";
            return Ok(Outcome::Preview(Tone::Note.notice(text), None));
        }

        let key = Box::pin(self.viewer.session.decoder.try_resolve(edited)).await?.key(edited);
        let is_forgeable = self.viewer.query.values("source").next().is_some();
        let preview = html! {
            @if let Some(problem) = failure {
                (parts::problem(problem))
                p { "Confirm again: if the event is stored, this only settles its dead letter." }
            }
            (lines(diff::changes(&old, &new)))
            dl {
                dt { "Topic" }
                dd.mono { (self.source) }
                dt { "Key" }
                dd.mono { (key.as_ref().map_or("none", |it| it.text.as_str())) }
                dt { "Failed in" }
                dd.mono { (self.letter.group.as_deref().unwrap_or("unknown, so all groups get it")) }
                @if let Form::Schema { id, format } = &after.form {
                    dt { "Encoding" }
                    dd { (format_name(*format)) " with schema " (id) }
                }
            }
            details.more open[is_forgeable] {
                summary { "The whole event" }
                (whole(edited, &after))
            }
            (audience_notes(self.viewer))
            p.muted {
                "It keeps its key and its correlation id."
                @if edited.header(EVENT_ID).is_some() {
                    " It gets a new event id, so work that succeeded before the failure is repeated."
                }
            }
            (hidden("id", self.topic_id))
            (hidden("since", since))
        };
        Ok(Outcome::Preview(preview, Some("Redrive the corrected event".to_owned())))
    }
}

/// The value, and the headers other than those that describe the failure.
fn whole(event: &Record, value: &Decoded) -> Html {
    let headers = event.headers.iter().filter(|it| !it.key().starts_with("quipu-dlq-"));
    html! {
        dl {
            dt { "Value" }
            dd.mono { (value.text) }
            dt { "Headers" }
            dd.mono {
                @for header in headers {
                    div {
                        (header.key())
                        @if let Some(bytes) = header.value() { "=" (String::from_utf8_lossy(bytes)) }
                    }
                }
            }
        }
    }
}

async fn decode(viewer: &Viewer, record: &Record) -> Result<Option<Decoded>> {
    let schemas = Box::pin(viewer.session.decoder.try_resolve(record)).await?;
    Ok(schemas.value(record))
}

fn readable(value: &Decoded) -> String {
    match value.form {
        Form::Json | Form::Schema { .. } => Json::new(&value.text).indented(),
        Form::Text | Form::Hex => value.text.clone(),
    }
}

/// An event without a correlation id is correlated by its own id, which a correction replaces.
fn correlation_id(record: &Record) -> Option<String> {
    if let Some(envelope) = Content::new(record, &Resolved::default()).envelope() {
        return Some(envelope.correlation_id);
    }
    record.header_text(CORRELATION_ID).or_else(|| record.header_text(EVENT_ID)).map(str::to_owned)
}

/// A UUID that differs from the failed event's, so that no service drops the correction as a repeat.
/// It is the same only for the same value, so that a service drops a second copy of a correction,
/// but not another correction.
fn event_id(topic: TopicId, position: &str, value: &[u8]) -> String {
    let mut hash = Sha256::new();
    hash.update(format!("{topic} {position} "));
    hash.update(value);
    let hex = quipu_types::hex(&hash.finalize());
    format!("{}-{}-8{}-8{}-{}", &hex[..8], &hex[8..12], &hex[12..15], &hex[15..18], &hex[18..30])
}
