//! `swarm-bin service logs`

use std::collections::BTreeMap;

use bytes::{Buf, BytesMut};
use http_body_util::BodyExt;
use serde::de::DeserializeOwned;
use swarm_api::{NodeView, TaskView};

use super::lookup::find;
use super::{ClientError, short_id};
use crate::api::{Client, encode};
use crate::{escape, out};

/// Shows the output of a service's tasks
#[derive(Clone, Debug, clap::Args)]
pub struct LogsArgs {
    /// Keeps printing new output
    #[arg(short, long)]
    follow: bool,
    /// Number of lines from the end of each task's output, or `all`
    #[arg(short = 'n', long, default_value = "all", value_name = "LINES", value_parser = parse_tail)]
    tail: String,
    /// Shows timestamps
    #[arg(short, long)]
    timestamps: bool,
    /// Omits the names of the tasks
    #[arg(long)]
    raw: bool,
    /// ID or name of the service
    service: String,
}

impl LogsArgs {
    pub(super) async fn run(self, client: &Client) -> Result<(), ClientError> {
        let found = find(client, &self.service).await?;
        let replicas = found.spec.replicas().unwrap_or(0);
        let mut prefixes = TaskPrefixes {
            client,
            service: found.spec.name.clone(),
            digits: replicas.to_string().len(),
            by_task: BTreeMap::new(),
        };

        // Ask for details, because the prefix needs each line's task and node.
        let path = format!(
            "/services/{}/logs?stdout=1&stderr=1&details=1&follow={}&timestamps={}&tail={}",
            found.id,
            u8::from(self.follow),
            u8::from(self.timestamps),
            encode(&self.tail),
        );
        let mut body = client.stream(&path).await?;

        // A task with a TTY has only one output stream, so the daemon sends its lines without frame headers.
        let container = found.spec.task_template.container_spec;
        let is_raw = container.is_some_and(|container| container.tty);

        // HTTP chunks are not aligned with log frames, so buffer until a frame is complete.
        let mut pending = BytesMut::new();
        let mut has_ended = false;
        while !has_ended {
            let frame = body.frame().await.transpose();
            match frame.map_err(|error| self.error(error))? {
                Some(chunk) => pending.extend_from_slice(&chunk.into_data().unwrap_or_default()),
                None => has_ended = true,
            }

            loop {
                let next = if is_raw {
                    next_raw_line(&mut pending, has_ended).map(|line| (false, line))
                } else {
                    next_frame(&mut pending).map_err(|error| self.error(error))?
                };
                let Some((is_stderr, line)) = next else { break };

                self.print_line(&mut prefixes, is_stderr, &line).await?;
            }
        }
        Ok(())
    }

    async fn print_line(
        &self,
        prefixes: &mut TaskPrefixes<'_>,
        is_stderr: bool,
        line: &[u8],
    ) -> Result<(), ClientError> {
        // The daemon's fields come first and are text, but the task may have written any bytes.
        let text = line.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let (_, binary) = line.split_at(text.len());
        let LogLine {
            time,
            details,
            rest,
        } = split_line(text, self.timestamps);

        let prefix = if self.raw || details.is_empty() {
            String::new()
        } else {
            prefixes.get(details).await?
        };

        // The prefix contains a hostname, which the node chose itself, so escape it. The task's output is left as it
        // is.
        let prefix = escape::single_line(&format!("{time}{prefix}"));
        out::bytes(
            is_stderr,
            &[prefix.as_bytes(), rest.as_bytes(), binary].concat(),
        );
        Ok(())
    }

    fn error(&self, reason: impl ToString) -> ClientError {
        ClientError::Log {
            service: self.service.clone(),
            reason: reason.to_string(),
        }
    }
}

/// Validates `--tail` here, because the daemon treats anything that isn't a number as `all`.
fn parse_tail(text: &str) -> Result<String, &'static str> {
    if text != "all" && text.parse::<u32>().is_err() {
        return Err("expected a number of lines, or `all`");
    }
    Ok(text.to_owned())
}

/// Takes the next frame of the multiplexed stream: whether it belongs to stderr, and its content.
fn next_frame(pending: &mut BytesMut) -> Result<Option<(bool, BytesMut)>, String> {
    let Some(&[stream, _, _, _, len @ ..]) = pending.first_chunk::<HEADER_LEN>() else {
        return Ok(None);
    };

    let len = usize::try_from(u32::from_be_bytes(len)).unwrap_or(usize::MAX);
    if len > MAX_FRAME_LEN {
        return Err(format!(
            "a frame of {len} bytes is longer than {MAX_FRAME_LEN}"
        ));
    }
    if pending.len() < HEADER_LEN + len {
        return Ok(None);
    }

    pending.advance(HEADER_LEN);
    let content = pending.split_to(len);
    if stream == SYSTEM_ERROR {
        return Err(String::from_utf8_lossy(&content).trim_end().to_owned());
    }
    Ok(Some((stream == STDERR, content)))
}

/// Takes the next line of a stream without frames. The last line, or an overlong one, may lack its line break.
fn next_raw_line(pending: &mut BytesMut, has_ended: bool) -> Option<BytesMut> {
    if let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
        return Some(pending.split_to(end + 1));
    }

    let is_complete = has_ended || pending.len() > MAX_FRAME_LEN;
    (is_complete && !pending.is_empty()).then(|| pending.split())
}

/// The parts of a line of the log.
#[derive(Debug, Eq, PartialEq)]
struct LogLine<'a> {
    /// With a space at the end; empty without `--timestamps`.
    time: String,
    /// Such as `com.docker.swarm.task.id=…`, separated by commas.
    details: &'a str,
    /// The output of the task.
    rest: &'a str,
}

fn split_line(line: &str, timestamps: bool) -> LogLine<'_> {
    let (time, rest) = match line.split_once(' ') {
        Some((time, rest)) if timestamps => (format!("{time} "), rest),
        _ => (String::new(), line),
    };
    let (details, rest) = match rest.split_once(' ') {
        Some((details, rest)) if details.contains("com.docker.swarm.task.id=") => (details, rest),
        _ => ("", rest),
    };
    LogLine {
        time,
        details,
        rest,
    }
}

/// Returns the value of a key in `a=1,b=2`.
fn detail<'a>(details: &'a str, key: &str) -> &'a str {
    details
        .split(',')
        .filter_map(|pair| pair.split_once('='))
        .find(|(name, _)| *name == key)
        .map(|(_, value)| value)
        .unwrap_or_default()
}

/// Prefixes of log lines in docker's format: `web.1.ihmv6ft1qpom@node02    | `.
struct TaskPrefixes<'a> {
    client: &'a Client,
    service: String,
    /// Width to which slots are padded.
    digits: usize,
    by_task: BTreeMap<String, String>,
}

impl TaskPrefixes<'_> {
    async fn get(&mut self, details: &str) -> Result<String, ClientError> {
        let id = detail(details, "com.docker.swarm.task.id");
        if let Some(prefix) = self.by_task.get(id) {
            return Ok(prefix.clone());
        }

        let node_id = detail(details, "com.docker.swarm.node.id");
        let task: TaskView = self.inspect("tasks", id).await?.unwrap_or_default();
        let node: Option<NodeView> = self.inspect("nodes", node_id).await?;
        let hostname = node
            .as_ref()
            .map_or(node_id, |node| &node.description.hostname);

        // The tasks of a global service have no slot; the node's ID takes its place.
        let slot = task.slot.to_string();
        let replica = if slot == "0" { node_id } else { &slot };
        let padding = " ".repeat(self.digits.saturating_sub(slot.len()));
        let prefix = format!(
            "{}.{replica}.{}@{hostname}{padding}    | ",
            self.service,
            short_id(id)
        );

        self.by_task.insert(id.to_owned(), prefix.clone());
        Ok(prefix)
    }

    /// Returns `None` for an object that has been removed since the line was written.
    async fn inspect<T: DeserializeOwned>(
        &self,
        kind: &str,
        id: &str,
    ) -> Result<Option<T>, ClientError> {
        match self.client.get_as(&format!("/{kind}/{}", encode(id))).await {
            Ok(object) => Ok(Some(object)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// A frame header is the stream number, three zero bytes, and the big-endian length.
const HEADER_LEN: usize = 8;
/// The stream number for stderr.
const STDERR: u8 = 2;
/// The stream number for daemon errors, such as missing output.
const SYSTEM_ERROR: u8 = 3;
const MAX_FRAME_LEN: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_parsed_from_single_bytes() {
        let mut pending = BytesMut::new();
        let wire = b"\x01\0\0\0\0\0\0\x03ab\n\x02\0\0\0\0\0\0\x02c\n";
        let mut frames = Vec::new();
        for byte in wire {
            pending.extend_from_slice(&[*byte]);
            while let Some((is_stderr, line)) = next_frame(&mut pending).unwrap() {
                frames.push((is_stderr, line.to_vec()));
            }
        }
        assert_eq!(frames, [(false, b"ab\n".to_vec()), (true, b"c\n".to_vec())]);
        assert!(next_frame(&mut BytesMut::from(&[1, 0, 0, 0, 255, 255, 255, 255][..])).is_err());
    }

    #[test]
    fn the_output_of_a_terminal_is_split_into_lines() {
        let mut pending = BytesMut::from("one\r\nprompt> ");
        assert_eq!(next_raw_line(&mut pending, false).unwrap(), "one\r\n");
        assert_eq!(next_raw_line(&mut pending, false), None);
        assert_eq!(next_raw_line(&mut pending, true).unwrap(), "prompt> ");
        assert_eq!(next_raw_line(&mut pending, true), None);
    }

    #[test]
    fn an_error_of_the_daemon_ends_the_log() {
        let mut pending = BytesMut::from(&b"\x03\0\0\0\0\0\0\x04gap\n"[..]);
        assert_eq!(next_frame(&mut pending), Err("gap".to_owned()));
    }

    #[test]
    fn a_line_is_split_into_time_details_and_text() {
        let details =
            "com.docker.swarm.node.id=n,com.docker.swarm.service.id=s,com.docker.swarm.task.id=t";
        let line = format!("2026-11-22T03:02:15Z {details} hello world\n");
        assert_eq!(
            split_line(&line, true),
            LogLine {
                time: "2026-11-22T03:02:15Z ".to_owned(),
                details,
                rest: "hello world\n"
            }
        );
        assert_eq!(
            split_line("hello world\n", false),
            LogLine {
                time: String::new(),
                details: "",
                rest: "hello world\n"
            }
        );
        assert_eq!(detail(details, "com.docker.swarm.task.id"), "t");
    }
}
