//! Reads the output of a container from the engine.

use std::{future, io};

use futures_util::{StreamExt, TryStreamExt, stream};
use swarm_io::engine::{BodyReader, Client, EngineError};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::task::Container;
use crate::{
    log_file::MAX_LINE_LEN,
    logs::{LogEntry, LogOptions, LogReader, Stream},
};

pub(super) fn read(client: Client, container: Container, options: LogOptions) -> LogReader {
    if !options.stdout && !options.stderr {
        return LogReader::new(stream::empty());
    }

    let has_tty = container.has_tty;
    let opened = stream::once(async move { open(&client, &container.id, options).await });
    let entries = opened.map_ok(move |body| {
        stream::try_unfold(body, move |mut body| async move {
            let entry = next_entry(&mut body, has_tty).await?;
            Ok::<_, EngineError>(entry.map(|entry| (entry, body)))
        })
    });

    // After `docker container prune` the task still exists, but has no log. That is not an error.
    let entries = entries.try_flatten().filter(|entry| {
        let is_removed = entry.as_ref().is_err_and(EngineError::is_not_found);
        future::ready(!is_removed)
    });
    LogReader::new(entries.map_err(io::Error::other))
}

async fn open(client: &Client, id: &str, options: LogOptions) -> Result<BodyReader, EngineError> {
    let mut request = client
        .get(&format!("/containers/{id}/logs"))
        .query("timestamps", true)
        .query("stdout", options.stdout)
        .query("stderr", options.stderr)
        .query("follow", options.follow);

    if let Some(tail) = options.tail {
        request = request.query("tail", tail);
    }
    if options.since_ns != 0 {
        let seconds = options.since_ns / NANOS_PER_SECOND;
        let nanos = options.since_ns % NANOS_PER_SECOND;
        request = request.query("since", format!("{seconds}.{nanos:09}"));
    }

    // Podman does not send the response headers until there is a first line, so a quiet container would run into the
    // request timeout.
    if options.follow {
        request = request.timeout(std::time::Duration::MAX);
    }
    request.stream().await
}

/// Reads one log entry. With a TTY the output is a raw stream rather than multiplexed frames.
async fn next_entry(body: &mut BodyReader, has_tty: bool) -> Result<Option<LogEntry>, EngineError> {
    if has_tty {
        let line = body.line(MAX_TIMESTAMP_LEN + MAX_LINE_LEN).await?;
        return Ok(line.map(|line| parse_entry(Stream::Stdout, &line)));
    }

    Ok(body.frame().await?.map(|(number, line)| match number {
        1 => parse_entry(Stream::Stdout, &line),
        _ => parse_entry(Stream::Stderr, &line),
    }))
}

fn parse_entry(stream: Stream, text: &[u8]) -> LogEntry {
    // Keep a line even if it has no valid timestamp.
    let (at_ns, line) = split_timestamp(text).unwrap_or((0, text));
    LogEntry {
        at_ns,
        stream,
        line: line.to_vec(),
    }
}

fn split_timestamp(text: &[u8]) -> Option<(u64, &[u8])> {
    let mut parts = text.splitn(2, |byte| *byte == b' ');
    let time = OffsetDateTime::parse(str::from_utf8(parts.next()?).ok()?, &Rfc3339).ok()?;
    Some((time.unix_timestamp_nanos().try_into().ok()?, parts.next()?))
}

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// Includes the trailing space.
const MAX_TIMESTAMP_LEN: usize = 36;
