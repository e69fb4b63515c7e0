//! The Debian package, with the real dpkg on a machine in namespaces.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::common::CommandOutput;
use crate::machine::{Machine, Site};

#[test(
    slow,
    root,
    programs(
        "dpkg",
        "dpkg-shlibdeps",
        "deb-systemd-helper",
        "systemd-analyze",
        "man"
    )
)]
fn the_package_is_installed_upgraded_and_removed() {
    let site = Site::new();
    let host = site.add_machine("host", &[]);
    prepare(&host);
    let packages = tempfile::tempdir_in("/tmp").unwrap();
    let install_first = format!("dpkg --install {}", build("1.0", packages.path()));
    let install_second = format!("dpkg --install {}", build("1.1", packages.path()));

    host.sh(&install_first);
    host.eventually("swarm-bin info");
    assert_eq!(host.sh("systemctl is-enabled swarm-bin"), "enabled");
    check_files(&host);

    host.sh("swarm-bin swarm init --advertise-addr eth1");
    host.sh("swarm-bin service create --name web -p 8080:8080 hello");
    let request = "timeout 5 busybox wget -q -O - http://192.168.99.1:8080";
    host.eventually(request);
    let task = host.sh(TASK_PID);
    assert_ne!(task, "");

    // The upgrade restarts the daemon, which then has the operator's options.
    let options = "SWARM_BIN_OPTIONS=\"--metrics 127.0.0.1:9323\"\n";
    host.write("/etc/default/swarm-bin", options);
    host.sh(&install_second);
    host.eventually(
        "busybox wget -q -O - http://127.0.0.1:9323/metrics | grep 'running_replicas.* 1$'",
    );
    assert_eq!(host.sh("cat /etc/default/swarm-bin"), options.trim());
    assert_eq!(host.sh(TASK_PID), task);
    host.eventually(request);

    host.sh("dpkg --remove swarm-bin 2>&1 | grep 'still in a swarm'");
    assert!(!host.run("systemctl is-active swarm-bin").succeeded);
    host.sh("test -e /etc/default/swarm-bin; test ! -e /usr/bin/swarm-bin; test ! -L /opt/cni/bin/overlay");

    // The node is still in its swarm after a purge.
    host.sh("dpkg --purge swarm-bin 2>&1 | grep 'keeping /var/lib/swarm-bin'");
    assert_eq!(host.sh("find /etc -name 'swarm-bin*'"), "");
    host.sh(&install_second);
    host.eventually("swarm-bin service ls | grep 'web.* 1/1'");

    host.sh("swarm-bin swarm leave --force; dpkg --purge swarm-bin");
    assert_eq!(host.sh("find /etc /var/lib -name 'swarm-bin*'"), "");
    assert_eq!(host.sh(TASK_PID), "");
}

/// Gives the machine a package database and a stand-in for systemd, and takes away `swarm-bin`.
fn prepare(host: &Machine) {
    let installed = fs::read_to_string("/var/lib/dpkg/status").unwrap();
    host.write("/var/lib/dpkg/status", &installed);
    host.write("/usr/local/bin/systemctl", include_str!("systemctl.sh"));

    // Images of containers have settings that start no services and install no man pages.
    host.sh("
        chmod +x /usr/local/bin/systemctl
        mkdir -p /run/systemd/system /var/lib/dpkg/info /var/lib/dpkg/updates
        rm -f /usr/sbin/policy-rc.d /etc/dpkg/dpkg.cfg.d/*
        umount /usr/local/bin/swarm-bin
        rm /usr/local/bin/swarm-bin");
}

/// Builds the package from the program under test, and returns its path.
pub fn build(version: &str, directory: &Path) -> String {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../dev/scripts/deb"));
    script
        .args(["--version", version])
        .args(["--binary", env!("CARGO_BIN_EXE_swarm-bin")])
        .arg("--manuals")
        .arg(test_harness::example("swarm-bin", "manuals"))
        .arg("--output")
        .arg(directory)
        .env("DPKG_DEB_COMPRESSOR_TYPE", "none");

    let output = CommandOutput::run(&mut script).expect_success();
    output.trim().to_owned()
}

fn check_files(host: &Machine) {
    assert_eq!(host.sh("dpkg --verify swarm-bin"), "");
    let verify = "systemd-analyze verify /usr/lib/systemd/system/swarm-bin.service 2>&1";
    assert_eq!(host.sh(verify), "");

    host.sh("echo '{}' | CNI_COMMAND=VERSION /opt/cni/bin/overlay | grep supportedVersions");
    host.sh("/usr/libexec/netavark/overlay info | grep api_version");

    host.sh("man swarm-bin-daemon | grep -e --metrics; man swarm-bin-service-create | grep -e --replicas");
    host.sh("test -s /usr/share/zsh/vendor-completions/_swarm-bin");
    host.sh("test -s /usr/share/fish/vendor_completions.d/swarm-bin.fish");

    // Internal commands such as `demo-node` are not offered.
    let complete = r#"bash -c '
        . /usr/share/bash-completion/completions/swarm-bin
        function=$(complete -p swarm-bin | sed "s/.*-F //; s/ .*//")
        COMP_WORDS=(swarm-bin demo-) COMP_CWORD=1
        $function swarm-bin demo- swarm-bin
        echo "${COMPREPLY[*]}"'"#;
    assert_eq!(host.sh(complete), "demo-kill demo-stop");
}

/// Prints the ID of the process that runs the built-in image.
const TASK_PID: &str = "grep -l 'task-[h]ello' /proc/[0-9]*/cmdline | cut -d / -f 3";
