//! Reads a log in small blocks, as fast as its consumer takes the lines.
//!
//! Frames can only be parsed forwards. To serve `tail` and `since` without reading everything each
//! time, a [`LogIndex`] remembers where the blocks begin, and a request only indexes what has been
//! appended since the previous one.

use std::{
    collections::VecDeque,
    fs::File,
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::{TryStreamExt, stream};
use swarm_io::blocking;
use tokio::time::sleep;

use super::{HEADER_LEN, MAX_LINE_LEN, older};
use crate::logs::{LogEntry, LogOptions, LogReader, Stream};

/// The blocks of the current and the rotated file of one log, about 4 KiB for a full log.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogIndex(Vec<FileIndex>);

#[derive(Clone, Debug)]
struct FileIndex {
    /// The inode and the first header. An inode alone is not unique, because the file system reuses
    /// the one that a rotation has freed.
    identity: (u64, [u8; HEADER_LEN]),
    blocks: Vec<Block>,
}

/// A range of complete frames.
#[derive(Clone, Copy, Debug)]
struct Block {
    start: u64,
    end: u64,
    newest_ns: u64,
}

/// The position of one request.
struct Cursor {
    path: PathBuf,
    options: LogOptions,
    /// The files still to be read, oldest first.
    parts: VecDeque<Part>,
    /// How many matching lines to skip in the first block to reach the start of the tail.
    skip: usize,
}

struct Part {
    file: File,
    offset: u64,
    /// Where the file ended at the time of the request, unless the request follows the log.
    end: Option<u64>,
}

/// Opens the log at `path`. Returns the lines that `options` select, and the updated index.
pub(crate) async fn read(
    path: PathBuf,
    mut index: LogIndex,
    options: LogOptions,
) -> io::Result<(LogReader, LogIndex)> {
    let (cursor, index) = blocking(move || {
        let cursor = Cursor::open(path, &mut index, options);
        cursor.map(|cursor| (cursor, index))
    })
    .await?;

    let batches = stream::try_unfold(cursor, move |mut cursor| async move {
        loop {
            let batch;
            (batch, cursor) = blocking(move || (cursor.next_batch(), cursor)).await;
            match batch {
                Ok(Some(lines)) => {
                    return Ok(Some((stream::iter(lines.into_iter().map(Ok)), cursor)));
                }
                // An error can be temporary: the file does not exist for a moment during a rotation.
                Ok(None) | Err(_) if options.follow => sleep(FOLLOW_INTERVAL).await,
                Ok(None) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    });
    Ok((LogReader::new(batches.try_flatten()), index))
}

impl LogIndex {
    /// Makes the index describe exactly these files, in their order.
    fn update(&mut self, files: &[File]) -> io::Result<()> {
        let mut known = std::mem::take(&mut self.0);
        for file in files {
            let mut header = [0; HEADER_LEN];
            file.read_at(&mut header, 0)?;
            let identity = (file.metadata()?.ino(), header);

            let same = known.iter_mut().find(|file| file.identity == identity);
            let mut blocks = same
                .map(|file| std::mem::take(&mut file.blocks))
                .unwrap_or_default();

            // Rescan the last block, so that many small appends do not produce many small blocks.
            let mut start = blocks.pop().map_or(0, |block| block.start);
            loop {
                let (lines, end) = read_block(file, start, None)?;
                let Some(newest_ns) = lines.iter().map(|line| line.at_ns).max() else {
                    break;
                };
                blocks.push(Block {
                    start,
                    end,
                    newest_ns,
                });
                start = end;
            }
            self.0.push(FileIndex { identity, blocks });
        }
        Ok(())
    }
}

impl Cursor {
    fn open(path: PathBuf, index: &mut LogIndex, options: LogOptions) -> io::Result<Self> {
        let files = open_files(&path)?;
        index.update(&files)?;

        // Walk backwards until there are enough lines for `tail`. Without a tail, this just finds
        // the first block that `since` does not exclude, without reading anything.
        let mut parts = VecDeque::new();
        let mut selected = 0;
        for (file, indexed) in files.into_iter().zip(&index.0).rev() {
            let end = indexed.blocks.last().map_or(0, |block| block.end);
            let mut offset = end;
            for block in indexed.blocks.iter().rev() {
                if options.tail.is_some_and(|tail| selected >= tail) {
                    break;
                }
                if block.newest_ns < options.since_ns {
                    continue;
                }

                offset = block.start;
                if options.tail.is_some() {
                    let (lines, _) = read_block(&file, block.start, Some(block.end))?;
                    selected += lines
                        .iter()
                        .filter(|line| line.is_selected_by(options))
                        .count();
                }
            }

            let end = (!options.follow).then_some(end);
            parts.push_front(Part { file, offset, end });
        }

        // Whole blocks were counted, so the oldest one may begin before the tail.
        let skip = options.tail.map_or(0, |tail| selected.saturating_sub(tail));
        Ok(Self {
            path,
            options,
            parts,
            skip,
        })
    }

    /// The selected lines of the next block, which may be none; `None` at the end of the log.
    fn next_batch(&mut self) -> io::Result<Option<Vec<LogEntry>>> {
        loop {
            let is_last = self.parts.len() == 1;
            let Some(part) = self.parts.front_mut() else {
                return Ok(None);
            };

            let (mut lines, end) = read_block(&part.file, part.offset, part.end)?;
            part.offset = end;
            if !lines.is_empty() {
                lines.retain(|line| line.is_selected_by(self.options));
                let skipped = lines.drain(..self.skip.min(lines.len())).count();
                self.skip -= skipped;
                return Ok(Some(lines));
            }

            if !is_last || !self.options.follow {
                self.parts.pop_front();
                continue;
            }

            // We are following and have reached the end, so check whether the log was rotated. The
            // current file stays at the front of `parts`, because it may have grown just before
            // that.
            let newer = newer_files(&self.path, &part.file)?;
            if newer.is_empty() {
                return Ok(None);
            }
            let newer = newer.into_iter().map(|file| Part {
                file,
                offset: 0,
                end: None,
            });
            self.parts.extend(newer);
        }
    }
}

/// The files of a log, the oldest first.
fn open_files(path: &Path) -> io::Result<Vec<File>> {
    let current = File::open(path)?;
    let old = match File::open(older(path)) {
        Ok(old) => old,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(vec![current]),
        Err(error) => return Err(error),
    };

    // They are the same file if the log was rotated between the two calls.
    if old.metadata()?.ino() == current.metadata()?.ino() {
        return Ok(vec![current]);
    }
    Ok(vec![old, current])
}

/// The files created by rotations since `present` was current.
fn newer_files(path: &Path, present: &File) -> io::Result<Vec<File>> {
    let inode = present.metadata()?.ino();
    let mut newer = Vec::new();
    for file in open_files(path)? {
        if file.metadata()?.ino() == inode {
            newer.clear();
        } else {
            newer.push(file);
        }
    }
    Ok(newer)
}

/// Reads the complete frames of one block, and returns them with the offset that follows them.
fn read_block(file: &File, start: u64, end: Option<u64>) -> io::Result<(Vec<LogEntry>, u64)> {
    let available = end.unwrap_or(file.metadata()?.len()).saturating_sub(start);
    let mut bytes = vec![0; usize::try_from(available).map_or(BLOCK_LEN, |len| len.min(BLOCK_LEN))];
    file.read_exact_at(&mut bytes, start)?;

    let mut lines = Vec::new();
    let mut rest = bytes.as_slice();
    while let Some((line, after)) = parse_frame(rest) {
        lines.push(line);
        rest = after;
    }
    Ok((lines, start + (bytes.len() - rest.len()) as u64))
}

/// Returns `None` if the frame is incomplete or corrupt. There is no way to resynchronize after that.
fn parse_frame(bytes: &[u8]) -> Option<(LogEntry, &[u8])> {
    let (at_ns, rest) = bytes.split_first_chunk()?;
    let (&stream, rest) = rest.split_first()?;
    let (len, rest) = rest.split_first_chunk()?;

    let len = u32::from_be_bytes(*len) as usize;
    if len > MAX_LINE_LEN {
        return None;
    }
    let (line, rest) = rest.split_at_checked(len)?;

    let entry = LogEntry {
        at_ns: u64::from_be_bytes(*at_ns),
        stream: if stream == 2 {
            Stream::Stderr
        } else {
            Stream::Stdout
        },
        line: line.to_vec(),
    };
    Some((entry, rest))
}

/// The most that is read at once. It must exceed the longest frame.
const BLOCK_LEN: usize = 64 * 1024;
/// How often to poll for new lines when following a log.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::{
        super::{LogWriter, MAX_FILE_LEN},
        *,
    };

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn every_selection_equals_that_of_the_complete_log() {
        let (_dir, path, mut writer) = new_log();
        let mut index = LogIndex::default();
        let mut written = Vec::new();

        // The second round rotates the file, and the clock keeps jumping backwards.
        for _ in 0..2 {
            for number in 0..500 {
                let entry = LogEntry {
                    at_ns: written.len() as u64 + number % 7 * 10,
                    stream: if number % 50 == 0 {
                        Stream::Stderr
                    } else {
                        Stream::Stdout
                    },
                    line: vec![b'x'; 10_000],
                };
                writer
                    .append(entry.at_ns, entry.stream, &entry.line)
                    .unwrap();
                written.push(entry);
            }

            for tail in [None, Some(0), Some(1), Some(13), Some(400), Some(5000)] {
                for (since_ns, stdout) in [(0, true), (0, false), (480, true), (9000, true)] {
                    let mut options = LogOptions::ALL;
                    options.tail = tail;
                    options.since_ns = since_ns;
                    options.stdout = stdout;
                    let reader;
                    (reader, index) = read(path.clone(), index, options).await.unwrap();

                    let expected = LogReader::select(options, written.clone(), stream::empty());
                    assert_eq!(times(reader).await, times(expected).await, "{options:?}");
                }
            }
        }
        assert!(older(&path).exists());
    }

    #[test]
    fn a_second_request_for_the_tail_reads_only_the_end() {
        let (_dir, path, mut writer) = new_log();
        append_full_lines(&mut writer, 0..900);
        let mut options = LogOptions::ALL;
        options.tail = Some(1);
        let mut index = LogIndex::default();
        Cursor::open(path.clone(), &mut index, options).unwrap();

        append_full_lines(&mut writer, 900..901);
        let before = bytes_read_by_this_thread();
        let mut cursor = Cursor::open(path, &mut index, options).unwrap();
        assert_eq!(cursor.next_batch().unwrap().unwrap()[0].at_ns, 900);

        let read = bytes_read_by_this_thread() - before;
        assert!(read < 8 * BLOCK_LEN, "{read} bytes");
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_follower_gets_the_tail_and_then_new_lines_in_pieces() {
        let (_dir, path, mut writer) = new_log();
        append_full_lines(&mut writer, 1..3);
        let mut options = LogOptions::ALL;
        options.follow = true;
        options.tail = Some(1);
        let (reader, _) = read(path, LogIndex::default(), options).await.unwrap();

        writer
            .append(3, Stream::Stderr, &[b'x'; MAX_LINE_LEN + 1])
            .unwrap();
        let lines = reader
            .take(3)
            .map_ok(|entry| (entry.at_ns, entry.stream, entry.line.len()));
        assert_eq!(
            lines.try_collect::<Vec<_>>().await.unwrap(),
            [
                (2, Stream::Stdout, MAX_LINE_LEN),
                (3, Stream::Stderr, MAX_LINE_LEN),
                (3, Stream::Stderr, 1)
            ]
        );
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_slow_follower_loses_nothing_in_two_rotations() {
        let (_dir, path, mut writer) = new_log();
        let mut options = LogOptions::ALL;
        options.follow = true;
        let (reader, _) = read(path.clone(), LogIndex::default(), options)
            .await
            .unwrap();

        append_full_lines(&mut writer, 0..1200);
        assert_eq!(times(reader.take(1200)).await, Vec::from_iter(0..1200));

        for file in [older(&path), path] {
            assert!(file.metadata().unwrap().len() < MAX_FILE_LEN + 2 * MAX_LINE_LEN as u64);
        }
    }

    #[test]
    fn logging_resumes_after_the_file_has_been_deleted() {
        let (_dir, path, mut writer) = new_log();
        std::fs::remove_file(&path).unwrap();

        append_full_lines(&mut writer, 0..600);
        assert!(path.metadata().unwrap().len() > 0);
    }

    fn new_log() -> (tempfile::TempDir, PathBuf, LogWriter) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let writer = LogWriter::open(path.clone()).unwrap();
        (dir, path, writer)
    }

    fn append_full_lines(writer: &mut LogWriter, times: std::ops::Range<u64>) {
        for at_ns in times {
            writer
                .append(at_ns, Stream::Stdout, &[0; MAX_LINE_LEN])
                .unwrap();
        }
    }

    async fn times(lines: impl stream::Stream<Item = io::Result<LogEntry>>) -> Vec<u64> {
        lines.map_ok(|line| line.at_ns).try_collect().await.unwrap()
    }

    fn bytes_read_by_this_thread() -> usize {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.split_whitespace().nth(1).unwrap().parse().unwrap()
    }
}
