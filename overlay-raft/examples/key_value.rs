//! A key-value store replicated across three processes. Start each one in its own terminal:
//!
//! ```sh
//! cargo run -p overlay-raft --example key_value -- 1 127.0.0.1:7001 init
//! cargo run -p overlay-raft --example key_value -- 2 127.0.0.1:7002 join 1 127.0.0.1:7001
//! cargo run -p overlay-raft --example key_value -- 3 127.0.0.1:7003 join 1 127.0.0.1:7001
//! ```
//!
//! Type `set color blue` in one terminal and `get color` in another. If you stop the first process
//! with Ctrl+C, another member becomes the leader and `set` keeps working. To bring it back, start
//! it without `init`. A member started with just `join` waits until you `add` it from another one.
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::collections::BTreeMap;
use std::env;
use std::error::Error;

use overlay_raft::tokio::{Raft, Start, TcpTransport, start};
use overlay_raft::{ApplyError, Config, MemberId, RestoreError, StateMachine};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::net::TcpListener;

/// A command is `KEY VALUE`. A snapshot has one such line for each key.
#[derive(Default)]
struct Store(BTreeMap<String, String>);

impl Store {
    fn set(&mut self, line: &str) {
        if let Some((key, value)) = line.split_once(' ') {
            self.0.insert(key.to_owned(), value.to_owned());
        }
    }
}

impl StateMachine for Store {
    fn apply(&mut self, _index: u64, command: &[u8]) -> Result<Vec<u8>, ApplyError> {
        self.set(&String::from_utf8_lossy(command));
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0
            .iter()
            .map(|(key, value)| format!("{key} {value}\n"))
            .collect::<String>()
            .into_bytes()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0.clear();
        for line in String::from_utf8_lossy(snapshot).lines() {
            self.set(line);
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = env::args().skip(1).collect();
    let [id, addr, rest @ ..] = &args[..] else {
        println!("{USAGE}");
        return Ok(());
    };
    let id: MemberId = id.parse()?;

    // Bootstrap only when asked to. If an empty directory were enough, a member that lost its disk
    // would start a second cluster.
    let context = addr.clone().into_bytes();
    let how = match rest {
        [] => Start::Resume,
        [word] if word == "init" => Start::Bootstrap { context },
        [word] | [word, _, _] if word == "join" => Start::Join,
        _ => return Err(USAGE.into()),
    };

    let listener = TcpListener::bind(addr).await?;
    let dir = env::temp_dir().join(format!("key_value-{id}"));
    println!("member {id}: {how:?}, log in {}", dir.display());
    let mut config = Config::new(id);
    config.context = Some(addr.as_str().into());
    let (raft, outgoing) = start(config, &dir, how, Store::default())
        .map_err(|error| format!("{error} (a new member needs `init` or `join`)"))?;
    tokio::spawn(TcpTransport::new(listener).run(raft.clone(), outgoing));
    tokio::spawn(print_changes(raft.clone()));
    if let [_, peer, peer_addr] = rest {
        raft.join(
            addr.as_str().into(),
            peer.parse()?,
            peer_addr.as_str().into(),
        )
        .await?;
    }

    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        if let Err(error) = execute(&raft, &line).await {
            println!("error: {error}");
        }
    }

    raft.shutdown().await;
    Ok(())
}

async fn execute(raft: &Raft<Store>, line: &str) -> Result<(), Box<dyn Error>> {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words[..] {
        ["set", key, value] => {
            let applied = raft.propose(format!("{key} {value}").into()).await?;
            println!("stored at index {}", applied.index);
        }
        ["get", key] => {
            // Without the barrier, a follower could return a stale value.
            raft.read_barrier().await?;
            let value = raft.with(|store| store.0.get(key).cloned());
            println!("{}", value.ok_or("no such key")?);
        }
        ["add", id, addr] => {
            let index = raft.add_member(id.parse()?, addr.into()).await?;
            println!("added at index {index}");
        }
        ["remove", id] => {
            let index = raft.remove_member(id.parse()?).await?;
            println!("removed at index {index}");
        }
        _ => println!("commands: set KEY VALUE, get KEY, add ID ADDRESS, remove ID"),
    }
    Ok(())
}

async fn print_changes(raft: Raft<Store>) {
    let mut changes = raft.status();
    let mut printed = String::new();

    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let status = changes.borrow_and_update().clone();
        let leader = status.leader.map_or("none".to_owned(), |id| id.to_string());
        let voters = status.voters.len();

        let line = format!("{:?}, leader {leader}, {voters} voters", status.role);
        if line != printed {
            println!("member {}: {line}", status.id);
            printed = line;
        }
    }
}

const USAGE: &str =
    "arguments: ID ADDRESS, and at the first start `init` or `join [PEER-ID PEER-ADDRESS]`";
