//! The log file of a task. Frames preserve arbitrary bytes and the stream; the size is limited.
//!
//! ```text
//!   0        8        9          13
//!   ┌────────┬────────┬──────────┬─────────┐
//!   │ ns, BE │ stream │ len, BE  │ bytes … │   one frame per line
//!   └────────┴────────┴──────────┴─────────┘
//! ```

use std::{
    fs::File,
    io::{self, BufReader, Read, Write},
    iter,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::stream;
use tokio::time::sleep;

use crate::logs::{LogEntry, LogOptions, LogReader, Stream};

/// Length of a frame without its line.
const HEADER_LEN: usize = 13;
/// Maximum length of a frame's line, as in Docker.
pub(crate) const MAX_LINE_LEN: usize = 16 * 1024;
/// The log is rotated at this size. One older file is kept.
const MAX_FILE_LEN: u64 = 8 * 1024 * 1024;
/// Interval in which a reader that follows the log looks for new lines.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

/// Reads the lines of the log at `path` that `options` select.
pub(crate) fn read(path: &Path, options: LogOptions) -> io::Result<LogReader> {
    let mut frames = FrameReader::open(path)?;
    let earlier: Vec<LogEntry> = iter::from_fn(|| frames.next_entry().ok()?).collect();

    let later = stream::unfold(frames, |mut frames| async move {
        loop {
            // An error can be temporary: the file does not exist for a moment during a rotation.
            if let Ok(Some(entry)) = frames.next_entry() {
                return Some((entry, frames));
            }
            sleep(FOLLOW_INTERVAL).await;
        }
    });

    Ok(LogReader::select(options, earlier, later))
}

/// Appends frames and rotates the file.
#[derive(Debug)]
pub(crate) struct LogWriter {
    path: PathBuf,
    file: File,
    len: u64,
    /// The rest of a frame that was written in part when the disk was full. Without it, the reader
    /// could not find the next frame.
    rest: Vec<u8>,
}

impl LogWriter {
    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(&path)?;
        let len = file.metadata()?.len();
        Ok(Self {
            path,
            file,
            len,
            rest: Vec::new(),
        })
    }

    pub(crate) fn append(&mut self, at_ns: u64, stream: Stream, line: &[u8]) -> io::Result<()> {
        for piece in line.chunks(MAX_LINE_LEN) {
            self.finish_partial_frame()?;
            if self.len > MAX_FILE_LEN {
                self.rotate()?;
            }

            let len = u32::try_from(piece.len()).map_err(io::Error::other)?;
            let mut frame = Vec::with_capacity(HEADER_LEN + piece.len());
            frame.extend_from_slice(&at_ns.to_be_bytes());
            frame.push(stream.number());
            frame.extend_from_slice(&len.to_be_bytes());
            frame.extend_from_slice(piece);

            self.write(&frame, false)?;
            self.len += frame.len() as u64;
        }
        Ok(())
    }

    fn finish_partial_frame(&mut self) -> io::Result<()> {
        let rest = std::mem::take(&mut self.rest);
        self.write(&rest, true)
    }

    fn rotate(&mut self) -> io::Result<()> {
        std::fs::rename(&self.path, older(&self.path))?;
        *self = Self::open(self.path.clone())?;
        Ok(())
    }

    /// Writes a frame, or nothing of it; or the rest of an earlier frame.
    fn write(&mut self, bytes: &[u8], is_rest: bool) -> io::Result<()> {
        let mut left = bytes;
        while !left.is_empty() {
            match self.file.write(left) {
                Ok(written) => left = left.get(written..).unwrap_or_default(),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    // A frame of which nothing was written can be dropped. A partial one has to be
                    // completed later.
                    let is_partial = is_rest || left.len() < bytes.len();
                    if is_partial {
                        self.rest = left.to_vec();
                    }
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

/// Reads the frames in order. It can follow a log that is still written.
#[derive(Debug)]
struct FrameReader {
    path: PathBuf,
    /// The files that are not read to their end, the newest first.
    parts: Vec<BufReader<File>>,
    /// Bytes that were read but not parsed yet.
    pending: Vec<u8>,
}

impl FrameReader {
    fn open(path: &Path) -> io::Result<Self> {
        let mut parts = vec![BufReader::new(File::open(path)?)];
        if let Ok(old) = File::open(older(path)) {
            parts.push(BufReader::new(old));
        }

        Ok(Self {
            path: path.to_owned(),
            parts,
            pending: Vec::new(),
        })
    }

    /// The file that was started by a rotation; `None` if the present one is still the newest.
    fn next_file(&self) -> io::Result<Option<File>> {
        let Some(present) = self.parts.last() else {
            return Ok(None);
        };

        let newest = File::open(&self.path)?;
        let is_rotated = newest.metadata()?.ino() != present.get_ref().metadata()?.ino();
        Ok(is_rotated.then_some(newest))
    }

    /// The next line; `None` if there is none yet.
    fn next_entry(&mut self) -> io::Result<Option<LogEntry>> {
        loop {
            if let Some(entry) = self.parse()? {
                return Ok(Some(entry));
            }

            let Some(part) = self.parts.last_mut() else {
                return Ok(None);
            };
            let mut chunk = [0; 4096];
            let len = part.read(&mut chunk)?;

            if len > 0 {
                self.pending
                    .extend_from_slice(chunk.get(..len).unwrap_or_default());
            } else if self.parts.len() > 1 {
                self.parts.pop();
            } else if let Some(newest) = self.next_file()? {
                self.parts = vec![BufReader::new(newest)];
            } else {
                return Ok(None);
            }
        }
    }

    /// Takes the first frame out of `pending`; `None` if it is not complete.
    fn parse(&mut self) -> io::Result<Option<LogEntry>> {
        let Some((at, rest)) = self.pending.split_first_chunk::<8>() else {
            return Ok(None);
        };
        let Some((&stream, rest)) = rest.split_first() else {
            return Ok(None);
        };
        let Some((len, rest)) = rest.split_first_chunk::<4>() else {
            return Ok(None);
        };

        let len = u32::from_be_bytes(*len) as usize;
        if len > MAX_LINE_LEN {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("log line of {len} bytes, the maximum is {MAX_LINE_LEN}"),
            ));
        }

        let Some(line) = rest.get(..len) else {
            return Ok(None);
        };

        let stream = if stream == 2 {
            Stream::Stderr
        } else {
            Stream::Stdout
        };
        let entry = LogEntry {
            at_ns: u64::from_be_bytes(*at),
            stream,
            line: line.to_vec(),
        };
        self.pending.drain(..HEADER_LEN + len);
        Ok(Some(entry))
    }
}

fn older(path: &Path) -> PathBuf {
    path.with_extension("1")
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};

    use super::*;

    #[test]
    fn a_reader_can_follow_a_log() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut writer = LogWriter::open(path.clone()).unwrap();
        writer.append(7, Stream::Stdout, b"one\n").unwrap();
        let mut reader = FrameReader::open(&path).unwrap();
        assert_eq!(reader.next_entry().unwrap().unwrap().line, b"one\n");
        assert_eq!(reader.next_entry().unwrap(), None);
        writer
            .append(8, Stream::Stderr, &vec![b'x'; MAX_LINE_LEN + 1])
            .unwrap();
        let first = reader.next_entry().unwrap().unwrap();
        assert_eq!(
            (first.at_ns, first.stream, first.line.len()),
            (8, Stream::Stderr, MAX_LINE_LEN)
        );
        assert_eq!(reader.next_entry().unwrap().unwrap().line, b"x");
    }

    #[tokio::test]
    async fn tail_and_follow_apply_to_a_log_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut writer = LogWriter::open(path.clone()).unwrap();
        writer.append(1, Stream::Stdout, b"one\n").unwrap();
        writer.append(2, Stream::Stdout, b"two\n").unwrap();

        let options = LogOptions {
            follow: true,
            tail: Some(1),
            stdout: true,
            ..LogOptions::default()
        };
        let mut reader = read(&path, options).unwrap();
        assert_eq!(reader.next().await.unwrap().unwrap().at_ns, 2);
        assert!(reader.next().now_or_never().is_none());

        writer.append(3, Stream::Stdout, b"three\n").unwrap();
        assert_eq!(reader.next().await.unwrap().unwrap().at_ns, 3);
    }

    #[test]
    fn a_long_log_is_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut writer = LogWriter::open(path.clone()).unwrap();
        for _ in 0..2000 {
            writer
                .append(1, Stream::Stdout, &[0; MAX_LINE_LEN])
                .unwrap();
        }

        let mut reader = FrameReader::open(&path).unwrap();
        while reader.next_entry().unwrap().is_some() {}
        for _ in 0..600 {
            writer
                .append(2, Stream::Stdout, &[1; MAX_LINE_LEN])
                .unwrap();
        }
        assert_eq!(
            reader.next_entry().unwrap().unwrap().at_ns,
            2,
            "the reader continues with the new file"
        );

        let sizes = [path.clone(), older(&path)].map(|p| std::fs::metadata(p).unwrap().len());
        assert!(
            sizes
                .iter()
                .all(|&size| size < MAX_FILE_LEN + 2 * MAX_LINE_LEN as u64),
            "{sizes:?}"
        );
    }
}
