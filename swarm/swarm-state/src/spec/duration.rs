//! Durations as Docker's users write them, in options, labels and filters.

use std::time::Duration;

/// The text is not a duration, or the duration is negative or longer than 292 years.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("expected a duration such as 500ms, 1.5s or 1h30m, with the units ns, us, ms, s, m and h")]
pub struct DurationError;

/// Parses the syntax of Go's [`time.ParseDuration`](https://pkg.go.dev/time#ParseDuration): decimal
/// numbers that each have a unit, or a bare `0`.
///
/// # Errors
/// Whatever Go rejects, and a minus sign.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Ok(Duration::ZERO);
    }

    let mut nanos = 0_i64;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_in_number(c)).ok_or(DurationError)?);
        let (unit, tail) = tail.split_at(tail.find(is_in_number).unwrap_or(tail.len()));
        nanos = to_nanos(number, unit)
            .and_then(|part| nanos.checked_add(part))
            .ok_or(DurationError)?;

        if tail.is_empty() {
            return Ok(Duration::from_nanos(nanos.unsigned_abs()));
        }
        rest = tail;
    }
}

const fn is_in_number(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}

fn to_nanos(number: &str, unit: &str) -> Option<i64> {
    let unit: i64 = match unit {
        "ns" => 1,
        "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    };

    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole: i64 = match whole {
        "" if !fraction.is_empty() => 0,
        digits => digits.parse().ok()?,
    };

    // Starting at the last digit keeps the value below one unit, however many digits there are.
    let mut part = 0;
    for digit in fraction.chars().rev() {
        part = (part + unit * i64::from(digit.to_digit(10)?)) / 10;
    }
    whole.checked_mul(unit)?.checked_add(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_syntax_of_go() {
        for (text, nanos) in [
            ("0", 0),
            ("0s", 0),
            ("1.5s", 1_500_000_000),
            ("+.5us", 500),
            ("2.µs", 2_000),
            ("1.9ns", 1),
            ("1m1h20ms", 3_660_020_000_000),
            ("0.25000000000000000000001m", 15_000_000_000),
        ] {
            assert_eq!(
                parse_duration(text),
                Ok(Duration::from_nanos(nanos)),
                "{text}"
            );
        }
        for text in [
            "",
            "+",
            "5",
            "h",
            ".s",
            "1.2.3s",
            "-1s",
            "1é",
            "5d",
            "1h 2m",
            "1h2",
            "2562048h",
            "2562047h1h",
        ] {
            assert_eq!(parse_duration(text), Err(DurationError), "{text}");
        }
    }
}
