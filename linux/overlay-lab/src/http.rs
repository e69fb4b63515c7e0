//! An HTTP client that records the duration and the result of each request.
#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "a driver: it has sockets and a clock"
)]

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

/// Sends HTTP `GET` requests, each over a new connection, from the host of the calling thread.
///
/// ```no_run
/// use std::time::Duration;
/// use overlay_lab::{HttpClient, Lab};
///
/// let mut lab = Lab::new()?;
/// let host = lab.add_host("client", &["192.0.2.2/24".parse()?])?;
/// let client = HttpClient::new("/", Duration::from_secs(5));
/// let server = "192.0.2.1:80".parse()?;
/// println!("{}", host.run(|| client.get(server))?.body?);
///
/// let load = host.run(|| client.start(vec![server], Duration::from_millis(20)))??;
/// lab.disconnect("server")?;
/// let failed = load.finish().iter().filter(|outcome| outcome.body.is_err()).count();
/// # drop(failed);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct HttpClient {
    path: String,
    timeout: Duration,
}

/// The result of one [`HttpClient`] request.
#[derive(Debug)]
#[non_exhaustive]
pub struct Outcome {
    /// The address that the request was sent to.
    pub server: SocketAddr,
    /// When the request started.
    pub started: SystemTime,
    /// How long the request took to complete or fail.
    pub duration: Duration,
    /// The response body. The error is `TimedOut` after the timeout, and `InvalidData` if the
    /// response is incomplete, is not UTF-8, exceeds 64 KiB, or has a status other than 200.
    pub body: io::Result<String>,
}

/// Requests that [`HttpClient::start`] sends in the background. Dropping it stops them.
#[derive(Debug)]
pub struct Load {
    /// Never sends: the requests stop when it is dropped.
    running: Sender<()>,
    outcomes: Receiver<Outcome>,
}

impl HttpClient {
    /// Creates a client that requests `path`, such as `/`. `timeout` covers a whole request, from
    /// connecting to the last byte of the response.
    pub fn new(path: impl Into<String>, timeout: Duration) -> Self {
        Self {
            path: path.into(),
            timeout,
        }
    }

    /// Sends one request and waits for its outcome.
    #[must_use]
    pub fn get(&self, server: SocketAddr) -> Outcome {
        let begin = Instant::now();
        let started = SystemTime::now();

        let body = match self.exchange(server, begin) {
            Ok(answer) => parse(answer),
            Err(error) if is_timeout(&error) => {
                let message = format!("no answer within {} ms", self.timeout.as_millis());
                Err(io::Error::new(io::ErrorKind::TimedOut, message))
            }
            Err(error) => Err(error),
        };

        Outcome {
            server,
            started,
            duration: begin.elapsed(),
            body,
        }
    }

    /// Sends a request every `period` (at least 1 ms), cycling through `servers`. Each request runs
    /// on its own thread, so a slow response does not delay the next request.
    ///
    /// # Errors
    ///
    /// Fails if the background thread cannot be started.
    pub fn start(&self, servers: Vec<SocketAddr>, period: Duration) -> io::Result<Load> {
        let (running, is_running) = channel();
        let (sender, outcomes) = channel();
        let client = self.clone();
        let period = period.max(Duration::from_millis(1));

        thread::Builder::new()
            .name("lab-load".to_owned())
            .spawn(move || {
                // Schedule relative to the start so that delays do not accumulate.
                let begin = Instant::now();
                let mut due = Duration::ZERO;

                for server in servers.into_iter().cycle() {
                    client.get_in_background(server, &sender);

                    due = due.saturating_add(period);
                    let pause = due.saturating_sub(begin.elapsed());
                    if is_running.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                        break;
                    }
                }
            })?;

        Ok(Load { running, outcomes })
    }

    fn get_in_background(&self, server: SocketAddr, outcomes: &Sender<Outcome>) {
        let client = self.clone();
        let sender = outcomes.clone();

        let thread = thread::Builder::new().stack_size(THREAD_STACK_LEN);
        if let Err(error) = thread.spawn(move || sender.send(client.get(server))) {
            let failed = Outcome {
                server,
                started: SystemTime::now(),
                duration: Duration::ZERO,
                body: Err(error),
            };
            let _ = outcomes.send(failed);
        }
    }

    /// Sends the request and reads until the server closes the connection.
    #[expect(
        clippy::indexing_slicing,
        reason = "a read returns at most the length of its buffer"
    )]
    fn exchange(&self, server: SocketAddr, begin: Instant) -> io::Result<Vec<u8>> {
        let mut stream = TcpStream::connect_timeout(&server, self.remaining_time(begin)?)?;
        stream.set_write_timeout(Some(self.remaining_time(begin)?))?;

        // HTTP/1.0 rules out chunked encoding, which we would otherwise have to parse.
        let request = format!("GET {} HTTP/1.0\r\nHost: {server}\r\n\r\n", self.path);
        stream.write_all(request.as_bytes())?;

        let mut answer = Vec::new();
        let mut chunk = [0; 2048];
        while answer.len() <= MAX_ANSWER_LEN {
            stream.set_read_timeout(Some(self.remaining_time(begin)?))?;
            match stream.read(&mut chunk)? {
                0 => return Ok(answer),
                len => answer.extend_from_slice(&chunk[..len]),
            }
        }

        Err(invalid("the answer is longer than 64 KiB"))
    }

    fn remaining_time(&self, begin: Instant) -> io::Result<Duration> {
        let remaining = self.timeout.saturating_sub(begin.elapsed());
        if remaining.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(remaining)
    }
}

impl Load {
    /// Stops sending and waits for the requests in flight. Returns all outcomes, ordered by start time.
    #[must_use]
    pub fn finish(self) -> Vec<Outcome> {
        drop(self.running);

        // The channel closes once every request thread has dropped its sender.
        let mut outcomes: Vec<Outcome> = self.outcomes.into_iter().collect();
        outcomes.sort_by_key(|outcome| outcome.started);
        outcomes
    }
}

/// Validates a response and returns its body.
fn parse(answer: Vec<u8>) -> io::Result<String> {
    let answer = String::from_utf8(answer).map_err(invalid)?;
    let Some((head, body)) = answer.split_once("\r\n\r\n") else {
        return Err(invalid("the connection was closed before an answer"));
    };

    let status = head.lines().next().unwrap_or_default();
    if status.split(' ').nth(1) != Some("200") {
        return Err(invalid(format!("the answer is {status:?}")));
    }

    let length = head
        .lines()
        .filter_map(|line| line.split_once(':'))
        .find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
    if let Some((_, length)) = length
        && length.trim().parse() != Ok(body.len())
    {
        return Err(invalid("the body does not have the announced length"));
    }

    Ok(body.to_owned())
}

/// The read or write timeout of a socket appears as `WouldBlock`.
fn is_timeout(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock
    )
}

fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

const MAX_ANSWER_LEN: usize = 64 * 1024;
const THREAD_STACK_LEN: usize = 128 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_answers_with_status_200_have_a_body() {
        assert_eq!(
            parse("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok".into()).unwrap(),
            "ok"
        );
        assert_eq!(parse("HTTP/1.0 200 OK\r\n\r\nok".into()).unwrap(), "ok");
        for answer in [
            "",
            "nonsense",
            "HTTP/1.1 503 Busy\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nok",
        ] {
            assert_eq!(
                parse(answer.into()).unwrap_err().kind(),
                io::ErrorKind::InvalidData,
                "{answer}"
            );
        }
    }
}
