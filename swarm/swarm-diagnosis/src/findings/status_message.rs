//! The findings of a node as its status message, which `docker node inspect` shows.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::{Cause, Finding};
use crate::untrusted_text::printable;

/// Longer messages are truncated.
pub const MAX_MESSAGE_LEN: usize = 2000;
/// Every message is written to the Raft log, so one that differs only in its figures is rate-limited.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// The message last sent to the leader. Each session starts with an empty one.
#[derive(Debug, Default)]
pub struct StatusMessage {
    text: String,
    keys: BTreeSet<(Cause, String)>,
    sent: Option<Instant>,
}

impl StatusMessage {
    /// Returns the text to send, if the leader needs a new one.
    pub fn update(&mut self, now: Instant, findings: &[Finding]) -> Option<String> {
        let keys: BTreeSet<_> = findings.iter().map(Finding::key).collect();
        let is_recent = self.sent.is_some_and(|sent| now < sent + REFRESH_INTERVAL);
        if keys == self.keys && is_recent {
            return None;
        }
        self.keys = keys;

        let texts: Vec<String> = findings.iter().map(ToString::to_string).collect();
        let text = printable(&texts.join(" | "), MAX_MESSAGE_LEN);
        if text == self.text {
            return None;
        }

        self.sent = Some(now);
        self.text.clone_from(&text);
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[test]
    fn another_object_is_sent_at_once_and_another_figure_later() {
        let now = clock::instant();
        let mut message = StatusMessage::default();

        assert_eq!(message.update(now, &[]), None);
        assert_eq!(
            message.update(now, &slow("a", 1)).unwrap(),
            "a took 1 s. Wait"
        );
        assert_eq!(message.update(now, &slow("a", 2)), None);
        assert!(message.update(now, &slow("b", 2)).is_some());

        let later = now + REFRESH_INTERVAL;
        assert!(message.update(later, &slow("b", 3)).is_some());
        assert_eq!(message.update(later, &[]).unwrap(), "");
    }

    #[test]
    fn a_long_message_is_truncated() {
        let findings = slow(&"a".repeat(100_000), 1);
        let text = StatusMessage::default().update(clock::instant(), &findings);
        assert_eq!(text.unwrap().len(), MAX_MESSAGE_LEN);
    }

    fn slow(object: &str, seconds: u8) -> [Finding; 1] {
        let problem = format!("{object} took {seconds} s");
        [Finding::new(Cause::SlowDisk, problem, "Wait").about(object)]
    }
}
