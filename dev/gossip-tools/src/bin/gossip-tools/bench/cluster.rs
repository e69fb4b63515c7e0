//! A cluster of agents, and the measurements.

use std::error::Error;
use std::io;
use std::time::Duration;

use rand::RngExt;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{Instant, sleep};

use super::args::ClusterKind;
use super::events::{Event, Events};
use super::process::Process;
use super::usage::{Memory, Usage};

#[derive(Debug)]
pub(crate) struct Cluster {
    /// `None`: the agent has ended.
    agents: Vec<Option<Process>>,
    pub(crate) events: Events,
}

/// How long it took until the observers had reported an event.
#[derive(Debug)]
pub(crate) struct Times {
    /// Seconds, sorted.
    seconds: Vec<f64>,
    /// All observers have reported it.
    pub(crate) is_complete: bool,
}

/// Resources of an idle agent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IdleUsage {
    /// Percent of a core.
    pub(crate) processor: f64,
    /// Per second.
    pub(crate) bytes: f64,
    /// Per second.
    pub(crate) packets: f64,
    pub(crate) memory: Memory,
    /// Suspicions of running members, at all observers.
    pub(crate) false_suspicions: usize,
}

impl Cluster {
    /// Starts the agents, which do not know each other, and waits until all are ready.
    pub(crate) async fn start(kind: ClusterKind, nodes: usize) -> Result<Self, Box<dyn Error>> {
        let (reports, received_reports) = unbounded_channel();
        let starting: Vec<_> = (0..nodes)
            .map(|number| tokio::spawn(Process::start(kind.agent(number), number, reports.clone())))
            .collect();
        let mut agents = Vec::new();
        for process in starting {
            agents.push(Some(process.await??));
        }

        let mut cluster = Self {
            agents,
            events: Events::new(received_reports),
        };
        if !cluster
            .events
            .wait(&[Event::Ready], nodes, Instant::now() + TIMEOUT)
            .await
        {
            return Err(format!("not all of {nodes} agents ({}) are ready", kind.name()).into());
        }

        sleep(Duration::from_secs(1) + Duration::from_millis(10) * u32::try_from(nodes)?).await;
        Ok(cluster)
    }

    /// Ends all agents.
    pub(crate) async fn end(self) {
        for agent in self.agents.into_iter().flatten() {
            agent.end().await;
        }
    }

    /// All agents join the first one at the same time, until all know each other.
    pub(crate) async fn join_all(&mut self) -> io::Result<Times> {
        self.events.clear();
        let start = Instant::now();
        for agent in self.agents.iter_mut().skip(1).flatten() {
            agent.join(0).await?;
        }

        let nodes = self.agents.len();
        let events: Vec<Event> = (0..nodes).map(Event::Up).collect();
        Ok(self.wait(&events, nodes - 1, start, JOIN_TIMEOUT).await)
    }

    /// Measures the resources while nothing happens.
    pub(crate) async fn idle(&mut self, time: Duration) -> IdleUsage {
        self.events.clear();
        let suspicions = self.events.false_suspicions;
        let start = Instant::now();
        let before = self.usage();

        sleep(time).await;

        let time = start.elapsed().as_secs_f64();
        let usage = self.usage().since(before);
        let nodes = self.running() as f64;
        let memory: Vec<Memory> = self.process_ids().filter_map(Memory::of).collect();
        let processes = memory.len().max(1) as f64;
        self.events.clear();

        IdleUsage {
            processor: 100.0 * usage.processor / time / nodes,
            bytes: usage.bytes / time / nodes,
            packets: usage.packets / time / nodes,
            memory: Memory {
                rss: memory.iter().map(|memory| memory.rss).sum::<f64>() / processes,
                pss: memory.iter().map(|memory| memory.pss).sum::<f64>() / processes,
            },
            false_suspicions: self.events.false_suspicions - suspicions,
        }
    }

    /// Kills a random agent, up to two seconds after `pause`, until all others have declared it
    /// dead.
    pub(crate) async fn kill(&mut self, pause: Duration) -> io::Result<Times> {
        // The random delay makes the kill independent of the agents' timers.
        let phase = rand::rng().random_range(0..2000);
        sleep(pause + Duration::from_millis(phase)).await;

        let victim = self.random_agent();
        self.events.clear();
        self.events.set_killed(victim);

        let start = Instant::now();
        if let Some(mut process) = self.take(victim) {
            process.kill()?;
            tokio::spawn(process.end());
        }
        Ok(self
            .wait(&[Event::Failed(victim)], self.running(), start, TIMEOUT)
            .await)
    }

    /// A random agent sends a user event, until all have received it.
    pub(crate) async fn send_event(&mut self) -> io::Result<Times> {
        let sender = self.random_agent();
        self.events.clear();

        let start = Instant::now();
        if let Some(agent) = self.agents.get_mut(sender).and_then(Option::as_mut) {
            agent.send_event().await?;
        }
        Ok(self
            .wait(&[Event::User], self.running(), start, EVENT_TIMEOUT)
            .await)
    }

    /// A random agent leaves, until all others know.
    pub(crate) async fn leave(&mut self) -> io::Result<Times> {
        let leaving = self.random_agent();
        self.events.clear();

        let start = Instant::now();
        let mut agent = self.take(leaving);
        if let Some(agent) = &mut agent {
            agent.leave().await?;
        }

        let times = self
            .wait(&[Event::Left(leaving)], self.running(), start, TIMEOUT)
            .await;
        if let Some(agent) = agent {
            agent.end().await;
        }
        Ok(times)
    }

    pub(crate) fn usage(&self) -> Usage {
        Usage::of(self.process_ids())
    }

    /// The number of running agents.
    pub(crate) fn running(&self) -> usize {
        self.agents.iter().flatten().count()
    }

    fn process_ids(&self) -> impl Iterator<Item = u32> {
        self.agents.iter().flatten().map(|process| process.id)
    }

    fn take(&mut self, number: usize) -> Option<Process> {
        self.agents.get_mut(number)?.take()
    }

    fn random_agent(&self) -> usize {
        let running: Vec<usize> = self
            .agents
            .iter()
            .enumerate()
            .filter(|(_, agent)| agent.is_some())
            .map(|(i, _)| i)
            .collect();
        let index = rand::rng().random_range(0..running.len().max(1));
        running.get(index).copied().unwrap_or_default()
    }

    /// Waits until each event was reported by this number of observers.
    async fn wait(
        &mut self,
        events: &[Event],
        observers: usize,
        start: Instant,
        timeout: Duration,
    ) -> Times {
        let end = start + timeout;
        let is_complete = self.events.wait(events, observers, end).await;

        let mut times: Vec<Instant> = events
            .iter()
            .flat_map(|event| self.events.times(*event))
            .collect();
        if !is_complete {
            times.push(end);
        }
        times.sort();

        let seconds = times
            .iter()
            .map(|at| at.saturating_duration_since(start).as_secs_f64())
            .collect();
        Times {
            seconds,
            is_complete,
        }
    }
}

impl Times {
    pub(crate) fn first(&self) -> f64 {
        self.seconds.first().copied().unwrap_or(f64::NAN)
    }

    pub(crate) fn last(&self) -> f64 {
        self.seconds.last().copied().unwrap_or(f64::NAN)
    }

    pub(crate) fn percentile(&self, percent: usize) -> f64 {
        let index = (self.seconds.len() * percent).div_ceil(100).max(1) - 1;
        self.seconds.get(index).copied().unwrap_or(f64::NAN)
    }
}

const JOIN_TIMEOUT: Duration = Duration::from_secs(300);
/// Agents that gossip has not reached receive the event with the next push/pull: after up to 90 s
/// with 100 members, and up to 150 s with 300.
const EVENT_TIMEOUT: Duration = Duration::from_secs(160);
const TIMEOUT: Duration = Duration::from_secs(60);
