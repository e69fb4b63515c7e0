//! Formats ages the way the Docker CLI does.

use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Formats an RFC 3339 time as, for example, `4 minutes ago`. Returns an empty string if `time` is invalid.
pub(super) fn ago(time: &str, now: u64) -> String {
    let Some(then) = parse_unix_seconds(time) else {
        return String::new();
    };

    let seconds = now.saturating_sub(then);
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

/// Parses `2026-11-22T03:02:15.56Z` into seconds since 1970.
fn parse_unix_seconds(time: &str) -> Option<u64> {
    OffsetDateTime::parse(time, &Rfc3339)
        .ok()?
        .unix_timestamp()
        .try_into()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed_and_shown_as_ages() {
        assert_eq!(parse_unix_seconds("1970-01-01T00:00:00Z"), Some(0));
        assert_eq!(
            parse_unix_seconds("2026-11-22T03:02:15.562321551Z"),
            Some(1_795_316_535)
        );
        assert_eq!(
            parse_unix_seconds("2024-02-29T23:59:59Z"),
            Some(1_709_251_199)
        );
        assert_eq!(parse_unix_seconds("0001-01-01T00:00:00Z"), None);
        assert_eq!(parse_unix_seconds("soon"), None);
        for (seconds, text) in [
            (16, "16 seconds ago"),
            (61, "about a minute ago"),
            (300, "5 minutes ago"),
            (7200, "2 hours ago"),
            (3 * 86_400, "3 days ago"),
        ] {
            assert_eq!(ago("2026-11-22T03:02:15Z", 1_795_316_535 + seconds), text);
        }
    }
}
