//! The wall clock, and parsing and formatting of timestamps.

use std::time::{SystemTime, UNIX_EPOCH};

use swarm_state::Timestamp;
use swarm_state::spec::parse_duration;

/// The current time.
#[expect(clippy::disallowed_methods, reason = "a driver: it reads the clock")]
pub(crate) fn now() -> Timestamp {
    let since_1970 = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp::from_nanos(i64::try_from(since_1970.as_nanos()).unwrap_or(i64::MAX))
}

/// Nanoseconds since 1970.
pub(crate) fn now_ns() -> u64 {
    u64::try_from(now().as_nanos()).unwrap_or(0)
}

/// Parses a time in a request: seconds since 1970 with up to nine decimal places, or RFC 3339.
pub(crate) fn parse_time(text: &str) -> Option<Timestamp> {
    if let Ok(timestamp) = text.parse() {
        return Some(timestamp);
    }

    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = seconds.parse().ok()?;
    if fraction.len() > 9 || !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }

    // Padded on the right: ".5" is 500,000,000 ns.
    let nanos: i64 = format!("{fraction:0<9}").parse().ok()?;
    let since_1970 = seconds.checked_mul(NANOS_PER_SECOND)?.checked_add(nanos)?;
    Some(Timestamp::from_nanos(since_1970))
}

/// Parses a time, or a duration before now such as `24h` or `1h30m`.
pub(crate) fn parse_time_or_age(text: &str) -> Option<Timestamp> {
    if let Some(time) = parse_time(text) {
        return Some(time);
    }

    let age = i64::try_from(parse_duration(text).ok()?.as_nanos()).ok()?;
    Some(Timestamp::from_nanos(now().as_nanos().saturating_sub(age)))
}

/// Formats a time as RFC 3339 with exactly nine decimal places, like Docker in logs.
pub(crate) fn rfc3339_nano_fixed(nanos: u64) -> String {
    let nanos = i64::try_from(nanos).unwrap_or(i64::MAX);
    let fraction = nanos % NANOS_PER_SECOND;

    // `Timestamp` omits trailing zeros, so it only formats the whole seconds.
    let whole = Timestamp::from_nanos(nanos - fraction).to_string();
    format!("{}.{fraction:09}Z", whole.trim_end_matches('Z'))
}

const NANOS_PER_SECOND: i64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed_from_seconds_and_rfc_3339() {
        assert_eq!(
            parse_time("1795316511.5"),
            Some(Timestamp::from_millis(1_795_316_511_500))
        );
        assert_eq!(
            parse_time("1795316511"),
            Some(Timestamp::from_millis(1_795_316_511_000))
        );
        assert_eq!(parse_time("2026-11-22T03:01:51Z"), parse_time("1795316511"));
        for text in [
            "",
            "yesterday",
            "1.0000000001",
            "1.-1",
            "99999999999999999999",
        ] {
            assert_eq!(parse_time(text), None, "{text}");
        }
    }

    #[test]
    fn formatted_times_have_nine_decimal_places() {
        assert_eq!(
            rfc3339_nano_fixed(1_795_316_511_500_000_000),
            "2026-11-22T03:01:51.500000000Z"
        );
        assert_eq!(
            rfc3339_nano_fixed(u64::MAX).len(),
            "2026-11-22T03:01:51.500000000Z".len()
        );
    }
}
