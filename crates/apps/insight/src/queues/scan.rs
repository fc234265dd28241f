//! Finds the unsettled records of a queue by position, key and state.

use std::collections::VecDeque;

use quipu_client::Result;
use quipu_client::queue::{Filter, Queue, Queues, Span, UnsettledRecord};

/// Reads the selected records page by page, in the order of partitions and offsets.
pub struct Scan<'a> {
    queues: Queues,
    queue: &'a Queue,
    spans: VecDeque<Span>,
    filter: Filter,
}

impl<'a> Scan<'a> {
    /// Fails if a position is not the text of a [`Span`].
    pub fn new(
        queues: Queues,
        queue: &'a Queue,
        positions: &[String],
        filter: Filter,
    ) -> Result<Self> {
        Ok(Self { queues, queue, spans: spans(queue, positions)?.into(), filter })
    }

    /// The next records with their partition, or `None` at the end. A page may be empty.
    pub async fn next_page(&mut self) -> Result<Option<(u32, Vec<UnsettledRecord>)>> {
        let Some(span) = self.spans.front_mut() else { return Ok(None) };
        let records = Box::pin(self.queues.unsettled(self.queue, span, &self.filter)).await?;
        let partition = span.partition;
        if span.offsets.is_empty() {
            self.spans.pop_front();
        }
        Ok(Some((partition, records)))
    }

    /// Where the scan continues, such as `0@42`.
    pub fn next_position(&self) -> Option<String> {
        self.spans.front().map(|span| format!("{}@{}", span.partition, span.offsets.start))
    }

    /// Omits the records before a position.
    pub fn skip_to(&mut self, partition: u32, offset: u64) {
        self.spans.retain(|span| (span.partition, span.offsets.end) > (partition, offset));
        if let Some(span) = self.spans.front_mut().filter(|span| span.partition == partition) {
            span.offsets.start = span.offsets.start.max(offset);
        }
    }
}

/// Parses positions into sorted spans that do not overlap. No position selects everything.
fn spans(queue: &Queue, positions: &[String]) -> Result<Vec<Span>> {
    if positions.is_empty() {
        return Ok((0..queue.partitions).map(Span::whole).collect());
    }

    // Other commands print a position with its topic.
    let prefix = format!("{}/", queue.topic);
    let mut spans = Vec::new();
    for text in positions {
        let span = text.strip_prefix(&prefix).unwrap_or(text).parse::<Span>();
        spans.push(span?);
    }

    spans.sort_by_key(|span| (span.partition, span.offsets.start));
    spans.dedup_by(|next, kept| {
        let is_joined = next.partition == kept.partition && next.offsets.start <= kept.offsets.end;
        if is_joined {
            kept.offsets.end = kept.offsets.end.max(next.offsets.end);
        }
        is_joined
    });
    Ok(spans)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_positions_select_each_record_once() {
        let queue = Queue { topic: "mail".to_owned(), ..Queue::default() };
        let positions = ["1@3", "0@5..9", "mail/0@2..6", "0@7"].map(str::to_owned);
        let expected = [Span { partition: 0, offsets: 2..9 }, Span { partition: 1, offsets: 3..4 }];
        assert_eq!(spans(&queue, &positions).unwrap(), expected);
    }
}
