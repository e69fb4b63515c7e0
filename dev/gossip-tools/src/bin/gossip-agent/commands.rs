//! Commands from standard input.

use std::collections::BTreeMap;
use std::error::Error;

use overlay_gossip::serf::{Query, ReceivedQuery};
use overlay_gossip::tokio::Agent;
use overlay_gossip::{Event, NetworkId, NodeName, Phase, serf};

use crate::report::{print_members, print_query, print_records};

pub(crate) struct Commands {
    agent: Agent,
    /// The last received query of each name.
    queries: BTreeMap<String, ReceivedQuery>,
}

impl Commands {
    pub(crate) fn new(agent: Agent) -> Self {
        Self {
            agent,
            queries: BTreeMap::new(),
        }
    }

    /// Stores received queries for the command `answer`.
    pub(crate) fn on_event(&mut self, event: Event) {
        if let Event::Serf(serf::Event::Query(query)) = event {
            if self.queries.len() >= MAX_QUERIES && !self.queries.contains_key(&query.name) {
                self.queries.pop_first();
            }
            self.queries.insert(query.name.clone(), query);
        }
    }

    pub(crate) async fn run(&mut self, line: &str) -> Result<(), Box<dyn Error>> {
        let (command, args) = split_word(line.trim());
        let (first, rest) = split_word(args);
        match (command, first, rest) {
            ("", _, _) => {}
            ("members", "", _) => print_members(&self.agent.members()),
            ("event", name, text) if !name.is_empty() => {
                self.agent.send_event(name, text.to_owned().into(), false)?;
            }
            ("query", name, options) if !name.is_empty() => {
                let id = self.agent.query(parse_query(name, options)?).await?;
                print_query(id);
            }
            ("answer", name, text) if !name.is_empty() => {
                let query = self
                    .queries
                    .remove(name)
                    .ok_or_else(|| format!("no query {name} was received"))?;
                self.agent.respond_to_query(query, text.to_owned().into());
            }
            ("join", peer, _) if !peer.is_empty() => {
                for peer in args.split_whitespace() {
                    self.agent.join(vec![
                        peer.parse().map_err(|_| format!("{peer} is not IP:PORT"))?,
                    ]);
                }
            }
            ("join-network", network, "") => self.agent.join_network(NetworkId::new(network)?),
            ("leave-network", network, "") => self.agent.leave_network(NetworkId::new(network)?),
            ("publish", path, record) if !record.is_empty() => {
                let (key, value) = split_word(record);
                self.publish(path, key, Phase::Ready, value).await?;
            }
            ("withdraw", path, key) if !key.is_empty() => {
                self.publish(path, key, Phase::Gone, "").await?;
            }
            ("records", path, "") if !path.is_empty() => {
                let (network, table) = parse_table(path)?;
                print_records(&network, table, &self.agent.records(&network, table));
            }
            _ => return Err(USAGE.into()),
        }
        Ok(())
    }

    async fn publish(
        &self,
        path: &str,
        key: &str,
        phase: Phase,
        value: &str,
    ) -> Result<(), Box<dyn Error>> {
        let (network, table) = parse_table(path)?;
        Ok(self
            .agent
            .try_publish(network, table, key, phase, value.to_owned().into())
            .await?)
    }
}

/// Parses `NETWORK` or `NETWORK/TABLE`.
fn parse_table(path: &str) -> Result<(NetworkId, &str), Box<dyn Error>> {
    let (network, table) = path.split_once('/').unwrap_or((path, "endpoints"));
    Ok((NetworkId::new(network)?, table))
}

/// Parses `[PAYLOAD] [--node NAME]... [--tag KEY=PATTERN]...`.
fn parse_query(name: &str, options: &str) -> Result<Query, Box<dyn Error>> {
    let mut query = Query {
        ack: true,
        ..Query::new(name, "")
    };
    let mut payload = Vec::new();
    let mut words = options.split_whitespace();
    while let Some(word) = words.next() {
        match word {
            "--node" => query
                .nodes
                .push(NodeName::new(words.next().ok_or("--node needs a name")?)?),
            "--tag" => {
                let tag = words.next().and_then(|tag| tag.split_once('='));
                let (key, pattern) = tag.ok_or("--tag needs KEY=PATTERN")?;
                query.tags.insert(key.to_owned(), pattern.to_owned());
            }
            word => payload.push(word),
        }
    }
    query.payload = payload.join(" ").into();
    Ok(query)
}

fn split_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

const MAX_QUERIES: usize = 64;

const USAGE: &str = "commands are: members, join, event, query, answer, join-network, leave-network, publish, withdraw, \
                     records, leave (see --help)";
