//! Decides which failed tests are repeated, and lists them in the file that `TEST_SECOND_TRIES` names.

use std::env;
use std::fs::File;
use std::io::{self, Read, Write};

use crate::failure::{Failure, list_entry};
use crate::registry::Test;

/// Returns whether the test may run again, and if so adds it to the list.
///
/// Only a scenario may, because everything else has to give the same result each time. The list is shared by all
/// binaries of a run, and its limit also keeps a change that breaks every scenario from repeating them all.
pub(crate) fn claim(test: &Test, failure: &Failure) -> io::Result<bool> {
    let Some(path) = env::var_os(VARIABLE) else {
        return Ok(false);
    };
    if !failure.is_scenario {
        return Ok(false);
    }

    let mut file = File::options()
        .create(true)
        .read(true)
        .append(true)
        .open(path)?;
    file.lock()?;

    let mut list = String::new();
    file.read_to_string(&mut list)?;
    if list.lines().filter(|line| line.starts_with(LABEL)).count() >= MAX_SECOND_TRIES {
        return Ok(false);
    }

    file.write_all(list_entry(LABEL, test, &failure.reason).as_bytes())?;
    Ok(true)
}

pub(crate) const VARIABLE: &str = "TEST_SECOND_TRIES";
const LABEL: &str = "repeated";
const MAX_SECOND_TRIES: usize = 3;
