//! Requests to the built-in image `hello`, and `swarm-bin demo-client`, which sends them for tests.

use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use overlay_lab::HttpClient;
use serde::{Deserialize, Serialize};
use swarm_client::out;
use swarm_client::system_error::Context as _;

use crate::error::DemoError;

/// Sends requests until standard input is closed, then prints one line of JSON for each (internal)
#[derive(Clone, Debug, clap::Args)]
pub struct ClientArgs {
    /// Address of a server; may be repeated
    #[arg(long = "target", required = true, value_name = "IP:PORT")]
    targets: Vec<SocketAddr>,
    /// Time between two requests
    #[arg(long, value_name = "MILLISECONDS")]
    every: u64,
    /// Timeout of a request
    #[arg(long, value_name = "MILLISECONDS")]
    timeout: u64,
}

/// The outcome of a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Outcome {
    /// Address of the server.
    pub(crate) target: String,
    /// When the request started, in milliseconds since the Unix epoch.
    pub(crate) at: u64,
    /// Duration in milliseconds.
    pub(crate) ms: f64,
    /// The task that responded, or an empty string if the request failed.
    pub(crate) task: String,
    /// The client's address as seen by the task.
    pub(crate) client: String,
    /// Why the request failed.
    pub(crate) error: Option<String>,
}

impl ClientArgs {
    /// Sends the requests and prints a line for each.
    ///
    /// # Errors
    ///
    /// Fails if the sending thread cannot be started.
    pub fn run(self) -> Result<(), DemoError> {
        let client = hello_client(Duration::from_millis(self.timeout));
        let load = client
            .start(self.targets, Duration::from_millis(self.every))
            .context("send requests")?;

        // Blocks until standard input is closed.
        let _ = io::stdin().lock().read(&mut [0]);
        for outcome in load.finish() {
            out::line(serde_json::to_string(&Outcome::from(outcome)).unwrap_or_default());
        }
        Ok(())
    }
}

impl From<overlay_lab::Outcome> for Outcome {
    fn from(request: overlay_lab::Outcome) -> Self {
        let since_1970 = request
            .started
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let outcome = Self {
            target: request.server.to_string(),
            at: u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX),
            ms: request.duration.as_secs_f64() * 1000.0,
            ..Self::default()
        };

        match request.body.and_then(|body| parse_answer(&body)) {
            Ok(answer) => Self {
                task: answer.task,
                client: answer.client,
                ..outcome
            },
            Err(error) => Self {
                error: Some(error.to_string()),
                ..outcome
            },
        }
    }
}

/// Returns a client for the `/json` endpoint of `hello`.
pub(crate) fn hello_client(timeout: Duration) -> HttpClient {
    HttpClient::new("/json", timeout)
}

/// What `hello` says about a request.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Answer {
    task: String,
    node: String,
    address: String,
    client: String,
}

fn parse_answer(body: &str) -> io::Result<Answer> {
    let answer: Answer = serde_json::from_str(body)?;
    let is_incomplete = [&answer.task, &answer.node, &answer.address]
        .iter()
        .any(|field| field.is_empty());
    if is_incomplete {
        return Err(io::Error::other(format!(
            "the answer does not name its task: {body}"
        )));
    }
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_must_name_its_task() {
        parse_answer(
            r#"{"task":"web.1.x","node":"node01","address":"10.0.0.6","client":"192.168.99.10"}"#,
        )
        .unwrap();
        for body in ["", "{", "{}", r#"{"task":"web.1.x"}"#] {
            assert!(parse_answer(body).is_err(), "{body}");
        }
    }
}
