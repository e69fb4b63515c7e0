//! The commands of the project's README and of this crate's work as printed.
//!
//! Blocks marked `sh` are run by a shell, those marked `console` line by line and with the printed
//! output, in which `…` stands for any text. Only `cargo` is replaced, because the programs are
//! already built.

use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::time::Duration;

use overlay_lab::Lab;
use overlay_linux::netns::NetNs;
use swarm_node::LeaveOptions;
use test_harness::{example, wait_until};

use crate::common::{Cluster, CommandOutput, User, UserSession};
use crate::documented::documented_commands;
use crate::readme_example::serve;

const README: &str = include_str!("../../../README.md");
const DAEMON_README: &str = include_str!("../../README.md");

/// Makes `cargo run` use the binaries that are already built. Any other use of `cargo` is an error.
const PRELUDE: &str = r#"
set -e
cargo() {
    case "$*" in
    "run --bin swarm-bin -- "*)
        mkdir -p target/debug
        ln -s "$SWARM_BIN" target/debug/swarm-bin
        shift 4
        target/debug/swarm-bin "$@" ;;
    "run -p "*" --example "*) "./$3-$5" ;;
    *) return 1 ;;
    esac
}
"#;

/// A machine with empty directories, to which a release has been copied. Its `systemctl` starts the
/// program that the installed unit names.
const NEW_MACHINE: &str = r#"
set -e
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/lib
mkdir -p /run/release /run/root/usr/bin /run/root/etc/systemd/system
PATH=/run/root/usr/bin:$PATH
cd /run/release
ln -s "$SWARM_BIN" swarm-bin-0.4.0-linux-amd64
ln -s "$REPOSITORY/contrib" contrib
sha256sum swarm-bin-* >SHA256SUMS
systemctl() {
    test "$*" = "enable --now swarm-bin"
    program=$(sed -n 's/^ExecStart=\([^ ]*\) .*/\1/p' /run/root/etc/systemd/system/swarm-bin.service)
    test -x "/run/root$program"
    "/run/root$program" daemon &
    until swarm-bin -H unix:///run/swarm-bin.sock info >/dev/null 2>&1; do sleep 1; done
}
"#;
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

#[test(namespaces)]
fn the_rust_example_publishes_a_port() {
    let code = include_str!("readme_example.rs");
    assert!(README.contains(&format!("```rust\n{code}```")));

    let mut lab = Lab::new().unwrap();
    let host = lab
        .add_host("host", &["192.0.2.1/24".parse().unwrap()])
        .unwrap();
    let client = lab
        .add_host("client", &["192.0.2.9/24".parse().unwrap()])
        .unwrap();
    host.netns().enter().unwrap();

    let dir = tempfile::tempdir().unwrap();
    let netns = dir.path().join("netns");
    let container = NetNs::create().unwrap();
    container.pin(&netns).unwrap();
    let server = container
        .run(|| TcpListener::bind("0.0.0.0:80"))
        .unwrap()
        .unwrap();

    let tokio = tokio::runtime::Runtime::new().unwrap();
    let node = tokio
        .block_on(serve(&dir.path().join("data"), &netns))
        .unwrap();
    let port: std::net::SocketAddr = "192.0.2.1:8080".parse().unwrap();
    wait_until("the client connects", Duration::from_secs(20), || {
        let connected = client.run(|| TcpStream::connect_timeout(&port, Duration::from_secs(1)));
        connected.unwrap().is_ok()
    });
    let (_, peer) = server.accept().unwrap();
    assert_eq!(peer.ip().to_string(), "192.0.2.9");

    tokio
        .block_on(node.leave(LeaveOptions::default().force()))
        .unwrap();
    NetNs::unpin(&netns).unwrap();
}

#[test(slow, programs("docker", "curl"))]
fn the_first_steps_and_the_docker_commands_work_as_printed() {
    let session = UserSession::start(User::current());
    let demo = code_blocks(README, "sh", "## Try it")[0];
    assert_eq!(code_blocks(DAEMON_README, "sh", "## Try the demo"), [demo]);

    let output = run_script(&session, demo);
    run_script(
        &session,
        README
            .split('`')
            .find(|code| code.ends_with("swarm-bin doctor"))
            .unwrap(),
    );
    assert!(output.contains("http://localhost:"), "{output}");

    let page = output
        .split_whitespace()
        .rfind(|word| word.starts_with("http://"))
        .unwrap();
    let html = run_script(&session, &format!("curl -fsSL --noproxy '*' '{page}'"));
    assert!(html.contains("assets/app.js"), "{html}");

    let master = output
        .lines()
        .find_map(|line| line.trim().strip_prefix("export DOCKER_HOST="))
        .unwrap();
    for block in code_blocks(DAEMON_README, "console", "## Use it with the Docker CLI") {
        for command in documented_commands(block, "$ ") {
            // Lists show new tasks a little later.
            if command.line.contains(" ls") {
                wait_until(command.line, Duration::from_secs(20), || {
                    command.matches(&docker(&session, master, command.line))
                });
            } else {
                let output = docker(&session, master, command.line);
                assert!(command.matches(&output), "{command:?}\n{output}");
            }
        }
    }
    run_script(
        &session,
        &code_blocks(DAEMON_README, "sh", "## Use it with the Docker CLI").join("\n"),
    );
}

#[test]
fn the_examples_run_as_printed() {
    let session = UserSession::start(User::current());
    let commands = code_blocks(README, "sh", "## The crates").concat();

    // This one is a package of its own, whose test runs it.
    let commands = commands.strip_prefix("cargo run -p five-crates\n").unwrap();
    for line in commands.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let ["cargo", "run", "-p", package, "--example", name] = words[..] else {
            panic!("does not run an example: {line}");
        };
        let link = session.home.join(format!("{package}-{name}"));
        symlink(example(package, name), link).unwrap();
    }

    let output = run_script(&session, commands);
    assert!(output.contains("web-2 answers"), "{output}");
}

#[test]
fn there_are_no_commands_besides_the_tested_ones() {
    let count =
        |page: &str| page.matches("\n```sh\n").count() + page.matches("\n```console\n").count();
    assert_eq!([README, DAEMON_README].map(count), [3, 3]);
}

#[test]
fn the_test_command_is_the_one_of_ci() {
    let [_demo, command] = code_blocks(README, "sh", "## Try it")[..] else {
        panic!("two blocks of commands")
    };
    let script = include_str!("../../../.ci/run");
    assert!(script.contains(&format!("\nlogged {}", command.trim())));
}

#[test(slow, root, programs("docker", "nsenter"))]
fn the_commands_for_real_machines_work_as_printed() {
    let cluster = Cluster::start(User::Root, 2);
    let page = include_str!("../../../docs/handbook/machines.md");
    let [_package, install, init] = code_blocks(page, "sh", "## Install")[..] else {
        panic!("three blocks of commands")
    };

    // The node shares `/usr` and `/etc` with the machine that runs the tests, so install elsewhere.
    let install = install
        .replace(" /usr/", " /run/root/usr/")
        .replace(" /etc/", " /run/root/etc/");
    let script = format!(
        "SWARM_BIN='{}' REPOSITORY='{REPOSITORY}'\n{NEW_MACHINE}{install}\n{init}\n\
         docker swarm leave --force\nkill $!\nwait\n",
        cluster.session().program.display(),
    );
    let output = cluster
        .session()
        .run_on_node(cluster.nodes[0].pid, &["sh", "-c", &script])
        .expect_success();
    assert!(output.contains("swarm join --token SWMTKN-1-"), "{output}");
}

#[test]
fn links_to_files_are_correct() {
    for (folder, page) in [(".", README), ("swarm-bin", DAEMON_README)] {
        for rest in page.split("](").skip(1) {
            let link = rest.split(')').next().unwrap();
            let path = link.split('#').next().unwrap();
            assert!(
                link.starts_with("https://")
                    || std::fs::exists(format!("{REPOSITORY}/{folder}/{path}")).unwrap(),
                "{link}"
            );
        }
    }
}

fn run_script(session: &UserSession, commands: &str) -> String {
    let script = format!("{PRELUDE}{commands}");
    let mut shell = session.command("sh");
    shell.env("SWARM_BIN", &session.program);
    CommandOutput::run(shell.args(["-c", &script])).expect_success()
}

fn docker(session: &UserSession, docker_host: &str, line: &str) -> String {
    let mut shell = session.command("sh");
    CommandOutput::run(shell.args(["-c", line]).env("DOCKER_HOST", docker_host)).expect_success()
}

/// The code blocks with this language in a section of the page.
fn code_blocks<'a>(page: &'a str, language: &str, section: &str) -> Vec<&'a str> {
    let (_, section) = page.split_once(section).unwrap();
    let section = section.split("\n## ").next().unwrap();
    let blocks = section.split("\n```").skip(1).step_by(2);
    let found: Vec<&str> = blocks
        .filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'))
        .collect();
    assert!(!found.is_empty(), "no `{language}` block in {section}");
    found
}
