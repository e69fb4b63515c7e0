//! `swarm-bin plugins install` and `uninstall`.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::host::{Host, start_swarm};
use crate::common::CommandOutput;

const ALL: &str =
    "--runtime podman-cni --runtime podman-netavark --runtime nomad --runtime containerd";

#[test]
fn installation_can_be_repeated_and_undone() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    let files = [
        "opt/cni/bin/overlay",
        "etc/cni/net.d/app.conflist",
        "usr/local/libexec/netavark/overlay",
        "etc/containers/networks/app.json",
        "opt/cni/config/app.conflist",
    ];

    let install = format!("install app {ALL}");
    for action in ["created", "unchanged"] {
        let expected = files.map(|file| format!("{action} {file}"));
        assert_eq!(changes(root, &run(root, &install)), expected);
    }
    let moved = run(root, &format!("{install} -H unix:///run/other.sock"));
    assert_eq!(changes(root, &moved)[1], format!("updated {}", files[1]));

    let removed = changes(root, &run(root, "uninstall app"));
    assert_eq!(removed.len(), 3, "{removed:?}");
    assert!(root.join(files[0]).exists());
    run(root, "uninstall").expect_success();
    assert!(files.iter().all(|file| !root.join(file).exists()));
}

#[test]
fn a_socket_from_the_environment_is_not_installed_unless_our_daemon_responds() {
    let root = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_swarm-bin"));
    command.args(format!("plugins install app {ALL} --root").split(' '));
    command.arg(root.path());
    command.env("DOCKER_HOST", "unix:///nonexistent/podman.sock");

    let error = CommandOutput::run(&mut command).expect_error();

    assert!(error.contains("DOCKER_HOST"), "{error}");
    assert_eq!(root.path().read_dir().unwrap().count(), 0);
}

#[test]
fn files_of_others_are_neither_replaced_nor_removed() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    let foreign = [
        ("opt/cni/bin/overlay", "a program"),
        ("opt/cni/config/a.conflist", "no JSON"),
        (
            "opt/cni/config/10-b.conf",
            r#"{"name":"b","type":"bridge"}"#,
        ),
        (
            "opt/cni/config/c.conflist",
            r#"{"name":"c","plugins":[{"type":"overlay"}]}"#,
        ),
    ];
    for (file, content) in foreign {
        fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
        fs::write(root.join(file), content).unwrap();
    }

    let output = run(root, "install a b c d --runtime nomad");
    let expected = [
        "conflict opt/cni/bin/overlay",
        "conflict opt/cni/config/a.conflist",
        "conflict opt/cni/config/10-b.conf",
        "kept opt/cni/config/c.conflist",
        "created opt/cni/config/d.conflist",
    ];
    assert_eq!(changes(root, &output), expected);
    assert!(output.expect_error().contains("was not changed"));

    let removed = changes(root, &run(root, "uninstall"));
    assert_eq!(removed, ["removed opt/cni/config/d.conflist"]);
    for (file, content) in foreign {
        assert_eq!(fs::read_to_string(root.join(file)).unwrap(), content);
    }
    assert!(run(root, "install").expect_error().contains("--runtime"));
}

#[test(programs("nsenter"))]
fn an_installed_configuration_makes_members_of_a_service() {
    let cluster = start_swarm(1);
    let host = Host::new(&cluster, 0);
    host.run("service create --name web --network app --attachable");
    let root = cluster.session().home.display();
    host.run(&format!(
        "plugins install app --service web --runtime containerd --root {root}"
    ));

    // This is how a runtime derives a plugin's configuration from the list.
    let list = fs::read(format!("{root}/etc/cni/net.d/app-web.conflist")).unwrap();
    let list: Value = serde_json::from_slice(&list).unwrap();
    let mut add = host.cni("ADD", "a");
    add.input = list["plugins"][0].clone();
    let add = add.key("name", list["name"].clone());
    let add = add.key("cniVersion", list["cniVersion"].clone());

    host.create_namespace("a");
    host.call(&add).unwrap();
    assert_eq!(host.attachments()[0]["Options"]["Service"], json!("web"));
}

/// Runs `swarm-bin plugins` on a host without container runtimes.
fn run(root: &Path, line: &str) -> CommandOutput {
    let mut command = Command::new(env!("CARGO_BIN_EXE_swarm-bin"));
    command.arg("plugins").args(line.split(' '));
    command.args(["--json", "--root"]).arg(root);
    CommandOutput::run(command.env("PATH", root).env_remove("DOCKER_HOST"))
}

/// The action and the relative path of each file in a report.
fn changes(root: &Path, output: &CommandOutput) -> Vec<String> {
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    let changes = report["files"].as_array().unwrap().iter().map(|file| {
        let path = Path::new(file["path"].as_str().unwrap());
        let path = path.strip_prefix(root).unwrap().display();
        format!("{} {path}", file["action"].as_str().unwrap())
    });
    changes.collect()
}
