//! Reads the beginning of a pipe into memory. If the pipe ends there, as that of `cat` or `gunzip` does, its
//! content can be checked like a file. A pipe that stays open is not held back for long.

use super::lines;
use std::io::{self, Cursor, ErrorKind, Read};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum size of one read.
const CHUNK_BYTES: usize = 64 << 10;

/// Input that can be read only once.
pub enum PipeInput {
    /// All of it.
    Whole(Vec<u8>),
    /// It continues.
    Open(Box<dyn Read>),
}

/// Reads until the input ends, `most` bytes are in memory, or `patience` has passed since the first ones.
pub fn read(mut input: impl Read + Send + 'static, most: usize, patience: Duration) -> io::Result<PipeInput> {
    let (sender, chunks) = sync_channel(1);
    // A read has no time-out, so another thread waits for it.
    lines::in_background(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let chunk = match input.read(&mut buffer) {
                Ok(0) => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                read => read.map(|count| buffer[..count].to_vec()),
            };
            let has_failed = chunk.is_err();
            if sender.send(chunk).is_err() || has_failed {
                return;
            }
        }
    });
    let mut head = chunks.recv().unwrap_or(Ok(Vec::new()))?;
    let deadline = Instant::now() + patience;
    while head.len() < most {
        match chunks.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(chunk) => head.extend(chunk?),
            Err(RecvTimeoutError::Disconnected) => return Ok(PipeInput::Whole(head)),
            Err(RecvTimeoutError::Timeout) => break,
        }
    }
    Ok(PipeInput::Open(Box::new(Chunks { current: Cursor::new(head), chunks })))
}

/// A reader of the chunks that the other thread sends.
struct Chunks {
    current: Cursor<Vec<u8>>,
    chunks: Receiver<io::Result<Vec<u8>>>,
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.position() == self.current.get_ref().len() as u64
            && let Ok(chunk) = self.chunks.recv()
        {
            self.current = Cursor::new(chunk?);
        }
        self.current.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    const LONG: Duration = Duration::from_secs(600);

    fn rest(piped: PipeInput) -> Vec<u8> {
        let PipeInput::Open(mut rest) = piped else { panic!("the input was read to its end") };
        let mut all = Vec::new();
        rest.read_to_end(&mut all).unwrap();
        all
    }

    #[test]
    fn input_is_whole_if_it_ends_in_time_and_fits_into_memory() {
        let bytes: Vec<u8> = (0..5 * CHUNK_BYTES).map(|at| (at % 251) as u8).collect();
        for bytes in [bytes.clone(), Vec::new()] {
            let piped = read(Cursor::new(bytes.clone()), usize::MAX, LONG).unwrap();
            assert!(matches!(piped, PipeInput::Whole(all) if all == bytes));
        }
        assert_eq!(rest(read(Cursor::new(bytes.clone()), 2 * CHUNK_BYTES, LONG).unwrap()), bytes);
    }

    #[test]
    fn a_pipe_that_stays_open_is_passed_on() {
        let (input, mut output) = io::pipe().unwrap();
        output.write_all(b"one\n").unwrap();
        let piped = read(input, usize::MAX, Duration::from_millis(10)).unwrap();
        output.write_all(b"two\n").unwrap();
        drop(output);
        assert_eq!(rest(piped), b"one\ntwo\n");
    }
}
