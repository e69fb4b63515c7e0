//! Timestamps in the format of the Engine API.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Nanoseconds since the Unix epoch, displayed and serialised as RFC 3339 with up to nine decimals.
///
/// This crate never reads a clock. Whoever proposes a command supplies the time.
///
/// ```
/// use swarm_state::Timestamp;
///
/// let time: Timestamp = "2026-11-22T03:02:04.615713038Z".parse()?;
/// assert_eq!(time.to_string(), "2026-11-22T03:02:04.615713038Z");
/// assert_eq!(Timestamp::from_nanos(0).to_string(), "1970-01-01T00:00:00Z");
/// # Ok::<(), swarm_state::TimestampError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Timestamp(i64);

impl Timestamp {
    /// From nanoseconds since 1970.
    pub const fn from_nanos(nanos: i64) -> Self {
        Self(nanos)
    }

    /// From milliseconds since 1970; saturates.
    pub const fn from_millis(millis: i64) -> Self {
        Self(millis.saturating_mul(1_000_000))
    }

    /// Converts one of the address allocator's timestamps, which are in milliseconds since 1970.
    pub(crate) fn from_unsigned_millis(millis: u64) -> Option<Self> {
        i64::try_from(millis).ok().map(Self::from_millis)
    }

    /// Nanoseconds since 1970.
    pub const fn as_nanos(self) -> i64 {
        self.0
    }

    /// Milliseconds since 1970, or 0 for earlier times.
    pub fn as_millis(self) -> u64 {
        u64::try_from(self.0.div_euclid(1_000_000)).unwrap_or(0)
    }

    /// This time plus `duration`; saturates in the year 2262.
    #[must_use]
    pub fn plus(self, duration: Duration) -> Self {
        let nanos = i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
        Self(self.0.saturating_add(nanos))
    }

    pub(crate) fn minus(self, duration: Duration) -> Self {
        let nanos = i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
        Self(self.0.saturating_sub(nanos))
    }

    /// The time from `earlier` to this one; zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }
}

/// The input is not an RFC 3339 timestamp between the years 1677 and 2262.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{text:?} is not an RFC 3339 timestamp")]
pub struct TimestampError {
    /// The given text, truncated to 64 characters.
    pub text: String,
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time =
            OffsetDateTime::from_unix_timestamp_nanos(self.0.into()).map_err(|_| fmt::Error)?;
        f.write_str(&time.format(&Rfc3339).map_err(|_| fmt::Error)?)
    }
}

impl FromStr for Timestamp {
    type Err = TimestampError;

    fn from_str(text: &str) -> Result<Self, TimestampError> {
        let time = OffsetDateTime::parse(text, &Rfc3339).ok();
        let nanos = time.and_then(|time| i64::try_from(time.unix_timestamp_nanos()).ok());
        nanos.map(Self).ok_or_else(|| TimestampError {
            text: text.chars().take(64).collect(),
        })
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_round_trip() {
        for text in [
            "2024-02-29T23:59:59.000000001Z",
            "2026-12-31T00:00:00.5Z",
            "1970-01-01T00:00:00Z",
        ] {
            assert_eq!(text.parse::<Timestamp>().unwrap().to_string(), text);
        }
        for nanos in [i64::MIN, i64::MAX] {
            assert_eq!(Timestamp(nanos).to_string().parse(), Ok(Timestamp(nanos)));
        }
    }

    #[test]
    fn offsets_are_applied_and_invalid_texts_are_errors() {
        let utc: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        assert_eq!("2026-01-01T02:00:00+02:00".parse(), Ok(utc));
        for text in [
            "",
            "2026",
            "2026-13-01T00:00:00Z",
            "2026-01-01T00:00:00",
            "2026-01-01T+1:00:00Z",
            "é-–TZ",
        ] {
            assert!(text.parse::<Timestamp>().is_err(), "{text}");
        }
    }
}
