//! A swarm whose hosts, volumes and containers get in the way, moved by the printed steps alone.

use std::{env, fs};

use super::{Hosts, IMPORT, IMPORT_BACK, TIMEOUT, type_in};
use crate::machine::Machine;

#[test(variant, root, programs("ssh", "sshd"))]
fn the_printed_steps_move_an_awkward_swarm_and_back() {
    let hosts = Hosts::with_docker_swarm();
    let Hosts { manager, worker } = &hosts;
    worker.sh("ip address add 10.5.0.200/24 dev eth1; docker volume create archive");
    manager.write("/root/awkward.sh", include_str!("awkward.sh"));
    type_in(manager, "sh -e awkward.sh", 0);

    let report = type_in(manager, EXPORT, 1);
    let options = "--skip container/node01/once --skip container/node01/sidecar --skip data/files --skip image/limited --skip image/paused --skip image/untagged --skip job/long --skip service/options --skip update/paused";
    assert!(report.contains(options));
    assert!(report.contains("replica 1 has left a volume on node01"));
    manager.sh("docker service rm files gap limited untagged options paused long; docker rm -f once sidecar");

    // Docker 20.10 keeps running the removed job, so the steps have to stop it.
    let report = type_in(manager, EXPORT, 0);
    if env::var_os("RECORD_FIXTURES").is_some() {
        fs::copy(manager.path("/root/swarm.export"), FIXTURE).unwrap();
    }
    hosts.follow_printed_steps(&report, &format!("{IMPORT} --recreate"));
    assert_eq!(manager.sh("cat out/stops"), "clean");
    proxy_works(manager);

    manager.sh("docker exec first ip address | grep 10.6.0.2/; docker exec third ip address | grep 10.6.0.4/; docker start -a second");

    manager.sh("docker service scale -d archive=1");
    manager.eventually_within(
        TIMEOUT,
        "docker service ps archive | grep 'node02.*Running.*Running'",
    );
    later_work_survives(manager);

    set_live_restore(worker, true);
    assert!(type_in(manager, EXPORT_BACK, 1).contains("rejects live-restore"));
    set_live_restore(worker, false);

    let report = type_in(manager, EXPORT_BACK, 0);
    hosts.follow_printed_steps(&report, &format!("{IMPORT_BACK} --recreate"));
    assert_eq!(manager.sh("cat out/stops"), "clean\nclean");
    proxy_works(manager);
}

fn proxy_works(manager: &Machine) {
    manager.eventually(
        "curl -fsS --unix-socket /proc/$(docker inspect -f '{{.State.Pid}}' proxy)/root/api.sock http://docker/services/slow
         docker exec proxy nslookup -type=a tasks.slow.
         docker exec proxy cat /certificates/key",
    );

    // Only the replacement comes back after a reboot.
    let policies = "docker ps -aqf name=proxy | xargs docker inspect -f '{{.Name}} {{.HostConfig.RestartPolicy.Name}}'";
    assert_eq!(
        manager.sh(&format!("{policies} | grep always")),
        "/proxy always"
    );
}

fn later_work_survives(manager: &Machine) {
    manager.sh("docker service rm archive; docker service update -d --no-resolve-image --label-add later slow");
    assert!(type_in(manager, IMPORT, 0).contains("later changes were kept"));
    manager.sh("! docker service inspect archive");

    type_in(manager, &format!("{IMPORT} --restore service/archive"), 0);
    manager.sh("docker service inspect archive");
}

fn set_live_restore(machine: &Machine, is_on: bool) {
    machine.write(
        "/etc/docker/daemon.json",
        &format!(r#"{{"live-restore": {is_on}}}"#),
    );
    machine.sh("kill -HUP $(cat /run/docker.pid)");
    machine.eventually(&format!(
        "docker info | grep 'Live Restore Enabled: {is_on}'"
    ));
}

pub const EXPORT_BACK: &str = "swarm-bin migrate export back.export --node ssh://node02";
const FIXTURE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../daemon/swarm-client/tests/fixtures/0.",
    env!("CARGO_PKG_VERSION_MINOR"),
    "/swarm.export"
);
pub const EXPORT: &str = "swarm-bin -H unix:///run/docker.sock migrate export swarm.export --node ssh://root@node02/run/docker.sock";
