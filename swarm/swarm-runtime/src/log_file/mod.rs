//! A task's size-limited log file. Each line is framed, which preserves arbitrary bytes and the
//! stream that they came from.
//!
//! ```text
//!   0        8        9          13
//!   ┌────────┬────────┬──────────┬─────────┐
//!   │ ns, BE │ stream │ len, BE  │ bytes … │   one frame per line
//!   └────────┴────────┴──────────┴─────────┘
//! ```

mod reader;

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
};

use crate::logs::Stream;
pub(crate) use reader::{LogIndex, read};

/// Length of a frame without its line.
const HEADER_LEN: usize = 13;
/// Maximum length of a frame's line, as in Docker.
pub(crate) const MAX_LINE_LEN: usize = 16 * 1024;
/// The log is rotated at this size. One older file is kept.
const MAX_FILE_LEN: u64 = 8 * 1024 * 1024;

/// Appends frames and rotates the file.
#[derive(Debug)]
pub(crate) struct LogWriter {
    path: PathBuf,
    file: File,
    len: u64,
    /// The remainder of a frame that was cut short by a full disk. It must be written eventually,
    /// or the reader would lose track of the frame boundaries.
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
            // Complete an interrupted frame before rotating, so that no frame is split across two files.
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
        // The file is already gone if someone deleted it, or if the last attempt could not open its successor.
        match std::fs::rename(&self.path, older(&self.path)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        *self = Self::open(self.path.clone())?;
        Ok(())
    }

    /// Writes a frame or the remainder of one, saving whatever is left after a partial write.
    #[expect(
        clippy::indexing_slicing,
        reason = "a write returns at most the length of its buffer"
    )]
    fn write(&mut self, bytes: &[u8], is_rest: bool) -> io::Result<()> {
        let mut left = bytes;
        while !left.is_empty() {
            match self.file.write(left) {
                Ok(written) => left = &left[written..],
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

fn older(path: &Path) -> PathBuf {
    path.with_extension("1")
}
