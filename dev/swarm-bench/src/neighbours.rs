//! The tests of `swarm-bench dataplane` that show how two networks share a node.
//!
//! Unlike the other tests, these use all CPUs and run by the wall clock. Their results are amounts and shares, so
//! they depend little on the computer's speed.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, thread};

use nix::unistd::{Pid, gettid};
use socket2::{Socket, Type};
use swarm_client::clock;

use crate::load::CONNECT_TIMEOUT;
use crate::process::CHRT;
use crate::rows::Summary;
use crate::testbed::Testbed;
use crate::traffic::{BLOCK_LEN, Connection, Server};

/// Returns the megabytes that four TCP streams carry in `loud` during the median round trip in `quiet`.
pub(crate) fn flood_per_round_trip(
    quiet: &Testbed,
    loud: &Testbed,
    duration: Duration,
) -> io::Result<f64> {
    let mut connection = Server::bind(quiet, Type::STREAM, CONNECT_TIMEOUT)?.connect()?;
    let streams = connect(&[loud], 4)?;

    let (seconds, bytes_per_second) = while_flooding(&streams, duration / 2, || {
        // Real-time priority keeps this thread's own wait for a CPU out of the result. Threads inherit
        // it, so it must not be set before those of the streams have started.
        CHRT.run(
            &quiet.client,
            &["--fifo", "--pid", "1", &gettid().to_string()],
        )
        .map_err(io::Error::other)?;
        median_round_trip(&mut connection, duration)
    })?;
    Ok(seconds * bytes_per_second / 1e6)
}

/// Returns the percentage of a daemon's CPU time that its busiest thread uses while each network carries a TCP
/// stream. Of the sending and the receiving daemon, the one with the higher share counts.
pub(crate) fn busiest_thread(
    first: &Testbed,
    second: &Testbed,
    duration: Duration,
) -> io::Result<f64> {
    let streams = connect(&[first, second], 1)?;
    let read_times =
        || -> io::Result<Vec<_>> { first.forwarders.iter().copied().map(thread_times).collect() };

    let ([before, after], _) = while_flooding(&streams, duration / 2, || {
        let before = read_times()?;
        thread::sleep(duration);
        Ok([before, read_times()?])
    })?;
    let shares = before
        .iter()
        .zip(&after)
        .map(|(before, after)| largest_share(before, after));
    Ok(100.0 * shares.fold(0.0, f64::max))
}

/// The ids of the threads of a process.
pub(crate) fn threads(pid: u32) -> io::Result<Vec<Pid>> {
    let mut threads = Vec::new();
    for entry in fs::read_dir(format!("/proc/{pid}/task"))? {
        let id = entry?.file_name().to_string_lossy().parse();
        threads.push(Pid::from_raw(id.map_err(io::Error::other)?));
    }
    Ok(threads)
}

/// Opens `count` connections in each network.
fn connect(networks: &[&Testbed], count: usize) -> io::Result<Vec<Connection>> {
    let mut connections = Vec::new();
    for network in networks {
        let server = Server::bind(network, Type::STREAM, CONNECT_TIMEOUT)?;
        for _ in 0..count {
            let connection = server.connect()?;

            // Discard unsent data at the end, or it would be sent during the next measurement.
            connection.client.set_linger(Some(Duration::ZERO))?;
            connections.push(connection);
        }
    }
    Ok(connections)
}

/// Runs `work` while the connections carry as much as they can, and also returns their bytes per second.
fn while_flooding<T>(
    connections: &[Connection],
    warm_up: Duration,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<(T, f64)> {
    let received = AtomicUsize::new(0);
    thread::scope(|scope| {
        for connection in connections {
            scope.spawn(|| send_until_closed(&connection.client));
            scope.spawn(|| receive_until_closed(&connection.server, &received));
        }
        thread::sleep(warm_up);

        let start = clock::now();
        received.store(0, Ordering::Relaxed);
        let outcome = work();
        let bytes = received.load(Ordering::Relaxed);
        let seconds = start.elapsed().as_secs_f64();

        // This ends the threads. It only fails for a broken connection, whose threads have ended already.
        for connection in connections {
            let _ = connection.client.shutdown(Shutdown::Both);
            let _ = connection.server.shutdown(Shutdown::Both);
        }

        if bytes == 0 {
            return Err(io::Error::other("the streams carried nothing"));
        }
        Ok((outcome?, bytes as f64 / seconds))
    })
}

fn send_until_closed(mut socket: &Socket) {
    let block = vec![0x5a; BLOCK_LEN];
    while socket.write_all(&block).is_ok() {}
}

fn receive_until_closed(mut socket: &Socket, total: &AtomicUsize) {
    let mut block = vec![0; BLOCK_LEN];
    while let Ok(len @ 1..) = socket.read(&mut block) {
        total.fetch_add(len, Ordering::Relaxed);
    }
}

/// In seconds.
fn median_round_trip(connection: &mut Connection, duration: Duration) -> io::Result<f64> {
    let end = clock::now() + duration;
    let mut times = Vec::new();
    while times.is_empty() || clock::now() < end {
        let start = clock::now();
        connection.round_trip()?;
        times.push(start.elapsed().as_secs_f64());
        thread::sleep(ROUND_TRIP_PAUSE);
    }
    Ok(Summary::new(times).expect("there is a round trip").median)
}

/// The CPU time of each thread of a process, in nanoseconds.
fn thread_times(pid: u32) -> io::Result<BTreeMap<Pid, u64>> {
    let mut times = BTreeMap::new();
    for thread in threads(pid)? {
        // A thread may have ended meanwhile.
        if let Ok(text) = fs::read_to_string(format!("/proc/{pid}/task/{thread}/schedstat")) {
            let time = text.split(' ').next().unwrap_or_default().parse();
            times.insert(thread, time.map_err(io::Error::other)?);
        }
    }
    Ok(times)
}

/// The busiest thread's part of the CPU time that was used between two readings.
fn largest_share(before: &BTreeMap<Pid, u64>, after: &BTreeMap<Pid, u64>) -> f64 {
    let used = after
        .iter()
        .map(|(thread, time)| time.saturating_sub(before.get(thread).copied().unwrap_or(0)));
    used.clone().max().unwrap_or(0) as f64 / used.sum::<u64>() as f64
}

/// Keeps the quiet network quiet.
const ROUND_TRIP_PAUSE: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_between_the_readings_counts_even_if_threads_come_and_go() {
        let times = |pairs: [(i32, u64); 3]| pairs.map(|(id, time)| (Pid::from_raw(id), time));
        let before = times([(1, 9000), (2, 100), (3, 500)]).into();
        let after = times([(1, 9010), (2, 150), (4, 40)]).into();
        assert_eq!(largest_share(&before, &after), 0.5);
    }
}
