//! Trace propagation through the log, using W3C Trace Context in record headers.
//!
//! Events often form a chain, in which the handler of one event publishes the next. The handler
//! passes on the trace and the correlation id, because it runs in the scope of its event (see
//! [`TraceContext::scope`]). The service and its exporter decide what the spans look like. The
//! consumer's span *links* to the producer's span instead of being its child, because an event may
//! be read by many consumers, and long after it was published.

use std::fmt;
use std::future::Future;
use std::str::FromStr;
use std::sync::Arc;

use quipu_types::record::RecordHeader;

use crate::record::{NewRecord, Record};

/// The W3C Trace Context header that identifies the trace and the parent span.
pub const TRACEPARENT: &str = "traceparent";
/// The W3C Trace Context header with vendor-specific data added by the systems along the trace.
pub const TRACESTATE: &str = "tracestate";
/// The header with the id shared by a chain of events: the `CloudEvents` correlation extension, in
/// the binary mode of its Kafka binding.
pub const CORRELATION_ID: &str = "ce_correlationid";
/// The header with the id of the event whose handler published this event. It belongs to the same
/// extension as [`CORRELATION_ID`].
pub const CAUSATION_ID: &str = "ce_causationid";
/// The `CloudEvents` header with the event's own id.
const EVENT_ID: &str = "ce_id";

/// Maximum length of a `tracestate` that is propagated, as specified by the standard.
const TRACESTATE_BYTES_MAX: usize = 512;
/// Maximum length of a correlation id that is propagated.
const CORRELATION_BYTES_MAX: usize = 256;
/// Maximum length of a causation id that is propagated. It is enough for `topic/partition@offset`.
const CAUSATION_BYTES_MAX: usize = 512;
/// Length of a version 00 `traceparent`.
const TRACEPARENT_BYTES: usize = 55;
/// The only flag that version 00 defines.
const FLAG_SAMPLED: u8 = 1;

/// The identifiers by which other services refer to a span.
///
/// ```
/// use quipu_client::SpanContext;
///
/// let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
/// let span: SpanContext = text.parse()?;
/// assert!(span.is_sampled());
/// assert_eq!(span.to_string(), text);
/// # Ok::<(), quipu_client::InvalidTraceParent>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SpanContext {
    trace_id: [u8; 16],
    span_id: [u8; 8],
    flags: u8,
}

/// The text is not a valid `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not a traceparent: expected 00-<32 hex digits>-<16 hex digits>-<2 hex digits> with non-zero \
     ids"
)]
pub struct InvalidTraceParent;

impl SpanContext {
    /// Creates a span context from its ids. Returns `None` if either id is all zeros, which the
    /// standard forbids.
    #[must_use]
    pub fn new(trace_id: [u8; 16], span_id: [u8; 8], is_sampled: bool) -> Option<Self> {
        let is_valid = trace_id != [0; 16] && span_id != [0; 8];
        is_valid.then_some(Self { trace_id, span_id, flags: u8::from(is_sampled) })
    }

    /// The trace id.
    #[must_use]
    pub const fn trace_id(&self) -> [u8; 16] {
        self.trace_id
    }

    /// The span id.
    #[must_use]
    pub const fn span_id(&self) -> [u8; 8] {
        self.span_id
    }

    /// Whether the service that started the span records it.
    #[must_use]
    pub const fn is_sampled(&self) -> bool {
        self.flags & FLAG_SAMPLED != 0
    }
}

impl fmt::Display for SpanContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("00-")?;
        self.trace_id.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        f.write_str("-")?;
        self.span_id.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        // Only the flags defined in version 00 are propagated.
        write!(f, "-{:02x}", self.flags & FLAG_SAMPLED)
    }
}

impl FromStr for SpanContext {
    type Err = InvalidTraceParent;

    /// Parses a `traceparent`. Later versions may have more data after the last field of
    /// version 00. Version ff is invalid.
    fn from_str(text: &str) -> Result<Self, InvalidTraceParent> {
        let bytes = text.as_bytes();
        let (fields, rest) = bytes.split_at_checked(TRACEPARENT_BYTES).ok_or(InvalidTraceParent)?;
        // The fields have 2, 32, 16 and 2 hexadecimal digits, with a dash between them.
        let [version] = parse_hex(&fields[..2])?;
        let dashes = [fields[2], fields[35], fields[52]];
        let is_end = rest.is_empty() || (version != 0 && rest[0] == b'-');
        if dashes != [b'-'; 3] || version == 0xff || !is_end {
            return Err(InvalidTraceParent);
        }

        let [flags] = parse_hex(&fields[53..])?;
        let trace_id = parse_hex(&fields[3..35])?;
        let span_id = parse_hex(&fields[36..52])?;
        Self::new(trace_id, span_id, flags & FLAG_SAMPLED != 0).ok_or(InvalidTraceParent)
    }
}

/// Parses lower-case hex digits. The standard forbids upper case.
fn parse_hex<const N: usize>(digits: &[u8]) -> Result<[u8; N], InvalidTraceParent> {
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Ok(byte - b'0'),
        b'a'..=b'f' => Ok(byte - b'a' + 10),
        _ => Err(InvalidTraceParent),
    };

    let mut bytes = [0; N];
    if digits.len() != 2 * N {
        return Err(InvalidTraceParent);
    }
    for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
        *byte = digit(pair[0])? << 4 | digit(pair[1])?;
    }
    Ok(bytes)
}

/// The trace information that an event carries.
///
/// ```
/// use quipu_client::{NewRecord, TraceContext};
///
/// let context = TraceContext::default().with_correlation_id("C-991");
/// let record = NewRecord::new("fees", "{}").trace_context(&context);
/// assert_eq!(record.headers[0].key(), "ce_correlationid");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceContext {
    span: Option<SpanContext>,
    state: Option<Arc<str>>,
    correlation_id: Option<Arc<str>>,
    causation_id: Option<Arc<str>>,
}

tokio::task_local! {
    static CURRENT: TraceContext;
}

impl TraceContext {
    /// Sets the span in which the event is, or was, published.
    #[must_use]
    pub fn with_span(self, span: SpanContext) -> Self {
        Self { span: Some(span), ..self }
    }

    /// Sets the `tracestate`. A value longer than 512 bytes is omitted.
    #[must_use]
    pub fn with_state(self, state: &str) -> Self {
        Self { state: bounded(state, TRACESTATE_BYTES_MAX), ..self }
    }

    /// Sets the id shared by the whole chain of events. An id longer than 256 bytes is omitted.
    #[must_use]
    pub fn with_correlation_id(self, id: &str) -> Self {
        Self { correlation_id: bounded(id, CORRELATION_BYTES_MAX), ..self }
    }

    /// Sets the id of the event being handled, which records published in this context name as
    /// their cause. An id longer than 512 bytes is omitted.
    #[must_use]
    pub fn with_causation_id(self, id: &str) -> Self {
        Self { causation_id: bounded(id, CAUSATION_BYTES_MAX), ..self }
    }

    /// The span.
    #[must_use]
    pub const fn span(&self) -> Option<SpanContext> {
        self.span
    }

    /// The `tracestate`. It is present only together with a span.
    #[must_use]
    pub fn state(&self) -> Option<&str> {
        if self.span.is_some() { self.state.as_deref() } else { None }
    }

    /// The id shared by the whole chain of events.
    #[must_use]
    pub fn correlation_id(&self) -> Option<&str> {
        self.correlation_id.as_deref()
    }

    /// The id of the event being handled.
    #[must_use]
    pub fn causation_id(&self) -> Option<&str> {
        self.causation_id.as_deref()
    }

    /// Whether the context has no span, no correlation id and no causation id.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.span.is_none() && self.correlation_id.is_none() && self.causation_id.is_none()
    }

    /// Runs `work` with this context. Records that `work` publishes carry this context, unless they
    /// have their own.
    ///
    /// Tasks that `work` spawns are not in the scope.
    pub async fn scope<F: Future>(self, work: F) -> F::Output {
        CURRENT.scope(self, work).await
    }

    /// The context of the enclosing scope, or an empty context outside any scope.
    #[must_use]
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Reads the context from headers. Malformed values are ignored, so the event is still
    /// processed, but without its trace.
    ///
    /// The result is the context for handling the event. Its causation id is therefore the event's
    /// own id (`ce_id`), not the event's `ce_causationid`.
    #[must_use]
    pub fn of_headers(headers: &[RecordHeader]) -> Self {
        let text = |key: &str| {
            let header = headers.iter().find(|header| header.key() == key)?;
            std::str::from_utf8(header.value()?).ok()
        };
        let span: Option<SpanContext> = text(TRACEPARENT).and_then(|text| text.parse().ok());
        let bounded_text = |key, bytes_max| text(key).and_then(|text| bounded(text, bytes_max));
        Self {
            span,
            state: if span.is_some() {
                bounded_text(TRACESTATE, TRACESTATE_BYTES_MAX)
            } else {
                None
            },
            correlation_id: bounded_text(CORRELATION_ID, CORRELATION_BYTES_MAX),
            causation_id: bounded_text(EVENT_ID, CAUSATION_BYTES_MAX),
        }
    }

    /// Adds the context's headers without changing existing ones.
    pub(crate) fn add_to(&self, headers: &mut Vec<RecordHeader>) {
        let has_header =
            |headers: &[RecordHeader], key| headers.iter().any(|header| header.key() == key);
        if let Some(span) = self.span
            && !has_header(headers, TRACEPARENT)
        {
            headers.push(RecordHeader::new(TRACEPARENT, Some(span.to_string().into())));
            if let Some(state) = self.state()
                && !has_header(headers, TRACESTATE)
            {
                headers.push(RecordHeader::new(TRACESTATE, Some(state.to_owned().into())));
            }
        }
        let ids = [(CORRELATION_ID, self.correlation_id()), (CAUSATION_ID, self.causation_id())];
        for (key, id) in ids {
            if let Some(id) = id
                && !has_header(headers, key)
            {
                headers.push(RecordHeader::new(key, Some(id.to_owned().into())));
            }
        }
    }
}

/// The span in the headers, if it is sampled.
pub(crate) fn sampled_span(headers: &[RecordHeader]) -> Option<SpanContext> {
    // Most events have no headers.
    let header = headers.iter().find(|header| header.key() == TRACEPARENT)?;
    let span: SpanContext = std::str::from_utf8(header.value()?).ok()?.parse().ok()?;
    span.is_sampled().then_some(span)
}

/// The text, unless it is empty or too long to propagate.
fn bounded(text: &str, bytes_max: usize) -> Option<Arc<str>> {
    if text.is_empty() || text.len() > bytes_max { None } else { Some(text.into()) }
}

impl NewRecord {
    /// Adds the headers of `context`. Existing headers are kept unchanged.
    #[must_use]
    pub fn trace_context(mut self, context: &TraceContext) -> Self {
        context.add_to(&mut self.headers);
        self
    }
}

impl Record {
    /// The trace context of this event. It is empty if the event has no valid trace headers.
    #[must_use]
    pub fn trace_context(&self) -> TraceContext {
        TraceContext::of_headers(&self.headers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn header(key: &str, value: &str) -> RecordHeader {
        RecordHeader::new(key, Some(value.to_owned().into()))
    }

    fn span() -> SpanContext {
        PARENT.parse().expect("the example from the standard is valid")
    }

    #[test]
    fn an_invalid_traceparent_is_rejected() {
        let zero_trace = "00-00000000000000000000000000000000-00f067aa0ba902b7-01";
        let zero_span = "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01";
        let wrong = [
            String::new(),
            zero_trace.to_owned(),
            zero_span.to_owned(),
            PARENT.to_uppercase(),
            PARENT.replacen("00", "ff", 1),
            PARENT.replace('-', "_"),
            PARENT.replacen("4bf9", "xyz9", 1),
            format!("{PARENT}-01"),
            format!("{PARENT}0"),
            PARENT[..54].to_owned(),
            "é".repeat(40),
            format!("00-4bf92f3577b34da6a3ce929d0e0e473{}", "é".repeat(20)),
        ];
        for text in wrong {
            assert_eq!(text.parse::<SpanContext>(), Err(InvalidTraceParent), "{text:?}");
        }
    }

    #[test]
    fn a_later_version_is_read_as_far_as_it_is_known() {
        let later = PARENT.replacen("00", "cc", 1);
        for text in [later.clone(), format!("{later}-what-comes")] {
            assert_eq!(text.parse(), Ok(span()), "{text}");
        }
        assert_eq!(format!("{later}what").parse::<SpanContext>(), Err(InvalidTraceParent));
        let flags = PARENT.replace("-01", "-ff");
        assert_eq!(flags.parse::<SpanContext>().map(|span| span.to_string()), Ok(PARENT.into()));
    }

    #[test]
    fn a_context_comes_back_from_the_headers_it_was_put_into() {
        let context = TraceContext::default()
            .with_span(span())
            .with_state("vendor=1")
            .with_correlation_id("C-991");
        let record = NewRecord::new("fees", "{}").header("a", "b").trace_context(&context);
        let keys: Vec<&str> = record.headers.iter().map(RecordHeader::key).collect();
        assert_eq!(keys, ["a", "traceparent", "tracestate", "ce_correlationid"]);
        assert_eq!(TraceContext::of_headers(&record.headers), context);
        let again = record.clone().trace_context(&TraceContext::default().with_correlation_id("x"));
        assert_eq!(again, record, "existing headers are not changed");
    }

    #[test]
    fn the_handled_event_is_the_cause_of_the_next() {
        let handled = [header(EVENT_ID, "E-2"), header(CAUSATION_ID, "E-1")];
        let next = NewRecord::new("fees", "{}").trace_context(&TraceContext::of_headers(&handled));
        assert_eq!(next.headers, [header(CAUSATION_ID, "E-2")]);
        let long = header(EVENT_ID, &"x".repeat(CAUSATION_BYTES_MAX + 1));
        assert!(TraceContext::of_headers(&[long]).is_empty());
    }

    #[test]
    fn malformed_trace_headers_are_ignored() {
        let long = "x".repeat(TRACESTATE_BYTES_MAX + 1);
        let headers = [
            header(TRACEPARENT, "00-nonsense"),
            header(TRACESTATE, "vendor=1"),
            header(CORRELATION_ID, &long),
        ];
        assert_eq!(TraceContext::of_headers(&headers), TraceContext::default());
        let bytes = RecordHeader::new(TRACEPARENT, Some(vec![0xff, 0xfe].into()));
        let null = RecordHeader::new(CORRELATION_ID, None);
        assert!(TraceContext::of_headers(&[bytes, null]).is_empty());
        let state = TraceContext::default().with_state(&long).with_span(span());
        assert_eq!(state.state(), None);
        assert_eq!(
            TraceContext::default().with_state("a=1").state(),
            None,
            "a tracestate without a span is omitted"
        );
    }

    #[tokio::test]
    async fn a_scope_ends_with_its_work() {
        assert!(TraceContext::current().is_empty());
        let context = TraceContext::default().with_correlation_id("C-991");
        let inside = context.clone().scope(async { TraceContext::current() }).await;
        assert_eq!(inside, context);
        assert!(TraceContext::current().is_empty());
    }
}
