//! Sends signals and the verbs of operators. Each is a request in the stream of its instance.

use quipu_client::stream::{Appended, Expected};
use quipu_client::{Error, ErrorCode, NewRecord, Record, Result, Retry};
use quipu_events::handled;
use serde::Serialize;
use serde_json::Value;
use uuid::Uuid;

use crate::decide::Decision;
use crate::definition::invalid;
use crate::event::{FlowEvent, ID_HEADER, Stored, decode};
use crate::flow::Flow;
use crate::history::History;
use crate::role::Role;
use crate::{FlowState, Verb};

/// A start or a verb that is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Sent {
    /// The id of the instance, `NAME/KEY`.
    pub id: String,
    /// The state after it. `None` if the answer is left to a worker, which may reject the request.
    pub state: Option<FlowState>,
    /// Whether an earlier call had already stored it.
    pub is_duplicate: bool,
}

impl Flow {
    /// Stores a verb as a request to an instance. A login that may read the flow checks the request
    /// first, and one that may also publish answers it.
    ///
    /// A call that a login repeats with the same `request_id` has no second effect. In a handler or
    /// an action, the default id is the same in every attempt. Elsewhere it is random.
    ///
    /// # Errors
    /// `UNKNOWN_INSTANCE`; `WRONG_FLOW_STATE`; `INVALID_FLOW` for a signal that the instance's
    /// version does not have, or that exceeds a limit.
    pub async fn send(&self, id: &str, verb: Verb, request_id: Option<&str>) -> Result<Sent> {
        let sending = self.sending(self.key(id), &verb, request_id)?;
        sending.send().await
    }

    /// [`Self::send`] with [`Verb::Signal`].
    pub async fn signal(&self, id: &str, name: &str, data: impl Serialize) -> Result<Sent> {
        let verb = Verb::Signal { name: name.to_owned(), data: to_json(data)? };
        self.send(id, verb, None).await
    }

    /// [`Self::send`] with [`Verb::Cancel`].
    pub async fn cancel(&self, id: &str) -> Result<Sent> {
        self.send(id, Verb::Cancel { reason: None }, None).await
    }

    /// [`Self::send`] with [`Verb::Retry`].
    pub async fn retry(&self, id: &str) -> Result<Sent> {
        self.send(id, Verb::Retry, None).await
    }

    /// [`Self::send`] with [`Verb::Skip`].
    pub async fn skip(&self, id: &str) -> Result<Sent> {
        self.send(id, Verb::Skip { output: None }, None).await
    }

    /// [`Self::send`] with [`Verb::Undo`].
    pub async fn undo(&self, id: &str) -> Result<Sent> {
        self.send(id, Verb::Undo, None).await
    }

    /// [`Self::send`] with [`Verb::Terminate`].
    pub async fn terminate(&self, id: &str) -> Result<Sent> {
        self.send(id, Verb::Terminate { reason: None }, None).await
    }

    pub(crate) fn sending(&self, key: &str, verb: &Verb, id: Option<&str>) -> Result<Sending> {
        verb.check()
            .map_err(|why| invalid(format!("cannot {} {}: {why}", verb.name(), self.id(key))))?;
        let request_id = match id {
            Some(id) => id.to_owned(),
            None => handled::next_id(&format!("{}/{}/{key}", self.store(), verb.subject()))
                .unwrap_or_else(|| Uuid::now_v7().to_string()),
        };
        Ok(Sending {
            flow: self.clone(),
            key: key.to_owned(),
            verb: verb.clone(),
            request_id,
            is_id_given: id.is_some(),
            expected: Expected::Any,
        })
    }

    pub(crate) fn request_record(&self, id: &str, body: &Value) -> NewRecord {
        NewRecord::new(self.store(), body.to_string())
            .header(ID_HEADER, id)
            .header("ce_source", self.client().service())
    }
}

/// A verb for one instance.
pub(crate) struct Sending {
    flow: Flow,
    key: String,
    verb: Verb,
    request_id: String,
    /// Whether the caller chose the id. With a derived id, the data may differ between attempts.
    is_id_given: bool,
    pub(crate) expected: Expected,
}

impl Sending {
    pub(crate) async fn send(&self) -> Result<Sent> {
        self.flow.in_role(|role| self.send_as(role)).await
    }

    async fn send_as(&self, role: Role) -> Result<Sent> {
        let history = if role == Role::Sender { None } else { self.read().await? };
        if let Some(history) = &history {
            self.check(history)?;
        }

        let appended = self.store().await?;
        let revision = appended.first_revision;
        let is_duplicate = appended.receipt.is_duplicate;
        if let Some(history) = &history {
            self.check_repetition(history, revision)?;
        }

        let mut sent = Sent { id: self.flow.id(&self.key), state: None, is_duplicate };
        if role == Role::Writer {
            sent.state = Box::pin(self.answer(history, revision)).await?;
        }
        Ok(sent)
    }

    /// Returns `None` if the history is unreadable, and the verb does not need it.
    async fn read(&self) -> Result<Option<History>> {
        let is_termination = matches!(self.verb, Verb::Terminate { .. });
        match Box::pin(self.flow.load(&self.key)).await {
            Err(error) if is_termination && error.retry() == Retry::Never => Ok(None),
            result => result.map(Some),
        }
    }

    /// Fails if the request would be rejected, so that a mistake leaves nothing in the history.
    fn check(&self, history: &History) -> Result<()> {
        let subject = self.verb.subject();
        let may_be_repeated = |record: &Record| {
            record.request_subject() == Some(subject.as_str())
                && record.header_text(ID_HEADER) == Some(self.request_id.as_str())
        };
        if history.records.iter().any(may_be_repeated) {
            return Ok(());
        }

        let now = history.now();
        let is_overdue = history.progress.is_overdue(now);
        let verdict = if matches!(self.verb, Verb::Terminate { .. }) {
            // The store may refuse the next decision, so only what is stored counts.
            history.progress.check_verb(&self.verb, is_overdue)
        } else {
            let decision = Decision::new(&history.progress, now);
            if decision.is_partial {
                return Ok(());
            }
            decision.progress.check_verb(&self.verb, is_overdue)
        };
        verdict.map_err(|(cause, why)| Error::local(cause.code(), why))
    }

    async fn store(&self) -> Result<Appended> {
        let Self { flow, key, verb, .. } = self;
        let record = flow.request_record(&self.request_id, &verb.body());
        let subject = verb.subject();
        let streams = flow.client().streams();
        match flow.call(streams.request(flow.store(), key, &subject, self.expected, record)).await {
            Err(error) if error.actual_revision() == Some(0) => Err(flow.unknown_instance(key)),
            Err(error) if error.code() == Some(ErrorCode::StreamNotOpen) => {
                let text = format!("cannot {} {}: it is finished", verb.name(), flow.id(key));
                Err(Error::local(ErrorCode::WrongFlowState, text))
            }
            result => result,
        }
    }

    /// If `history` already had the request, fails unless it was equal and was not rejected.
    fn check_repetition(&self, history: &History, request: u64) -> Result<()> {
        let Some(earlier) = history.get(request) else { return Ok(()) };
        if self.is_id_given && decode::<Value>(earlier).ok() != Some(self.verb.body()) {
            let id = self.flow.id(&self.key);
            let text = format!("another request to {id} had the same id: use a new one");
            return Err(Error::local(ErrorCode::EventIdInUse, text));
        }
        check_answer(history.answer_to(request))
    }

    /// Answers the stored request. Returns `None` if that must be left to a worker.
    async fn answer(&self, history: Option<History>, request: u64) -> Result<Option<FlowState>> {
        let mut result = self.decide(history, request).await;
        if let Verb::Terminate { reason } = &self.verb
            && result.as_ref().is_err_and(|it| it.retry() == Retry::Never)
        {
            let ended = self.flow.terminate_at_head(&self.key, reason.as_deref(), request).await;
            result = ended.map(|state| (state, None));
        }

        match result {
            Ok((state, answer)) => check_answer(answer).map(|()| Some(state)),
            Err(error) => {
                if error.is_denied() {
                    *self.flow.0.role.lock() = None;
                }
                let instance = self.flow.id(&self.key);
                tracing::warn!(instance, %error, "the request is stored, and awaits a worker");
                Ok(None)
            }
        }
    }

    /// Answers all open requests, and returns the state and the answer to `request`.
    async fn decide(
        &self,
        history: Option<History>,
        request: u64,
    ) -> Result<(FlowState, Option<Stored>)> {
        let mut history = Box::pin(self.flow.load_after(&self.key, history)).await?;
        let deciding = self.flow.change(&mut history, |history, decision| {
            let answer = decision.events.iter().find(|it| it.request == Some(request)).cloned();
            (decision.progress.state, answer.or_else(|| history.answer_to(request)))
        });
        deciding.await
    }
}

fn check_answer(answer: Option<Stored>) -> Result<()> {
    if let Some(FlowEvent::RequestRejected { cause, error }) = answer.map(|it| it.event) {
        return Err(Error::local(cause.code(), error));
    }
    Ok(())
}

pub(crate) fn to_json(data: impl Serialize) -> Result<Value> {
    serde_json::to_value(data).map_err(|it| invalid(format!("the data is not JSON: {it}")))
}
