//! Takes the small writes of a [`RedbLog`](crate::RedbLog), each of which would cost about nine pages in the database.
//!
//! The file has a fixed length. Its first page identifies it, and each further page holds one batch:
//!
//! ```text
//!   CRC-32 of the rest (4)   round (8)   writes (u32 count)   zeros
//! ```
//!
//! Because batches do not share pages, a power cut cannot tear one that was acknowledged. Each transaction of the
//! database takes over all batches and stores the number of the next *round*, which makes the old pages void.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::Path;

use bytes::{BufMut, Bytes};

use crate::DecodeError;
use crate::codec::{Decode, put_bytes, put_len};

/// A [`Persist`](crate::Persist) whose records are encoded and encrypted.
pub(crate) struct StoredWrite {
    pub(crate) hard_state: Bytes,
    pub(crate) snapshot: Option<Bytes>,
    pub(crate) first_index: u64,
    pub(crate) entries: Vec<(u64, Bytes)>,
}

pub(crate) struct Journal {
    file: File,
    /// `None` unless the database is known to refer to this round.
    round: Option<u64>,
    used_pages: usize,
}

impl Journal {
    /// Opens a journal whose content does not matter, creating it if necessary.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        if let Ok(mut journal) = Self::open(path) {
            journal.rewrite_last_page()?;
            return Ok(journal);
        }

        // With all blocks allocated now, a later fsync has no metadata to write.
        let mut file = File::create(path)?;
        for _ in 0..PAGES {
            file.write_all(&[0; PAGE_LEN])?;
        }
        file.rewind()?;
        file.write_all(MAGIC)?;
        file.sync_all()?;
        Self::open(path)
    }

    /// Continues a round after a crash, and returns its writes.
    pub(crate) fn recover(path: &Path, round: u64) -> io::Result<(Self, Vec<StoredWrite>)> {
        let mut journal = Self::open(path)?;
        journal.start_round(Some(round));

        let mut writes = Vec::new();
        for position in 1..PAGES {
            let mut page = [0; PAGE_LEN];
            journal.file.read_exact(&mut page)?;
            let Ok((page_round, batch)) = parse(&page) else {
                continue;
            };
            match page_round.wrapping_sub(round) {
                0 => {}
                1..MAX_LOST_ROUNDS => {
                    return Err(damaged("the database is older than the journal"));
                }
                _ => continue,
            }

            // A crash can only tear the last batch.
            if position != journal.used_pages {
                return Err(damaged("a page of the journal is corrupt"));
            }
            writes.extend(batch);
            journal.used_pages += 1;
        }

        journal.rewrite_last_page()?;
        Ok((journal, writes))
    }

    pub(crate) fn round(&self) -> Option<u64> {
        self.round
    }

    pub(crate) fn start_round(&mut self, round: Option<u64>) {
        self.round = round;
        self.used_pages = 1;
    }

    /// Makes a batch durable, or returns `false` if it has to go to the database.
    pub(crate) fn append(&mut self, batch: &[StoredWrite]) -> io::Result<bool> {
        let round = self.round.filter(|_| self.used_pages < PAGES);
        let Some(page) = round.and_then(|round| emit(batch, round)) else {
            return Ok(false);
        };

        self.write_page(self.used_pages, &page)?;
        self.used_pages += 1;
        Ok(true)
    }

    /// Makes a page durable that its writer may have left only in the page cache. An fsync alone
    /// would not do, because Linux marks a page as clean even if writing it has failed.
    fn rewrite_last_page(&mut self) -> io::Result<()> {
        let position = self.used_pages - 1;
        let mut page = [0; PAGE_LEN];
        self.file.seek(start_of(position))?;
        self.file.read_exact(&mut page)?;
        self.write_page(position, &page)
    }

    fn write_page(&mut self, position: usize, page: &[u8]) -> io::Result<()> {
        self.file.seek(start_of(position))?;
        self.file.write_all(page)?;
        self.file.sync_data()
    }

    fn open(path: &Path) -> io::Result<Self> {
        if !path.try_exists()? {
            return Err(damaged("the journal is missing"));
        }

        let mut file = File::options().read(true).write(true).open(path)?;
        let mut first = [0; PAGE_LEN];
        file.read_exact(&mut first)?;
        if !first.starts_with(MAGIC) || file.metadata()?.len() != (PAGES * PAGE_LEN) as u64 {
            return Err(damaged("the journal was overwritten or truncated"));
        }

        Ok(Self {
            file,
            round: None,
            used_pages: 1,
        })
    }
}

fn start_of(position: usize) -> SeekFrom {
    SeekFrom::Start((position * PAGE_LEN) as u64)
}

/// Returns `None` if the batch is too long for a page, or compacts the log.
fn emit(batch: &[StoredWrite], round: u64) -> Option<Vec<u8>> {
    let mut body = round.to_be_bytes().to_vec();
    put_len(&mut body, batch.len());
    for write in batch {
        put_bytes(&mut body, &write.hard_state);
        put_len(&mut body, write.entries.len());
        for (index, record) in &write.entries {
            body.put_u64(*index);
            put_bytes(&mut body, record);
        }

        if body.len() > BODY_LEN || write.snapshot.is_some() || write.first_index > 0 {
            return None;
        }
    }

    body.resize(BODY_LEN, 0);
    Some([&crc32fast::hash(&body).to_be_bytes(), body.as_slice()].concat())
}

/// Returns the page's round and its batch.
fn parse(page: &[u8; PAGE_LEN]) -> Result<(u64, Vec<StoredWrite>), DecodeError> {
    let [a, b, c, d, body @ ..] = page;
    let mut body = Bytes::copy_from_slice(body);
    if crc32fast::hash(&body).to_be_bytes() != [*a, *b, *c, *d] {
        return Err(DecodeError::Invalid { field: "page" });
    }

    let round = body.take_u64()?;
    let mut batch = Vec::new();
    for _ in 0..body.take_u32()? {
        let hard_state = body.take_bytes(BODY_LEN)?;
        let mut entries = Vec::new();
        for _ in 0..body.take_u32()? {
            entries.push((body.take_index()?, body.take_bytes(BODY_LEN)?));
        }
        batch.push(StoredWrite {
            hard_state,
            snapshot: None,
            first_index: 0,
            entries,
        });
    }
    Ok((round, batch))
}

fn damaged(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}

const MAGIC: &[u8] = b"overlay-raft journal\n";
/// Rounds count up from a random number. One that is further ahead than this belongs to an earlier count.
const MAX_LOST_ROUNDS: u64 = 1 << 24;
const PAGES: usize = 64;
const PAGE_LEN: usize = 4096;
const BODY_LEN: usize = PAGE_LEN - size_of::<u32>();
