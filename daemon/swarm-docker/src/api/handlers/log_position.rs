//! Continues a task's log in a new request, without losing or repeating a line.
//!
//! A request can only begin at a time, and many lines can have the same one, because Podman gives whole seconds. So it
//! begins at the time of the last line, and the lines that come again are dropped.

/// How far a task's log has been sent to the client.
#[derive(Debug, Default)]
pub(super) struct LogPosition {
    at_ns: u64,
    /// The number of lines with that time, and the last of them.
    count: usize,
    last_line: Vec<u8>,
    /// While lines are coming again, how many have.
    repeated: Option<usize>,
}

impl LogPosition {
    pub(super) fn new(at_ns: u64) -> Self {
        Self {
            at_ns,
            ..Self::default()
        }
    }

    /// Prepares for a new request, and returns the time at which that has to begin.
    pub(super) fn rewind(&mut self) -> u64 {
        self.repeated = (self.count > 0).then_some(0);
        self.at_ns
    }

    /// Moves past a line, and returns whether it is new.
    pub(super) fn advance(&mut self, at_ns: u64, line: &[u8]) -> bool {
        // Not the maximum, or one line from a clock that was ahead would hide all later ones.
        if at_ns != self.at_ns {
            *self = Self::new(at_ns);
        }

        // Counting is not enough, because `--tail` may have left out the first lines with this time.
        if let Some(repeated) = self.repeated {
            let is_last = repeated + 1 >= self.count && line == self.last_line;
            self.repeated = (!is_last).then_some(repeated + 1);
            return false;
        }

        self.count += 1;
        line.clone_into(&mut self.last_line);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_after_those_that_were_sent_are_new() {
        // Each line is a digit for its time, and a letter.
        for (sent, again, expected) in [
            ("1a 2b", "2b 3c", "3c"),
            ("1a 1b 1a", "1a 1b 1a 1a 1b", "1a 1b"),
            ("1c", "1a 1b 1c 1d 2e", "1d 2e"),
            ("1a", "2b 2c", "2b 2c"),
        ] {
            let mut position = LogPosition::new(0);
            assert_eq!(new_lines(&mut position, sent), sent);
            position.rewind();
            assert_eq!(new_lines(&mut position, again), expected);
        }
    }

    fn new_lines(position: &mut LogPosition, lines: &str) -> String {
        let is_new = |line: &&str| position.advance(line[..1].parse().unwrap(), line.as_bytes());
        Vec::from_iter(lines.split(' ').filter(is_new)).join(" ")
    }
}
