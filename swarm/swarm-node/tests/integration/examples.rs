//! The examples work.

use std::fs::{self, File};
use std::io::read_to_string;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use overlay_lab::Lab;
use test_harness::{example, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test(slow, namespaces)]
fn each_node_of_the_example_answers_twice() {
    let program = example("swarm-node", "functions");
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

#[test(slow, namespaces)]
fn the_example_greeter_makes_a_swarm_of_two_hosts() {
    let program = example("swarm-node", "greeter");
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
        let answer = wait_for("the service answers", TIMEOUT, || {
            client
                .run(|| read_to_string(TcpStream::connect((addr, 8080))?))
                .ok()?
                .ok()
        });
        assert!(answer.contains(" greets 192.0.2.9:"), "{answer}");
        if number == 1 {
            let token = wait_for("the node prints its token", TIMEOUT, || {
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
