//! Round-trip times of one byte over TCP.
#![expect(clippy::disallowed_types, reason = "a driver: it has its own sockets")]

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use swarm_client::clock;

use super::{CONNECT_TIMEOUT, RoundTrips, bulk, print_ready, use_reno};

/// Accepts one connection and sends its bytes back.
///
/// # Errors
///
/// A socket operation failed.
pub(super) fn echo(at: SocketAddr) -> io::Result<()> {
    let listener = TcpListener::bind(at)?;
    use_reno(&listener)?;
    print_ready();
    let (mut stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    let mut byte = [0; 1];
    while stream.read(&mut byte)? > 0 {
        stream.write_all(&byte)?;
    }
    Ok(())
}

/// Measures round trips for `duration`.
///
/// # Errors
///
/// A socket operation failed.
pub(super) fn ping(to: SocketAddr, duration: Duration) -> io::Result<RoundTrips> {
    let mut stream = bulk::connect(to)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    let mut byte = [0; 1];
    let mut times = Vec::new();
    let start = clock::now();
    while times.is_empty() || start.elapsed() < duration {
        let sent = clock::now();
        stream.write_all(&byte)?;
        stream.read_exact(&mut byte)?;
        times.push(sent.elapsed());
    }
    Ok(statistics(times))
}

fn statistics(mut times: Vec<Duration>) -> RoundTrips {
    times.sort_unstable();
    RoundTrips {
        count: times.len(),
        p50_us: percentile_us(&times, 50),
        p99_us: percentile_us(&times, 99),
    }
}

/// Returns a percentile of sorted times in microseconds; 0 if there are none.
fn percentile_us(times: &[Duration], percent: usize) -> f64 {
    let index = (times.len() * percent / 100).min(times.len().saturating_sub(1));
    times
        .get(index)
        .map_or(0.0, |time| time.as_secs_f64() * 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_and_99th_percentile_are_computed() {
        let statistics = statistics((1..=200).rev().map(Duration::from_micros).collect());
        assert_eq!(statistics.count, 200);
        assert!((statistics.p50_us - 101.0).abs() < 0.01, "{statistics:?}");
        assert!((statistics.p99_us - 199.0).abs() < 0.01, "{statistics:?}");
        assert_eq!(super::statistics(Vec::new()), RoundTrips::default());
    }
}
