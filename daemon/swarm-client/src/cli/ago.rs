//! Formats ages the way the Docker CLI does.

use swarm_state::Timestamp;

/// Formats a time as, for example, `4 minutes ago`.
pub(super) fn ago(time: Timestamp, now: u64) -> String {
    let seconds = now.saturating_sub(time.as_millis() / 1000);
    let minutes = seconds / 60;
    let hours = (seconds + 1800) / 3600; // rounded, as Docker does
    match seconds {
        0 => "less than a second ago".to_owned(),
        1 => "1 second ago".to_owned(),
        2..60 => format!("{seconds} seconds ago"),
        60..120 => "about a minute ago".to_owned(),
        120..3600 => format!("{minutes} minutes ago"),
        3600..5400 => "about an hour ago".to_owned(),
        5400..172_800 => format!("{hours} hours ago"),
        _ => format!("{} days ago", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_as_ages() {
        let time = "2026-11-22T03:02:15.56Z".parse().unwrap();
        for (seconds, text) in [
            (16, "16 seconds ago"),
            (61, "about a minute ago"),
            (300, "5 minutes ago"),
            (7200, "2 hours ago"),
            (3 * 86_400, "3 days ago"),
        ] {
            assert_eq!(ago(time, 1_795_316_535 + seconds), text);
        }
    }
}
