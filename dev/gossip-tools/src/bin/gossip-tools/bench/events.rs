//! The events that the agents have reported.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, timeout_at};

/// An event, with the number of the agent that it is about.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Event {
    /// The agent has started.
    Ready,
    Up(usize),
    Suspect(usize),
    Failed(usize),
    Left(usize),
    /// A user event was received.
    User,
}

/// An event, the agent that reported it, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    pub(crate) observer: usize,
    pub(crate) event: Event,
    pub(crate) at: Instant,
}

#[derive(Debug)]
pub(crate) struct Events {
    reports: UnboundedReceiver<Report>,
    /// The first time that each observer has reported each event.
    times: BTreeMap<Event, BTreeMap<usize, Instant>>,
    killed: BTreeSet<usize>,
    /// Number of reports that an agent has failed that was not killed.
    pub(crate) false_deaths: usize,
    /// Number of suspicions of agents that were not killed.
    pub(crate) false_suspicions: usize,
}

impl Events {
    pub(crate) fn new(reports: UnboundedReceiver<Report>) -> Self {
        Self {
            reports,
            times: BTreeMap::new(),
            killed: BTreeSet::new(),
            false_deaths: 0,
            false_suspicions: 0,
        }
    }

    /// Removes all events. The counters stay.
    pub(crate) fn clear(&mut self) {
        self.receive_all();
        self.times.clear();
    }

    /// From now on, failures of this agent are not false.
    pub(crate) fn set_killed(&mut self, victim: usize) {
        self.receive_all();
        self.killed.insert(victim);
    }

    /// When the observers have reported this event.
    pub(crate) fn times(&self, event: Event) -> impl Iterator<Item = Instant> {
        self.times
            .get(&event)
            .into_iter()
            .flat_map(|observers| observers.values().copied())
    }

    /// Waits until each event was reported by this number of observers. `false`: `end` has come
    /// before.
    pub(crate) async fn wait(&mut self, events: &[Event], observers: usize, end: Instant) -> bool {
        loop {
            self.receive_all();
            if events
                .iter()
                .all(|event| self.times.get(event).map_or(0, BTreeMap::len) >= observers)
            {
                return true;
            }
            match timeout_at(end, self.reports.recv()).await {
                Ok(Some(report)) => self.add(report),
                Ok(None) | Err(_) => return false,
            }
        }
    }

    fn receive_all(&mut self) {
        while let Ok(report) = self.reports.try_recv() {
            self.add(report);
        }
    }

    fn add(&mut self, report: Report) {
        match report.event {
            Event::Failed(subject) if !self.killed.contains(&subject) => self.false_deaths += 1,
            Event::Suspect(subject) if !self.killed.contains(&subject) => {
                self.false_suspicions += 1
            }
            Event::Up(subject) if subject == report.observer => return,
            Event::Ready
            | Event::Up(_)
            | Event::Suspect(_)
            | Event::Failed(_)
            | Event::Left(_)
            | Event::User => {}
        }
        self.times
            .entry(report.event)
            .or_default()
            .entry(report.observer)
            .or_insert(report.at);
    }
}
