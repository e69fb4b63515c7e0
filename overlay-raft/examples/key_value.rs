//! A replicated key-value store of three processes. Start each one in its own terminal:
//!
//! ```sh
//! cargo run -p overlay-raft --example key_value -- 1 127.0.0.1:7001 init
//! cargo run -p overlay-raft --example key_value -- 2 127.0.0.1:7002 join
//! cargo run -p overlay-raft --example key_value -- 3 127.0.0.1:7003 join
//! ```
//!
//! Then type commands into the first terminal: `add 2 127.0.0.1:7002`, `add 3 127.0.0.1:7003`,
//! `set color blue`. Type `get color` into another one. Stop the first process with Ctrl+C: another
//! member leads, and `set` works there. Then start the first process again, without `init`.
use std::collections::BTreeMap;
use std::error::Error;
use std::{env, str};

use overlay_raft::tokio::{Raft, Start, TcpTransport, start};
use overlay_raft::{ApplyError, Config, MemberId, RestoreError, StateMachine, Status};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::net::TcpListener;

#[derive(Default)]
struct Store(BTreeMap<String, String>);

impl StateMachine for Store {
    fn apply(&mut self, _index: u64, command: &[u8]) -> Result<Vec<u8>, ApplyError> {
        if let Some((key, value)) = str::from_utf8(command)
            .ok()
            .and_then(|text| text.split_once(' '))
        {
            self.0.insert(key.to_owned(), value.to_owned());
        }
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
        snapshot
            .split(|byte| *byte == b'\n')
            .for_each(|line| drop(self.apply(0, line)));
        Ok(())
    }
}

#[tokio::main]
#[allow(clippy::print_stdout, reason = "an example prints")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = env::args().skip(1).collect();
    // The operator decides, not the directory: a member that has lost it must not create a second
    // cluster.
    let (id, addr, how) = match &args[..] {
        [id, addr] => (id, addr, Start::Resume),
        [id, addr, how] if how == "init" => (
            id,
            addr,
            Start::Bootstrap {
                context: addr.clone().into(),
            },
        ),
        [id, addr, how] if how == "join" => (id, addr, Start::Join),
        _ => {
            println!(
                "arguments: ID ADDRESS, and at the first start `init` or `join`. For example: 1 127.0.0.1:7001 init"
            );
            return Ok(());
        }
    };
    let (id, listener) = (id.parse::<MemberId>()?, TcpListener::bind(addr).await?);
    let dir = env::temp_dir().join(format!("key_value-{id}"));
    println!("member {id}: {how:?}, log in {}", dir.display());
    let (raft, outgoing) = start(Config::new(id), &dir, how, Store::default())
        .map_err(|error| format!("{error} (a new member needs `init` or `join`)"))?;
    tokio::spawn(TcpTransport::new(listener).run(raft.clone(), outgoing));
    tokio::spawn(print_changes(raft.clone()));
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        match execute(&raft, &line).await {
            Ok(reply) => println!("{reply}"),
            Err(error) => println!("error: {error}"),
        }
    }
    raft.shutdown().await;
    Ok(())
}

async fn execute(raft: &Raft<Store>, line: &str) -> Result<String, Box<dyn Error>> {
    Ok(match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["set", key, value] => {
            let applied = raft.propose(format!("{key} {value}").into()).await?;
            format!("stored at index {}", applied.index)
        }
        ["get", key] => {
            raft.read_barrier().await?;
            raft.with(|store| store.0.get(key).cloned())
                .ok_or("no such key")?
        }
        ["add", id, addr] => format!(
            "added at index {}",
            raft.add_member(id.parse()?, addr.into()).await?
        ),
        ["remove", id] => format!(
            "removed at index {}",
            raft.remove_member(id.parse()?).await?
        ),
        _ => "commands: set KEY VALUE, get KEY, add ID ADDRESS, remove ID".to_owned(),
    })
}

#[allow(clippy::print_stdout, reason = "an example prints")]
async fn print_changes(raft: Raft<Store>) {
    let (mut status, mut printed) = (raft.status(), String::new());
    loop {
        let Status {
            id,
            role,
            leader,
            voters,
            ..
        } = status.borrow_and_update().clone();
        let leader = leader.map_or("none".to_owned(), |leader| leader.to_string());
        let line = format!(
            "member {id}: {role:?}, leader {leader}, {} voters",
            voters.len()
        );
        if line != printed {
            println!("{line}");
            printed = line;
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}
