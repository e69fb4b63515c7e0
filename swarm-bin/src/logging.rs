//! The daemon's log, written to standard error.

use std::io::{self, Write};

use clap::ValueEnum;
use swarm_client::api::with_own_commands;
use swarm_client::escape;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::Layer as _;
use tracing_subscriber::filter::{FilterExt as _, LevelFilter, Targets, filter_fn};
use tracing_subscriber::fmt;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// What the daemon logs, and in which format.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LogArgs {
    /// Least severe level to log: error, warn, info, debug or trace; also per module, such as
    /// info,swarm_node=debug [default: $RUST_LOG, or info]
    #[arg(long, value_name = "LEVEL",  value_parser = parse_log_level)]
    log_level: Option<Targets>,
    /// Format of log lines
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t)]
    log_format: LogFormat,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, ValueEnum)]
enum LogFormat {
    /// For people
    #[default]
    Text,
    /// One JSON object per line
    Json,
}

/// Writes each event as exactly one line without control characters, so that text from other nodes
/// or from specifications can neither forge an event nor control the reader's terminal.
///
/// The formatter passes a whole event to each `write`, with the line break at its end.
struct EscapingWriter<W> {
    output: W,
    prefix: &'static str,
}

/// Creates the writer for each event.
struct Destination<F> {
    output: F,
    is_journal: bool,
}

impl LogArgs {
    /// Sends all `tracing` events of this process to standard error. Call it once.
    pub(crate) fn init(mut self) {
        let variable = std::env::var_os("RUST_LOG").unwrap_or_default();
        let applied = self.default_to(variable.to_string_lossy().trim());
        self.subscriber(io::stderr, is_journal()).init();

        // The variable may be meant for another program, so it must not keep the daemon from starting.
        if let Err(error) = applied {
            tracing::warn!(%error, "ignoring RUST_LOG");
        }
    }

    fn default_to(&mut self, filter: &str) -> Result<(), String> {
        if self.log_level.is_none() && !filter.is_empty() {
            self.log_level = Some(parse_log_level(filter)?);
        }
        Ok(())
    }

    fn subscriber<W: Write + 'static>(
        self,
        output: impl Fn() -> W + Send + Sync + 'static,
        is_journal: bool,
    ) -> impl Subscriber + Send + Sync {
        let layer = fmt::layer()
            .with_ansi(false)
            .with_writer(Destination { output, is_journal });
        let layer = match self.log_format {
            // The journal adds its own timestamp.
            LogFormat::Text if is_journal => layer.without_time().boxed(),
            LogFormat::Text => layer.boxed(),
            LogFormat::Json => layer.json().flatten_event(true).boxed(),
        };

        // A daemon has only one node, so that span would add the same text to every line.
        let without_node =
            filter_fn(|metadata| metadata.name() != "node").with_max_level_hint(Level::TRACE);
        let levels = self
            .log_level
            .unwrap_or_else(|| Targets::new().with_default(Level::INFO));
        tracing_subscriber::registry().with(layer.with_filter(levels.and(without_node)))
    }
}

impl<W: Write, F: Fn() -> W> fmt::MakeWriter<'_> for Destination<F> {
    type Writer = EscapingWriter<W>;

    fn make_writer(&self) -> Self::Writer {
        EscapingWriter {
            output: (self.output)(),
            prefix: "",
        }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self::Writer {
        let prefix = if self.is_journal {
            priority(*event.level())
        } else {
            ""
        };
        EscapingWriter {
            output: (self.output)(),
            prefix,
        }
    }
}

impl<W: Write> Write for EscapingWriter<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = with_own_commands(&String::from_utf8_lossy(event));
        let mut line = escape::single_line(text.strip_suffix('\n').unwrap_or(&text));
        line.insert_str(0, self.prefix);
        line.push('\n');

        self.output.write_all(line.as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Returns the prefix for a fatal error on standard error, which makes the journal record it with error priority.
pub(crate) fn error_prefix() -> &'static str {
    if is_journal() {
        priority(Level::ERROR)
    } else {
        ""
    }
}

/// Whether standard error goes to the journal. `JOURNAL_STREAM` is inherited across redirections, so the
/// device and inode in it have to match.
fn is_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    nix::sys::stat::fstat(io::stderr())
        .is_ok_and(|stat| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// The prefix from which the journal takes a line's priority; see `sd-daemon(3)`.
fn priority(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

/// Rejects a misspelt level, which [`Targets`] would take for the name of a module.
fn parse_log_level(text: &str) -> Result<Targets, String> {
    // `Targets` would read an empty part as `error`, and a space as part of a name.
    let parts: Vec<&str> = text
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .collect();
    for part in &parts {
        // The names of all our crates have an underscore, and no level has one.
        if !part.contains(['=', '_', ':']) && part.parse::<LevelFilter>().is_err() {
            return Err(format!("{part:?} is neither a level nor MODULE=LEVEL"));
        }
    }
    parts
        .join(",")
        .parse::<Targets>()
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(Debug, clap::Parser)]
    struct CommandLine {
        #[command(flatten)]
        log: LogArgs,
    }

    #[test]
    fn an_event_is_one_line_without_control_characters() {
        let hostile = "a\x1b[2J\r\nFORGED\u{9b}\u{202e}\n";
        for format in ["text", "json"] {
            let (reader, writer) = io::pipe().unwrap();
            let args = CommandLine::parse_from(["x", "--log-format", format]).log;
            let subscriber = args.subscriber(move || writer.try_clone().unwrap(), false);
            tracing::subscriber::with_default(subscriber, || {
                let _span = tracing::info_span!("session", node = %hostile).entered();
                tracing::warn!(error = %hostile, "{hostile}");
            });

            let log = io::read_to_string(reader).unwrap();
            let line = log.strip_suffix('\n').unwrap();
            assert!(line.chars().all(|c| matches!(c, ' '..='~')), "{line:?}");
            if format == "json" {
                let event: serde_json::Value = serde_json::from_str(line).unwrap();
                assert_eq!(event["error"], hostile);
            }
        }
    }

    #[test]
    fn levels_are_set_for_all_modules_or_for_single_ones() {
        assert!(
            parse_log_level("debug,")
                .unwrap()
                .would_enable("swarm_node::unstable::manager", &Level::DEBUG)
        );
        let mixed = CommandLine::parse_from(["x", "--log-level", "warn, swarm_node=debug"])
            .log
            .log_level
            .unwrap();
        assert!(mixed.would_enable("swarm_node::unstable::manager", &Level::DEBUG));
        assert!(!mixed.would_enable("overlay_gossip", &Level::INFO));
        assert!(
            parse_log_level("swarm_node")
                .unwrap()
                .would_enable("swarm_node", &Level::TRACE)
        );
        for text in ["loud", "swarm_node=loud"] {
            assert!(
                CommandLine::try_parse_from(["x", "--log-level", text]).is_err(),
                "{text}"
            );
        }
    }
}
