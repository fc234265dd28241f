//! Fetches the next piece of a moving partition while the target shard imports the previous one.
//!
//! The offset at which a piece starts is known only from the previous piece, so fetches cannot
//! overlap each other. Pieces grow instead, like a congestion window. A piece is imported only after
//! the previous one is applied, so a change of leader cannot leave a gap.

use futures::future::join;
use quipu_runtime::Clock;
use quipu_types::Offset;

use super::copy::MoveError;
use super::piece::Piece;
use super::piece_size::PieceSize;

/// Copies pieces until one of them reaches the end of the source, and returns that offset.
pub(super) async fn copy<F, I>(
    clock: &Clock,
    mut from: Offset,
    size: &mut PieceSize,
    fetch: impl Fn(Offset, usize) -> F,
    import: impl Fn(Piece) -> I,
) -> Result<Offset, MoveError>
where
    F: Future<Output = Result<Piece, MoveError>>,
    I: Future<Output = Result<(), MoveError>>,
{
    let mut piece = fetch(from, size.fetch_bytes()).await?;
    loop {
        let end = end_of(&piece, from);
        let source_end = piece.progress.high_watermark();
        if end >= source_end {
            import(piece).await?;
            return Ok(end);
        }
        if end <= from {
            return Err(MoveError::Incomplete { copied: from, end: source_end });
        }

        let started_at = clock.monotonic();
        let (imported, fetched) = join(import(piece), fetch(end, size.fetch_bytes())).await;
        imported?;
        piece = fetched?;

        from = end;
        size.record_step(clock.monotonic().saturating_sub(started_at));
    }
}

/// The offset after a piece that was requested at `from`. Records that the source has already
/// deleted or archived are skipped.
fn end_of(piece: &Piece, from: Offset) -> Offset {
    let start = piece.skipped.as_ref().map_or(from, |archive| archive.end());
    let end = piece.batches.last().map_or(start, |batch| batch.header().end_offset());
    end.max(piece.progress.log_start())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use bytes::BytesMut;
    use quipu_types::record::{BatchBuilder, Record, ValidatedBatch};
    use quipu_types::{Progress, TimestampMs};
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::arrivals::piece::{PIECE_BYTES_MAX, PIECE_BYTES_MIN};

    /// Each batch has one record and stands for `PIECE_BYTES_MIN`, so this is 32 MiB.
    const END: Offset = Offset::new(128);
    const ROUND_TRIP: Duration = Duration::from_millis(80);

    fn batch(offset: u64) -> ValidatedBatch {
        let timestamp = TimestampMs::new(1);
        let mut builder = BatchBuilder::new(timestamp);
        builder.push(&Record { timestamp, ..Record::default() }).unwrap();

        let mut bytes = BytesMut::from(&builder.finish_plain().bytes()[..]);
        bytes[..8].copy_from_slice(&offset.to_be_bytes());
        ValidatedBatch::parse(bytes.freeze()).unwrap()
    }

    /// A source shard and a target shard.
    #[derive(Default)]
    struct Shards {
        /// How many batches a producer appends to the source during each fetch.
        appends_per_fetch: u64,
        appended: Cell<u64>,
        /// The offset of a batch that the target shard rejects.
        rejected: Option<Offset>,
        imported_until: Cell<u64>,
        bytes_in_flight_max: Cell<usize>,
    }

    impl Shards {
        async fn fetch(&self, from: Offset, bytes_max: usize) -> Result<Piece, MoveError> {
            let importing = usize::try_from(from.get() - self.imported_until.get()).unwrap();
            let in_flight = importing * PIECE_BYTES_MIN + bytes_max;
            self.bytes_in_flight_max.set(self.bytes_in_flight_max.get().max(in_flight));

            sleep(ROUND_TRIP).await;
            self.appended.set(self.appended.get() + self.appends_per_fetch);

            let end = Offset::new(END.get() + self.appended.get());
            let offsets = (from.get()..end.get()).take(bytes_max / PIECE_BYTES_MIN);
            let batches = offsets.map(batch).collect();
            Ok(Piece { progress: Progress::new(Offset::ZERO, end), skipped: None, batches })
        }

        async fn import(&self, piece: Piece) -> Result<(), MoveError> {
            sleep(ROUND_TRIP).await;

            for batch in piece.batches {
                let base = batch.header().base_offset;
                assert_eq!(base.get(), self.imported_until.get(), "a gap or a duplicate");
                if self.rejected == Some(base) {
                    return Err(MoveError::Over);
                }
                self.imported_until.set(base.get() + 1);
            }
            Ok(())
        }

        async fn copy_all(&self, clock: &Clock) -> Result<Offset, MoveError> {
            let fetch = |from, bytes_max| self.fetch(from, bytes_max);
            let mut size = PieceSize::INITIAL;
            copy(clock, Offset::ZERO, &mut size, fetch, |piece| self.import(piece)).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_distant_partition_is_copied_in_few_round_trips_with_bounded_memory() {
        let clock = Clock::fixed(0);
        let shards = Shards::default();
        assert_eq!(shards.copy_all(&clock).await.unwrap(), END);
        assert_eq!(shards.imported_until.get(), END.get());

        // Four growing pieces, eight at the highest limit, and the last import.
        assert!(clock.monotonic() < ROUND_TRIP * 14, "{:?}", clock.monotonic());
        assert_eq!(shards.bytes_in_flight_max.get(), 2 * PIECE_BYTES_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_catches_up_with_a_producer_that_outruns_the_smallest_pieces() {
        let clock = Clock::fixed(0);
        let shards = Shards { appends_per_fetch: 8, ..Shards::default() };
        let end = timeout(ROUND_TRIP * 40, shards.copy_all(&clock)).await.unwrap().unwrap();
        assert_eq!(end.get(), END.get() + shards.appended.get());
        assert_eq!(shards.imported_until.get(), end.get());
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_imported_after_a_failed_import() {
        for rejected in [0, 20, END.get() - 1] {
            let shards = Shards { rejected: Some(Offset::new(rejected)), ..Shards::default() };
            let result = shards.copy_all(&Clock::fixed(0)).await;
            assert!(matches!(result, Err(MoveError::Over)), "{result:?}");
            assert_eq!(shards.imported_until.get(), rejected);
        }
    }
}
