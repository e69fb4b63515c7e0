//! `swarm-bin events`

use http_body_util::BodyExt as _;
use swarm_api::Event;
use swarm_state::spec::parse_duration;
use time::OffsetDateTime;

use super::list::FilterArgs;
use super::{ClientError, OutputArgs};
use crate::api::Client;
use crate::{clock, escape};

/// Streams changes to nodes, services and networks
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Examples:
  swarm-bin events --filter type=node
  swarm-bin events --since 10m --until 1s --json")]
pub struct EventsArgs {
    /// Includes past events, from a Unix timestamp or a relative time such as 10m
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<u64>,
    /// Stops at this time, in the same format as --since
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<u64>,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl EventsArgs {
    /// Prints events until the daemon ends the stream.
    ///
    /// # Errors
    ///
    /// The daemon does not answer, rejects a filter, or the connection breaks.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        let mut path = format!("/events?{}", self.filter.query(&[]));
        path.extend(self.since.map(|time| format!("&since={time}")));
        path.extend(self.until.map(|time| format!("&until={time}")));
        let mut body = client.stream(&path).await?;

        // Each event is one line, but the chunks of the HTTP body may end anywhere.
        let mut pending = Vec::new();
        while let Some(chunk) = body.frame().await {
            if let Some(data) = chunk.map_err(broken)?.data_ref() {
                pending.extend_from_slice(data);
            }

            while let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = pending.drain(..=end).collect();
                let event = serde_json::from_slice(&line).map_err(broken)?;
                self.output.print(&event, describe);
            }
            if pending.len() > MAX_EVENT_LEN {
                return Err(broken("an event is too long"));
            }
        }
        Ok(())
    }
}

/// Returns seconds since 1970.
fn parse_time(text: &str) -> Result<u64, &'static str> {
    if let Ok(seconds) = text.parse() {
        return Ok(seconds);
    }

    let age =
        parse_duration(text).map_err(|_| "expected a Unix time, or a duration such as 10m")?;
    Ok(clock::unix_seconds().saturating_sub(age.as_secs()))
}

/// The format of `docker events`, with whole seconds in UTC.
fn describe(event: &Event) -> String {
    let time =
        OffsetDateTime::from_unix_timestamp(event.time).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (hour, minute, second) = time.time().as_hms();

    let attributes: Vec<String> = event
        .actor
        .attributes
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();

    escape::single_line(&format!(
        "{}T{hour:02}:{minute:02}:{second:02}Z {} {} {} ({})",
        time.date(),
        event.kind,
        event.action,
        event.actor.id,
        attributes.join(", ")
    ))
}

fn broken(reason: impl ToString) -> ClientError {
    ClientError::Events {
        reason: reason.to_string(),
    }
}

const MAX_EVENT_LEN: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn an_event_is_one_line() {
        let event = serde_json::json!({
            "Type": "node", "Action": "update", "time": 86_461,
            "Actor": {"ID": "n1", "Attributes": {"name": "a\nb", "state.new": "down"}},
        });
        let expected = "1970-01-02T00:01:01Z node update n1 (name=a\\nb, state.new=down)";
        assert_eq!(describe(&from_value(event).unwrap()), expected);
    }
}
