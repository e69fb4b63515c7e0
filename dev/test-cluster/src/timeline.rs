//! The log events of all nodes. A failed scenario prints them in the order of time.
#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a part of tests"
)]

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    fmt::{self, Write},
    sync::{LazyLock, Mutex, Once, PoisonError},
    time::Instant,
};

use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    span,
};

/// Older events of a node are dropped.
const MAX_EVENTS_PER_NODE: usize = 1000;

static EVENTS: LazyLock<Mutex<Events>> = LazyLock::new(Mutex::default);

thread_local! {
    /// The node whose daemon the thread runs.
    static NODE: RefCell<String> = const { RefCell::new(String::new()) };
}

#[derive(Default)]
struct Events {
    start: Option<Instant>,
    by_node: BTreeMap<String, VecDeque<(Instant, String)>>,
}

/// Deletes earlier events and records those of the nodes that start from now on.
pub fn start() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| tracing::subscriber::set_global_default(Recorder).unwrap());
    *EVENTS.lock().unwrap_or_else(PoisonError::into_inner) = Events {
        start: Some(Instant::now()),
        by_node: BTreeMap::new(),
    };
}

/// Attributes the events of this thread to a node.
pub(crate) fn enter_node(name: &str) {
    NODE.with_borrow_mut(|node| name.clone_into(node));
}

/// The events of background loops that have returned. The harness notices those that panic.
pub fn unexpected_returns() -> Vec<String> {
    events_with("returned unexpectedly")
}

/// The recorded events of all nodes that contain this text. Each begins with its level.
pub fn events_with(part: &str) -> Vec<String> {
    let events = EVENTS.lock().unwrap_or_else(PoisonError::into_inner);
    events
        .by_node
        .values()
        .flatten()
        .map(|(_, text)| text)
        .filter(|text| text.contains(part))
        .cloned()
        .collect()
}

/// Prints the recorded events of all nodes.
pub fn print() {
    let events = EVENTS.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(start) = events.start else { return };
    let mut lines: Vec<_> = events
        .by_node
        .iter()
        .flat_map(|(node, events)| events.iter().map(move |(at, text)| (*at, node, text)))
        .collect();
    lines.sort();
    println!("timeline of all nodes (seconds since the start of the scenario):");
    for (at, node, text) in lines {
        println!(
            "{:9.3} {node:8} {text}",
            at.duration_since(start).as_secs_f64()
        );
    }
}

/// Records events and ignores spans.
struct Recorder;

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::DEBUG && !metadata.target().starts_with("overlay_linux") // thousands of steps
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut text = format!(
            "{:5} {}:",
            event.metadata().level(),
            event.metadata().target()
        );
        event.record(&mut Fields(&mut text));
        let node = NODE.with_borrow(String::clone);
        let mut events = EVENTS.lock().unwrap_or_else(PoisonError::into_inner);
        let events = events.by_node.entry(node).or_default();
        events.push_back((Instant::now(), text));
        if events.len() > MAX_EVENTS_PER_NODE {
            events.pop_front();
        }
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// Appends the fields of an event.
struct Fields<'a>(&'a mut String);

impl Visit for Fields<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let written = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
        written.unwrap();
    }
}
