//! Request spans, which extend a client's distributed trace into the cluster.
//!
//! A span is created after the response is ready, from data that is already available at that
//! point, so tracing adds no cost while no collector is configured. Names follow OpenTelemetry's
//! messaging conventions. Those still have "Development" status, so all such names are kept in this
//! file.

use std::time::Duration;

use quipu_broker::Broker;
use quipu_types::{ErrorCode, TopicId};

/// The destination of spans. The default value discards them. Without the `otel` feature, spans are
/// always discarded.
#[derive(Clone, Debug, Default)]
pub struct Spans {
    #[cfg(feature = "otel")]
    tracer: Option<collected::Tracer>,
}

/// A completed request.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(
    not(feature = "otel"),
    expect(dead_code, reason = "some fields are only read to build spans")
)]
pub(crate) struct CompletedRequest<'a> {
    /// The name of the API that was called.
    pub(crate) api: &'static str,
    /// The error code, if the request failed.
    pub(crate) code: Option<ErrorCode>,
    /// Time from the request to its response.
    pub(crate) duration: Duration,
    /// The parent span as reported by the client, or empty. Not validated.
    pub(crate) traceparent: &'a str,
    /// Number of records in the request.
    pub(crate) records: Option<u32>,
}

impl CompletedRequest<'static> {
    /// A request that has neither a parent span nor a count of records.
    pub(crate) const fn untraced(
        api: &'static str,
        code: Option<ErrorCode>,
        duration: Duration,
    ) -> Self {
        Self { api, code, duration, traceparent: "", records: None }
    }
}

/// Returns what the partitions have in common: the topic if they all belong to one topic, and the
/// partition index if they are all the same partition.
#[cfg_attr(not(feature = "otel"), expect(dead_code, reason = "only used to build spans"))]
fn in_common(
    mut partitions: impl Iterator<Item = (TopicId, u32)>,
) -> (Option<TopicId>, Option<u32>) {
    let Some((first_topic, first_index)) = partitions.next() else { return (None, None) };
    let mut common_index = Some(first_index);
    for (topic, index) in partitions {
        if topic != first_topic {
            return (None, None);
        }
        if index != first_index {
            common_index = None;
        }
    }
    (Some(first_topic), common_index)
}

impl Spans {
    /// Records the span of a request for `partitions` that has just completed.
    pub(crate) fn add(
        &self,
        broker: &Broker,
        request: CompletedRequest<'_>,
        partitions: impl Iterator<Item = (TopicId, u32)>,
    ) {
        #[cfg(feature = "otel")]
        if let Some(tracer) = &self.tracer {
            let (topic_id, partition) = in_common(partitions);
            let topic = topic_id.and_then(|id| broker.topic_name(&id)).map(|name| name.to_string());
            let now_ms = u64::try_from(broker.clock().wall_ms()).unwrap_or_default();
            let now = std::time::UNIX_EPOCH + Duration::from_millis(now_ms);
            tracer.add(request, topic, partition, now);
        }
        #[cfg(not(feature = "otel"))]
        let _ = (broker, request, partitions);
    }
}

#[cfg(feature = "otel")]
mod collected {
    use std::collections::HashMap;
    use std::sync::Arc;
    use std::time::SystemTime;

    use opentelemetry::global::BoxedTracer;
    use opentelemetry::propagation::TextMapPropagator;
    use opentelemetry::trace::{Span, SpanKind, Status, Tracer as _};
    use opentelemetry::{Context, KeyValue};
    use quipu_types::ErrorCode;

    use super::{CompletedRequest, Spans};

    /// Creates spans and extracts the trace context that clients send.
    #[derive(Clone, Debug)]
    pub(super) struct Tracer {
        tracer: Arc<BoxedTracer>,
        propagator: Arc<dyn TextMapPropagator + Send + Sync>,
    }

    impl Spans {
        /// Records spans with `tracer`. `propagator` extracts the trace context from requests.
        #[must_use]
        pub fn collected_by(
            tracer: BoxedTracer,
            propagator: Arc<dyn TextMapPropagator + Send + Sync>,
        ) -> Self {
            Self { tracer: Some(Tracer { tracer: Arc::new(tracer), propagator }) }
        }
    }

    impl Tracer {
        pub(super) fn add(
            &self,
            request: CompletedRequest<'_>,
            topic: Option<String>,
            partition: Option<u32>,
            end: SystemTime,
        ) {
            let parent = match request.traceparent {
                "" => Context::new(),
                text => {
                    let carrier = HashMap::from([("traceparent".to_owned(), text.to_owned())]);
                    self.propagator.extract_with_context(&Context::new(), &carrier)
                }
            };
            let operation = Operation::of(request.api);
            let name = match &topic {
                Some(topic) => format!("{} {topic}", operation.name),
                None => operation.name.to_owned(),
            };

            let mut attributes = vec![
                KeyValue::new("messaging.system", "quipu"),
                KeyValue::new("messaging.operation.name", operation.name),
            ];
            if let Some(kind) = operation.kind {
                attributes.push(KeyValue::new("messaging.operation.type", kind));
            }
            if let Some(topic) = topic {
                attributes.push(KeyValue::new("messaging.destination.name", topic));
            }
            if let Some(partition) = partition {
                attributes.push(KeyValue::new(
                    "messaging.destination.partition.id",
                    partition.to_string(),
                ));
            }
            if let Some(records) = request.records {
                attributes.push(KeyValue::new("messaging.batch.message_count", i64::from(records)));
            }
            let error = request.code.map(ErrorCode::name);
            if let Some(error) = error {
                attributes.push(KeyValue::new("error.type", error));
            }

            let mut span = self
                .tracer
                .span_builder(name)
                .with_kind(SpanKind::Server)
                .with_start_time(end.checked_sub(request.duration).unwrap_or(end))
                .with_attributes(attributes)
                .start_with_context(&*self.tracer, &parent);
            if let Some(error) = error {
                span.set_status(Status::error(error));
            }
            span.end_with_timestamp(end);
        }
    }

    /// The name of a request in OpenTelemetry's messaging conventions.
    struct Operation {
        name: &'static str,
        /// `messaging.operation.type`; `None` for admin requests.
        kind: Option<&'static str>,
    }

    impl Operation {
        const fn of(api: &'static str) -> Self {
            match api.as_bytes() {
                b"produce" => Self { name: "send", kind: Some("send") },
                b"fetch" => Self { name: "poll", kind: Some("receive") },
                b"commit_offsets" => Self { name: "commit", kind: Some("settle") },
                _ => Self { name: api, kind: None },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_names_what_the_parts_of_a_request_have_in_common() {
        let one = TopicId::from_bytes([1; 16]);
        let other = TopicId::from_bytes([2; 16]);
        let common = |partitions: &[(TopicId, u32)]| in_common(partitions.iter().copied());
        assert_eq!(common(&[]), (None, None));
        assert_eq!(common(&[(one, 3)]), (Some(one), Some(3)));
        assert_eq!(common(&[(one, 3), (one, 3)]), (Some(one), Some(3)));
        assert_eq!(common(&[(one, 3), (one, 4)]), (Some(one), None));
        assert_eq!(common(&[(one, 3), (other, 3)]), (None, None));
    }
}
