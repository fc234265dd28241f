//! Reads the lines of a file or pipe on a dedicated thread. A pipe may be idle for a long time, and
//! that must not delay the events that were already published.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use anyhow::{Context, bail};
use quipu_types::limits::BATCH_BYTES_MAX;
use tokio::sync::mpsc;

/// Lines are passed on in chunks. A chunk is passed on as soon as it reaches this size.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of queued chunks.
const CHUNKS_MAX: usize = 4;

/// Consecutive lines of the input.
pub(super) struct Chunk {
    /// The lines without their line endings.
    pub(super) lines: Vec<Vec<u8>>,
    /// The number of bytes that were read for them.
    pub(super) input_bytes: u64,
}

/// The source of the events.
pub(super) struct Lines {
    receiver: mpsc::Receiver<anyhow::Result<Chunk>>,
    /// The size of the input, if it is a regular file.
    pub(super) bytes: Option<u64>,
}

impl Lines {
    /// Opens a file, or standard input if the path is absent or `-`.
    pub(super) fn open(path: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = path.filter(|path| *path != Path::new("-")) else {
            return Self::spawn_reader(std::io::stdin(), None);
        };
        let file = std::fs::File::open(path).with_context(|| format!("open {}", path.display()))?;
        let metadata = file.metadata()?;
        let bytes = if metadata.is_file() { Some(metadata.len()) } else { None };
        Self::spawn_reader(file, bytes)
    }

    fn spawn_reader(input: impl Read + Send + 'static, bytes: Option<u64>) -> anyhow::Result<Self> {
        let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
        let read = move || {
            let mut input = BufReader::with_capacity(1 << 20, input);
            while let Some(chunk) = read_chunk(&mut input).transpose() {
                let is_last = chunk.is_err();
                let is_closed = sender.blocking_send(chunk).is_err();
                if is_closed || is_last {
                    return;
                }
            }
        };

        // The thread is never joined, because it may be blocked in a read that never returns.
        std::thread::Builder::new().name("lines".to_owned()).spawn(read)?;
        Ok(Self { receiver, bytes })
    }

    /// Returns the next lines, or `None` at the end. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<anyhow::Result<Chunk>> {
        self.receiver.recv().await
    }
}

/// Reads the lines that are available without blocking, but at least one. An error is returned on
/// its own, after the lines that precede it.
fn read_chunk<R: Read>(input: &mut BufReader<R>) -> anyhow::Result<Option<Chunk>> {
    let mut lines = Vec::new();
    let mut input_bytes = 0;
    loop {
        let mut line = Vec::new();
        // Stop reading a line that is larger than any valid event, because it may never end.
        let bytes_max = u64::try_from(BATCH_BYTES_MAX + "\r\n".len())?;
        let line_bytes = input.take(bytes_max).read_until(b'\n', &mut line)?;
        if line_bytes == 0 {
            return Ok(if lines.is_empty() { None } else { Some(Chunk { lines, input_bytes }) });
        }

        input_bytes += u64::try_from(line.len())?;
        if line.ends_with(b"\n") {
            line.pop();
            line.pop_if(|byte| *byte == b'\r');
        }
        if line.len() > BATCH_BYTES_MAX {
            bail!(
                "more than {BATCH_BYTES_MAX} bytes without a line break: no topic accepts an \
                 event that large"
            );
        }

        lines.push(line);
        let is_large = input_bytes >= u64::try_from(CHUNK_BYTES)?;
        if is_large || !input.buffer().contains(&b'\n') {
            return Ok(Some(Chunk { lines, input_bytes }));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    fn all(text: impl Into<Vec<u8>>) -> (Vec<Vec<u8>>, Option<String>) {
        let mut input = BufReader::with_capacity(1 << 20, Cursor::new(text.into()));
        let mut lines = Vec::new();
        loop {
            match read_chunk(&mut input) {
                Ok(Some(chunk)) => lines.extend(chunk.lines),
                Ok(None) => return (lines, None),
                Err(error) => return (lines, Some(error.to_string())),
            }
        }
    }

    #[test]
    fn lines_lose_their_ends_and_nothing_else() {
        let (lines, error) = all("a\r\n\n b \nlast");
        assert_eq!(
            (lines, error),
            (vec![b"a".into(), vec![], b" b ".into(), b"last".into()], None)
        );
        assert_eq!(all("a\r\r\nb\r").0, [b"a\r", b"b\r"]);
        assert_eq!(all("").0.len(), 0);
        assert_eq!(all("x\n".repeat(100_000)).0.len(), 100_000);
    }

    #[test]
    fn a_line_without_end_is_refused_after_those_before_it() {
        let mut text = b"a\nb\n".to_vec();
        text.resize(3 * BATCH_BYTES_MAX, b'x');
        let (lines, error) = all(text);
        assert_eq!(lines.len(), 2);
        assert!(error.expect("the line is too long").starts_with("more than 8388608 bytes"));
    }
}
