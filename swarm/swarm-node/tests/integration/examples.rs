//! The examples work.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::disallowed_types,
    clippy::disallowed_methods,
    missing_docs,
    reason = "tests"
)]

use std::fs::{self, File};
use std::io::read_to_string;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use overlay_lab::Lab;

#[test]
fn each_node_of_the_example_answers_twice() {
    let Some(program) = example("functions") else {
        return;
    };
    let output = Command::new("timeout")
        .arg("60")
        .arg(program)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let answers = String::from_utf8(output.stdout).unwrap();
    let expected = (0..6).map(|i| format!("192.0.2.{}:8080: greeter.", i % 3 + 1));
    assert_eq!(answers.lines().count(), 6, "{answers}");
    assert!(
        answers
            .lines()
            .zip(expected)
            .all(|(line, start)| line.starts_with(&start)),
        "{answers}"
    );
}

#[test]
fn the_example_of_the_readme_makes_a_swarm_of_two_hosts() {
    let (_, code) = include_str!("../examples/greeter.rs")
        .split_once("\n\n")
        .unwrap();
    assert!(include_str!("../README.md").contains(code));
    let Some(program) = example("greeter") else {
        return;
    };
    if !nix::unistd::geteuid().is_root() {
        return println!("skipped: needs root");
    }
    let (mut lab, mut args, mut nodes) = (Lab::new().unwrap(), Vec::new(), Vec::new());
    let client = lab
        .add_host("client", &["192.0.2.9/24".parse().unwrap()])
        .unwrap();
    for number in 1..=2 {
        let host = lab
            .add_host(
                &format!("node{number}"),
                &[format!("192.0.2.{number}/24").parse().unwrap()],
            )
            .unwrap();
        let dir = tempfile::tempdir().unwrap();
        let (mut command, output) = (Command::new(&program), dir.path().join("output"));
        command
            .args(&args)
            .current_dir(&dir)
            .stdout(File::create(&output).unwrap());
        let (process, addr) = (host.spawn(command).unwrap(), host.addr());
        nodes.push((process, host, dir));
        let answer = retry(|| {
            client
                .run(|| read_to_string(TcpStream::connect((addr, 8080))?))
                .ok()?
                .ok()
        });
        assert!(answer.contains(" greets 192.0.2.9:"), "{answer}");
        if number == 1 {
            let token = retry(|| {
                Some(
                    fs::read_to_string(&output)
                        .ok()?
                        .split_whitespace()
                        .last()?
                        .to_owned(),
                )
            });
            args = vec!["192.0.2.1:2377".to_owned(), token];
        }
    }
}

fn example(name: &str) -> Option<PathBuf> {
    let program = std::env::current_exe()
        .ok()?
        .parent()?
        .parent()?
        .join("examples")
        .join(name);
    if !program.exists() {
        println!("skipped: build the example first, with `cargo test -p swarm-node`");
    }
    program.exists().then_some(program)
}

fn retry<T>(attempt: impl Fn() -> Option<T>) -> T {
    let mut pauses = (0..300).map(|_| std::thread::sleep(Duration::from_millis(100)));
    pauses.find_map(|()| attempt()).unwrap()
}
