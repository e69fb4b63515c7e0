//! Tests of the log on disk.

use super::*;
use crate::{Entry, MemoryLog, Payload, PersistId};

#[test]
fn an_error_has_that_of_the_operating_system_and_names_it_once() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let failure = RedbLog::open(file.path()).unwrap_err();
    let StoreError::Open { error, .. } = &failure else {
        panic!("{failure}");
    };

    assert!(error.raw_os_error().is_some());
    assert!(failure.to_string().ends_with(&error.to_string()));
    assert!(std::error::Error::source(&failure).is_none());
}

#[test]
fn the_error_for_an_unknown_format_contains_file_and_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let database = Database::create(dir.path().join("raft.redb")).unwrap();
    let write = database.begin_write().unwrap();
    write
        .open_table(META)
        .unwrap()
        .insert(FORMAT_KEY, &[99][..])
        .unwrap();
    write.commit().unwrap();
    drop(database);

    let error = RedbLog::open(dir.path()).unwrap_err();
    assert!(
        matches!(
            &error,
            StoreError::Format {
                found: 99,
                expected: FORMAT,
                ..
            }
        ),
        "{error}"
    );
    let text = error.to_string();
    assert!(
        text.contains("raft.redb") && text.contains("add it again"),
        "{text}"
    );
}

#[test(slow)]
fn a_damaged_log_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("raft.redb");
    let mut log = RedbLog::open(dir.path()).unwrap();
    let mut random = 1_u32; // compression would change repeated bytes
    let command: Vec<u8> = std::iter::repeat_with(|| {
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        random.to_be_bytes()[0]
    })
    .take(3000)
    .collect();

    for index in 2..40 {
        let entry = Entry {
            index,
            term: 7,
            payload: Payload::Command(command.clone().into()),
        };
        let hard_state = HardState {
            member: MemberId::new(2).unwrap(),
            term: 7,
            vote: None,
            commit: index,
        };
        let id = PersistId(index);
        log.save(&[Persist {
            id,
            hard_state,
            snapshot: None,
            first_index: 0,
            entries: vec![entry],
        }])
        .unwrap();
    }
    drop(log);

    let intact = std::fs::read(&path).unwrap();
    let load = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        RedbLog::open(dir.path()).and_then(|mut log| log.load())
    };
    assert_eq!(load(&intact).unwrap().unwrap().entries.len(), 38);
    assert_eq!(load(&[]).unwrap(), None);

    for position in (0..intact.len()).step_by(8192 - 512) {
        let mut changed = intact.clone();
        for byte in changed.iter_mut().skip(position).take(100) {
            *byte ^= 0xff;
        }
        match load(&changed) {
            Ok(state) => assert_eq!(
                state.unwrap().entries.len(),
                38,
                "an unused part of the file"
            ),
            Err(error) => assert!(error.is_damaged(), "{error}"),
        }
        if position > 0 {
            assert!(load(&intact[..position]).unwrap_err().is_damaged());
        }
    }

    let entry = intact
        .windows(command.len())
        .rposition(|window| window == command);
    let mut changed = intact.clone();
    changed[entry.unwrap()] = 0;
    assert!(load(&changed).unwrap_err().is_damaged());
}

#[test]
fn a_log_can_be_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let hard_state = HardState {
        member: MemberId::new(2).unwrap(),
        term: 7,
        vote: MemberId::from_engine(3),
        commit: 0,
    };
    assert_eq!(RedbLog::open(dir.path()).unwrap().load().unwrap(), None);
    let persist = Persist {
        id: PersistId(1),
        hard_state,
        snapshot: None,
        first_index: 0,
        entries: Vec::new(),
    };
    RedbLog::open(dir.path()).unwrap().save(&[persist]).unwrap();
    let state = RedbLog::open(dir.path()).unwrap().load().unwrap().unwrap();
    assert_eq!(
        state,
        PersistentState {
            hard_state,
            ..PersistentState::empty(hard_state.member)
        }
    );
}

#[test]
fn small_saves_leave_the_database_alone() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = RedbLog::open(dir.path()).unwrap();
    log.save(&[persist(1, 1..2)]).unwrap();

    let before = std::fs::read(&log.path).unwrap();
    for index in 2..60 {
        log.save(&[persist(1, index..index + 1)]).unwrap();
    }
    assert!(std::fs::read(&log.path).unwrap() == before);

    drop(log);
    std::fs::remove_file(dir.path().join("raft.journal")).unwrap();
    assert_eq!(entries_in(dir.path()).unwrap(), 59);
}

#[test]
fn every_save_survives_a_crash() {
    let mut dir = tempfile::tempdir().unwrap();
    let mut log = RedbLog::open(dir.path()).unwrap();
    let mut model = MemoryLog::default();

    let mut next = 1;
    for term in 1..110 {
        let indices = match term {
            80 => next..next + 200, // longer than a page
            _ if term % 9 == 0 => next - 4..next - 3,
            _ => next..next + term % 3,
        };
        next = indices.end;
        let mut batch = [persist(term, indices), persist(term + 1, 0..0)];
        if term == 95 {
            batch[1].first_index = 50;
        }
        log.save(&batch).unwrap();
        model.save(&batch).unwrap();

        if term % 12 == 0 {
            dir = crashed(dir.path());
            log = RedbLog::open(dir.path()).unwrap();
        }
        assert_eq!(log.load().unwrap(), model.load().unwrap(), "term {term}");
    }
}

#[test]
fn only_the_last_page_of_the_journal_may_be_torn() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = RedbLog::open(dir.path()).unwrap();
    for index in 1..5 {
        log.save(&[persist(1, index..index + 1)]).unwrap();
    }
    let intact = std::fs::read(dir.path().join("raft.journal")).unwrap();

    for page in 0..4 {
        let copy = crashed(dir.path());
        let mut changed = intact.clone();
        changed[page * 4096 + 15] ^= 1;
        std::fs::write(copy.path().join("raft.journal"), changed).unwrap();

        let loaded = entries_in(copy.path()).map_err(|error| error.is_damaged());
        assert_eq!(loaded, if page == 3 { Ok(3) } else { Err(true) });
    }

    let copy = crashed(dir.path());
    std::fs::write(copy.path().join("raft.journal"), &intact[..8192]).unwrap();
    assert!(entries_in(copy.path()).unwrap_err().is_damaged());
    std::fs::remove_file(copy.path().join("raft.journal")).unwrap();
    assert!(entries_in(copy.path()).unwrap_err().is_damaged());
}

#[test]
fn damage_to_the_last_transaction_never_shortens_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = RedbLog::open(dir.path()).unwrap();
    log.save(&[persist(1, 1..2)]).unwrap();
    let before = std::fs::read(&log.path).unwrap();
    log.save(&[persist(1, 2..300)]).unwrap(); // longer than a page
    let intact = std::fs::read(&log.path).unwrap();

    let page = |position| position..position + 4096;
    let written = (4096..intact.len())
        .step_by(4096)
        .filter(|start| intact[*start] != 0)
        .filter(|start| before.get(page(*start)) != intact.get(page(*start)));
    for start in written {
        let copy = crashed(dir.path());
        let mut changed = intact.clone();
        changed[start + 40] ^= 1;
        std::fs::write(copy.path().join("raft.redb"), changed).unwrap();

        let loaded = entries_in(copy.path()).map_err(|error| error.is_damaged());
        assert!(matches!(loaded, Ok(299) | Err(true)), "{start}: {loaded:?}");
    }
}

#[test]
fn a_database_that_is_older_than_its_journal_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = RedbLog::open(dir.path()).unwrap();
    log.save(&[persist(1, 1..2)]).unwrap();
    let older = std::fs::read(&log.path).unwrap();
    log.save(&[persist(1, 2..300)]).unwrap();
    log.save(&[persist(1, 300..301)]).unwrap();

    // This bit of redb's header selects one of the last two transactions, and has no checksum.
    let mut flipped = std::fs::read(&log.path).unwrap();
    flipped[9] ^= 1;

    for database in [older, flipped] {
        let copy = crashed(dir.path());
        std::fs::write(copy.path().join("raft.redb"), database).unwrap();
        let loaded = entries_in(copy.path()).map_err(|error| error.is_damaged());
        assert!(matches!(loaded, Ok(300) | Err(true)), "{loaded:?}");
    }
}

#[test]
fn opening_writes_the_page_again_whose_fsync_may_have_failed() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = RedbLog::open(dir.path()).unwrap();
    for index in 1..4 {
        let copy = crashed(dir.path());
        let path = copy.path().join("raft.journal");
        let content = std::fs::read(&path).unwrap();
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();

        let _reopened = RedbLog::open(copy.path()).unwrap();
        assert!(file.metadata().unwrap().modified().unwrap() > std::time::UNIX_EPOCH);
        assert!(std::fs::read(&path).unwrap() == content);

        log.save(&[persist(1, index..index + 1)]).unwrap();
    }
}

fn persist(term: u64, indices: std::ops::Range<u64>) -> Persist {
    let entries = indices.map(|index| Entry {
        index,
        term,
        payload: Payload::Empty,
    });
    Persist {
        id: PersistId(term),
        hard_state: HardState {
            member: MemberId::new(2).unwrap(),
            term,
            vote: None,
            commit: 0,
        },
        snapshot: None,
        first_index: 0,
        entries: entries.collect(),
    }
}

/// Copies the files of a log that is open.
fn crashed(dir: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    for name in ["raft.redb", "raft.journal"] {
        std::fs::copy(dir.join(name), copy.path().join(name)).unwrap();
    }
    copy
}

fn entries_in(dir: &Path) -> Result<usize, StoreError> {
    Ok(RedbLog::open(dir)?.load()?.unwrap().entries.len())
}
