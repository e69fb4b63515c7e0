//! Members that are connected over TCP, in one process and in several.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use overlay_raft::tokio::{Raft, Start, TcpTransport, start};
use overlay_raft::{ApplyError, Config, MemberId, ProposeError, RestoreError, StateMachine};
use test_harness::scaled;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_restarted_member_gets_what_it_has_missed() {
    let dir = tempfile::tempdir().unwrap();
    let first = Member::start(1, dir.path());
    let second = Member::start(2, dir.path());
    first
        .raft
        .status()
        .wait_for(|status| status.leader.is_some())
        .await
        .unwrap();
    first
        .raft
        .add_member(id(2), second.addr.clone())
        .await
        .unwrap();
    let index = first.raft.propose(b"a".to_vec()).await.unwrap().index;
    second.raft.wait_applied(index).await.unwrap();
    // With two voters, the leader needs the other one.
    first
        .raft
        .status()
        .wait_for(|status| status.voters.len() == 2)
        .await
        .unwrap();
    let listener = second.shutdown().await;
    let leader = first.raft.clone();
    let proposal = tokio::spawn(async move { leader.propose(b"b".to_vec()).await });
    let second = Member::run(2, dir.path(), listener, Start::Resume);
    let index = proposal.await.unwrap().unwrap().index;
    second.raft.wait_applied(index).await.unwrap();
    assert_eq!(second.raft.with(|lines| lines.0.clone()), ["a", "b"]);
}

/// redisraft#196. The followers do not talk to each other until the leader fails.
#[test]
#[tokio::main(flavor = "current_thread")]
async fn members_that_have_moved_elect_a_leader() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second, third] = cluster(dir.path()).await;

    let _old = second.shutdown().await;
    let second = Member::resume_elsewhere(2, dir.path()).await;
    let _old = third.shutdown().await;
    let third = Member::resume_elsewhere(3, dir.path()).await;
    second.wait_for_address_of(&third).await;

    // After a restart, nothing is left of what the members have learned from messages.
    first.shutdown().await;
    let second = Member::run(2, dir.path(), second.shutdown().await, Start::Resume);
    let _third = Member::run(3, dir.path(), third.shutdown().await, Start::Resume);
    second.raft.propose(b"a".to_vec()).await.unwrap();
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_member_can_move_while_its_log_has_an_old_address_of_the_leader() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second, third] = cluster(dir.path()).await;
    let _old = third.shutdown().await;
    let _old = first.shutdown().await;
    let first = Member::resume_elsewhere(1, dir.path()).await;
    if second.raft.status().borrow().leader == Some(id(2)) {
        second.raft.transfer_leadership(id(1)).await.unwrap();
    }

    let third = Member::resume_elsewhere(3, dir.path()).await;
    third.wait_for_address_of(&first).await;
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_context_can_be_a_host_name() {
    let dir = tempfile::tempdir().unwrap();
    let first = Member::start(1, dir.path());
    let second = Member::start(2, dir.path());

    let name = format!("localhost:{}", first.listener.local_addr().unwrap().port());
    let joined = second.raft.join(second.addr.clone(), id(1), name.into());
    joined.await.unwrap();
}

/// A cluster whose members all move at once stays down.
#[test]
#[tokio::main(flavor = "current_thread")]
async fn members_that_cannot_find_each_other_record_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut old = Vec::new();
    for member in cluster(dir.path()).await {
        old.push(member.shutdown().await);
    }

    let moved = [1, 2, 3].map(|n| Member::run(n, dir.path(), any_listener(), Start::Resume));
    let error = moved[0].raft.read_barrier().await.unwrap_err();
    assert_eq!(error, ProposeError::Timeout);
    assert_eq!(
        moved[0].raft.status().borrow().members[&id(1)],
        context(&old[0])
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_new_member_gets_a_large_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let first = Member::start(1, dir.path());
    first
        .raft
        .status()
        .wait_for(|status| status.leader.is_some())
        .await
        .unwrap();
    for _ in 0..5 {
        first.raft.propose(vec![b'a'; 1 << 20]).await.unwrap();
    }
    let second = Member::start(2, dir.path());
    first
        .raft
        .add_member(id(2), second.addr.clone())
        .await
        .unwrap();
    second
        .raft
        .status()
        .wait_for(|status| status.voters.len() == 2)
        .await
        .unwrap();
    assert_eq!(second.raft.with(|lines| lines.0.len()), 5);
    assert!(second.raft.stats().snapshots_restored >= 1);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_connection_with_an_invalid_length_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(1, dir.path());
    let mut stream = TcpStream::connect(str::from_utf8(&member.addr).unwrap())
        .await
        .unwrap();
    stream.write_all(b"\0\0\0\x04junk").await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    assert!(stream.read_u8().await.is_err());
    member.raft.propose(b"a".to_vec()).await.unwrap();
    assert_eq!(member.raft.stats().malformed, 1);
}

#[test]
fn the_processes_of_the_example_survive_the_loss_of_their_leader() {
    let program = test_harness::example("overlay-raft", "key_value");
    let dir = tempfile::tempdir().unwrap();
    let mut members = [(1, "init"), (2, "join"), (3, "join")]
        .map(|(n, how)| Process::start(&program, dir.path(), n, Some(how)));
    members[0].wait_for("Leader");
    for n in [2, 3] {
        members[0].input(&format!("add {n} {}", process_addr(n)));
        members[0].wait_for(&format!("{n} voters"));
    }
    members[0].input("set color blue");
    members[0].wait_for("stored");
    members[1].input("get color");
    members[1].wait_for("blue");
    members[0].child.kill().unwrap();
    members[0].child.wait().unwrap();
    // The command is stored when one of the others leads.
    members[1].input("set color red");
    members[1].wait_for("stored");
    members[0] = Process::start(&program, dir.path(), 1, None);
    members[0].wait_for_any(&["leader 2", "leader 3"]);
    members[0].input("get color");
    members[0].wait_for("red");

    // Without its disk, it does not create a second cluster.
    members[0].child.kill().unwrap();
    members[0].child.wait().unwrap();
    std::fs::remove_dir_all(dir.path().join("key_value-1")).unwrap();
    let restarted = Command::new(program)
        .args(["1", &process_addr(1)])
        .env("TMPDIR", dir.path())
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&restarted.stderr).contains("was lost"),
        "{restarted:?}"
    );
}

struct Member {
    raft: Raft<Lines>,
    addr: Vec<u8>,
    /// Keeps the port during a restart. Another socket could get it otherwise.
    listener: TcpListener,
    transport: JoinHandle<()>,
}

impl Member {
    /// Member 1 begins a cluster, and the others wait to be added.
    fn start(n: u64, dir: &Path) -> Self {
        let listener = any_listener();
        let how = match n {
            1 => Start::Bootstrap {
                context: context(&listener),
            },
            _ => Start::Join,
        };
        Self::run(n, dir, listener, how)
    }

    /// Restarts a member on another port, and waits until its log has the new address.
    async fn resume_elsewhere(n: u64, dir: &Path) -> Self {
        let member = Self::run(n, dir, any_listener(), Start::Resume);
        member.wait_for_address_of(&member).await;
        member
    }

    async fn wait_for_address_of(&self, other: &Self) {
        let id = other.raft.status().borrow().id;
        let mut status = self.raft.status();
        let is_recorded = status.wait_for(|status| status.members.get(&id) == Some(&other.addr));
        tokio::time::timeout(scaled(TIMEOUT), is_recorded)
            .await
            .expect("the address is never recorded")
            .unwrap();
    }

    fn run(n: u64, dir: &Path, listener: TcpListener, how: Start) -> Self {
        let dir = dir.join(n.to_string());
        let mut config = Config::new(id(n));
        config.context = Some(context(&listener));
        let (raft, outgoing) = start(config, &dir, how, Lines::default()).unwrap();

        listener.set_nonblocking(true).unwrap();
        let copy = tokio::net::TcpListener::from_std(listener.try_clone().unwrap()).unwrap();
        let transport = tokio::spawn(TcpTransport::new(copy).run(raft.clone(), outgoing));

        Self {
            raft,
            addr: context(&listener),
            listener,
            transport,
        }
    }

    async fn shutdown(self) -> TcpListener {
        self.raft.shutdown().await;
        self.transport.await.unwrap();
        self.listener
    }
}

/// Three members that all know that all of them have a vote.
async fn cluster(dir: &Path) -> [Member; 3] {
    let members = [1, 2, 3].map(|n| Member::start(n, dir));
    for member in &members[1..] {
        let joined = member
            .raft
            .join(member.addr.clone(), id(1), members[0].addr.clone());
        joined.await.unwrap();
    }
    for member in &members {
        member.raft.read_barrier().await.unwrap();
    }
    members
}

fn any_listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

fn context(listener: &TcpListener) -> Vec<u8> {
    listener.local_addr().unwrap().to_string().into_bytes()
}

#[derive(Default)]
pub struct Lines(Vec<String>);

impl StateMachine for Lines {
    fn apply(&mut self, _index: u64, command: &[u8]) -> Result<Vec<u8>, ApplyError> {
        self.0.push(String::from_utf8_lossy(command).into_owned());
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.join("\n").into_bytes()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0 = String::from_utf8_lossy(snapshot)
            .lines()
            .map(str::to_owned)
            .collect();
        Ok(())
    }
}

/// A process of the example `key_value`.
struct Process {
    child: Child,
    stdin: ChildStdin,
    stdout: Receiver<String>,
}

impl Process {
    fn start(program: &Path, dir: &Path, n: u64, how: Option<&str>) -> Self {
        let mut command = Command::new(program);
        command
            .args([n.to_string(), process_addr(n)])
            .args(how)
            .env("TMPDIR", dir);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let stdin = child.stdin.take().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, stdout) = channel();
        std::thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });
        Self {
            child,
            stdin,
            stdout,
        }
    }

    fn input(&mut self, line: &str) {
        writeln!(self.stdin, "{line}").unwrap();
    }

    fn wait_for(&self, text: &str) -> String {
        self.wait_for_any(&[text])
    }

    /// The next line that contains one of these texts.
    fn wait_for_any(&self, texts: &[&str]) -> String {
        let mut output = Vec::new();
        while let Ok(line) = self.stdout.recv_timeout(scaled(TIMEOUT)) {
            if texts.iter().any(|text| line.contains(text)) {
                return line;
            }
            output.push(line);
        }
        panic!("no line with {texts:?}: {output:#?}");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A loopback address that other runs of this test do not use.
fn process_addr(n: u64) -> String {
    format!("127.70.{}.{n}:7000", std::process::id() % 250 + 1)
}

fn id(n: u64) -> MemberId {
    MemberId::new(n).unwrap()
}

const TIMEOUT: Duration = Duration::from_secs(20);
