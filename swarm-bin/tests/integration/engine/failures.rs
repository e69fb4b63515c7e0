//! Daemons and engines that stop, hang and start again.

use super::{Host, IDLE};

with_each_engine!(
    containers_survive_the_daemon,
    a_task_is_signalled_once_and_a_fenced_container_cannot_start,
    a_crash_during_starts_and_leaving_leave_nothing,
    an_engine_may_start_late_hang_and_restart,
    a_daemon_in_other_namespaces_shares_the_engine,
);

fn containers_survive_the_daemon(layer: &str) {
    let host = Host::with_swarm(layer);
    let socket = "--mount type=bind,source=/var/run/docker.sock,target=/api.sock";
    let server = "-e NAME=web busybox httpd -f -h /var/lib/www";
    host.create("web", &format!("-p 8080:80 {socket} {server}"));
    host.create(
        "job",
        "busybox sh -c 'until test -e /tmp/end; do sleep 0.2; done; echo last; exit 7'",
    );
    let web = host.container("web");
    let job = host.container("job");

    let pid = host.sh(&format!("engine inspect -f '{{{{.State.Pid}}}}' {web}"));
    let list_services = format!("docker -H unix:///proc/{pid}/root/api.sock service ls | grep job");
    host.sh(&list_services);

    host.stop("daemon", "KILL");
    host.sh(&format!(
        "engine exec -d {job} touch /tmp/end; engine wait {job}"
    ));
    host.start_daemon();

    host.expect_task("job", "^Failed.*exit \\(7\\)");
    assert_eq!(host.sh("docker service logs --raw job"), "last");
    assert_eq!(host.container("web"), web);
    host.consistently("curl -sS -m 5 http://192.168.99.1:8080 | grep 'web answers'");
    host.sh(&list_services);

    // Without any of its records, the container is found through the engine.
    host.stop("daemon", "KILL");
    host.sh("for file in /var/lib/swarm-bin/containers/*/*.json; do echo '{' > $file; done");
    host.start_daemon();
    host.eventually("swarm-bin service ps --json web | grep 'cannot parse.*launch.json'");
    assert_eq!(host.container("web"), web);
    host.eventually("curl -sS -m 5 http://192.168.99.1:8080 | grep 'web answers'");

    // As the first process, httpd ignores SIGTERM.
    host.sh("docker service rm web job");
    host.expect_nothing_left();
}

fn a_task_is_signalled_once_and_a_fenced_container_cannot_start(layer: &str) {
    let host = Host::with_swarm(layer);
    let script = "trap \"echo TERM\" TERM; echo up; while :; do sleep 0.2; done";
    host.create(
        "db",
        &format!("--stop-grace-period 5s busybox sh -c '{script}'"),
    );
    let db = host.container("db");
    host.eventually(&format!("engine logs {db} | grep up"));

    host.sh("docker node update --availability drain $(docker node ls -q)");
    host.eventually(&format!("engine logs {db} | grep TERM"));
    host.stop("daemon", "KILL");
    host.start_daemon();
    host.expect_task("db", "137");
    assert_eq!(host.sh(&format!("engine logs {db}")), "up\nTERM");

    // The model of the engine in swarm-runtime assumes this.
    host.sh("docker node update --availability active $(docker node ls -q)");
    host.create("idle", IDLE);
    let idle = host.container("idle");
    host.stop("daemon", "KILL");
    host.sh(&format!(
        "engine stop -t 0 {idle}; engine start {idle}; engine stop -t 0 {idle}"
    ));
    host.sh(&format!(
        "find /var/lib/swarm-bin/containers -name etc -type l -delete; ! engine start {idle}"
    ));
}

fn a_crash_during_starts_and_leaving_leave_nothing(layer: &str) {
    let host = Host::with_swarm(layer);

    // A record of a failed start would keep the next daemon from leaving while the engine is down.
    host.create("broken", "busybox /missing");
    host.expect_task("broken", "^Failed.*/missing");
    assert_eq!(host.sh("ls /var/lib/swarm-bin/containers"), "");

    host.sh("echo swordfish | docker secret create password -");
    host.sh(&format!(
        "docker service create -d --no-resolve-image --name many --replicas 6 \
         --restart-delay 0s --secret password {IDLE}"
    ));
    host.sh("timeout 30 sh -c 'until ls /run/swarm-tasks/swarm-*/netns.sock; do sleep 0.01; done'");
    host.stop("daemon", "KILL");

    host.start_daemon();
    host.eventually("docker service ls | grep 6/6");
    host.eventually("test $(engine ps -q | wc -l) = 12");

    // The containers are gone by the time that leaving returns.
    host.sh("docker swarm leave --force");
    assert_eq!(host.sh("engine ps -aq"), "");
    host.stop("daemon", "TERM");
    host.expect_nothing_left();
}

fn an_engine_may_start_late_hang_and_restart(layer: &str) {
    let host = Host::boot(layer);
    host.start_daemon();
    host.sh("docker swarm init --advertise-addr eth1");
    host.start_engine();
    host.eventually("grep 'using a container engine' /var/log/daemon.log");
    host.create(
        "kept",
        &format!("--restart-condition on-failure --restart-delay 0s {IDLE}"),
    );
    host.create("removed", IDLE);
    let kept = host.container("kept");
    let removed = host.container("removed");
    let pid = host.sh(&format!("engine inspect -f '{{{{.State.Pid}}}}' {removed}"));

    // Tasks keep running, and can even be stopped.
    host.sh("kill -STOP $(cat /run/engine.started)");
    host.eventually("grep 'container engine does not work.*not answered' /var/log/daemon.log");
    host.sh("docker service rm removed");
    host.eventually(&format!("test ! -e /proc/{pid}/ns/net"));
    host.sh("kill -CONT $(cat /run/engine.started)");
    host.eventually("test $(engine ps -aq | wc -l) = 2");
    assert_eq!(host.container("kept"), kept);

    // Docker stops its containers, and Podman does not.
    host.stop("engine", "TERM");
    if layer == "docker" {
        host.expect_task("kept", "^Running.*has not said how");
    }
    host.start_engine();
    if layer == "docker" {
        host.expect_task("kept", "^Failed.*engine has stopped");
        host.expect_task("kept", "^Running");
    } else {
        assert_eq!(host.container("kept"), kept);
    }
    assert_eq!(host.output("later", "busybox echo again"), "again");

    host.sh("docker service rm kept later");
    host.expect_nothing_left();
}

/// As a node of the demo of an ordinary user.
fn a_daemon_in_other_namespaces_shares_the_engine(layer: &str) {
    let host = Host::with_swarm(layer);
    host.create("first", IDLE);
    let first = host.container("first");

    let socket = host.engine_socket();
    host.sh(&format!(
        "install -d -o 1000 /var/lib/other; chmod 755 $(dirname {socket}); chmod 666 {socket}"
    ));
    host.write(
        "/var/lib/other/run",
        "ip link set lo up; ip link add eth9 type veth peer eth8; ip link set eth8 up
         ip address add 10.99.0.1/24 dev eth9; ip link set eth9 up; cd /var/lib/other
         daemon='swarm-bin daemon -H unix:///var/lib/other/sock --data-dir data'
         $daemon & until test -e restart; do sleep 0.2; done
         kill -9 $!; wait; $daemon",
    );
    host.start(
        "other",
        "unshare -p -f --mount-proc setpriv --reuid 1000 --regid 1000 --clear-groups \
         unshare -r -n -m sh /var/lib/other/run",
    );
    let other = "docker -H unix:///var/lib/other/sock";
    host.eventually(&format!("{other} swarm init --advertise-addr eth9"));
    host.sh(&format!(
        "echo swordfish | {other} secret create password -
         {other} service create -d --no-resolve-image --name second \
           --secret source=password,uid=7 --network host {IDLE}"
    ));
    host.eventually(&format!("{other} service ls | grep 1/1"));

    let second = host.sh("engine ps -q --filter name=second.1");
    let script = "stat -c %u /run/secrets/password; ls /sys/class/net | grep eth9";
    let output = host.sh(&format!("engine exec {second} sh -c '{script}'"));
    assert_eq!(output, "7\neth9");

    host.sh("touch /var/lib/other/restart");
    host.eventually("grep 'adopted a running task' /var/log/other.log");
    host.eventually(&format!("{other} service ls | grep 1/1"));
    assert_eq!(host.sh("engine ps -q --filter name=second.1"), second);

    host.sh(&format!("{other} swarm leave --force"));
    host.eventually("test $(engine ps -aq | wc -l) = 2");
    assert_eq!(host.container("first"), first);
}

#[test(slow, root)]
fn what_ended_before_a_restart_of_the_engine_does_not_run_again() {
    let host = Host::with_swarm("docker");
    host.create(
        "job",
        "busybox sh -c 'until test -e /tmp/end; do sleep 0.2; done'",
    );
    host.create("removed", IDLE);
    host.create("once", &format!("--restart-delay 0s {IDLE}"));
    host.create("server", &format!("--restart-condition on-failure {IDLE}"));
    host.container("once");
    host.container("server");
    host.sh(&format!("engine rm -f {}", host.container("removed")));
    host.expect_task("removed", "^Failed");

    // Without a daemon, nothing but the times shows that the job was not interrupted.
    let job = host.container("job");
    host.stop("daemon", "TERM");
    host.sh(&format!(
        "engine exec -d {job} touch /tmp/end; engine wait {job}; sleep 3"
    ));
    host.stop("engine", "TERM");
    host.start_engine();
    host.start_daemon();

    host.expect_task("job", "^Complete");
    host.expect_task("server", "^Failed");
    host.expect_task("server", "^Running");
    host.expect_task("once", "^Failed");
    assert_eq!(
        host.sh("docker service ps -q job removed once | wc -l"),
        "3"
    );
}

#[test(slow, root)]
fn another_daemon_is_not_an_engine() {
    let host = Host::boot("docker");
    let first = "swarm-bin daemon -H unix:///run/docker.sock --data-dir /var/lib/first";
    host.start("first", first);
    host.eventually("swarm-bin -H unix:///run/docker.sock info");

    host.start("daemon", "swarm-bin daemon --engine /run/docker.sock");
    host.eventually("grep 'not a container engine' /var/log/daemon.log");
    host.sh("! grep 'using a container engine' /var/log/first.log");
}
