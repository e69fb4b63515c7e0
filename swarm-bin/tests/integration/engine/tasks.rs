//! The network, the options and the files of containers.

use super::{Host, IDLE};

with_each_engine!(
    the_network_is_ready_when_the_program_starts,
    options_reach_the_container,
    only_named_volumes_outlive_a_short_task,
    secrets_have_their_owner_and_end_with_the_task,
    a_task_that_waits_for_its_predecessor_holds_its_image,
    health_checks_leave_no_processes,
);

fn the_network_is_ready_when_the_program_starts(layer: &str) {
    let host = Host::with_swarm(layer);
    host.sh("docker network create -d overlay --subnet 10.7.0.0/24 app");
    let server = "-u 1000 -e NAME=web busybox httpd -f -h /var/lib/www -p 0.0.0.0:80";
    host.create("web", &format!("--network app -p 8080:80 {server}"));
    let web = host.container("web");
    host.consistently("curl -sS -m 5 http://192.168.99.1:8080 | grep 'web answers'");

    let name = host.sh(&format!("engine inspect -f '{{{{.Name}}}}' {web}"));
    let task = host.sh("docker service ps -q --no-trunc web");
    assert_eq!(name.trim_start_matches('/'), format!("web.1.{task}"));

    let answer = host.output("client", "--network app busybox wget -qO- http://web");
    assert!(answer.starts_with("web answers 10.7.0."), "{answer}");

    let addresses = host.output("on-host", "--network host busybox ip address");
    assert!(addresses.contains("192.168.99.1/24"), "{addresses}");

    let script = "ip address add 10.9.9.9/32 dev lo && cat /proc/sys/net/ipv4/ip_forward";
    let admin = format!("--cap-add NET_ADMIN busybox sh -c '{script}'");
    assert_eq!(host.output("admin", &admin), "1");

    host.sh("docker service rm web client on-host admin");
    host.expect_nothing_left();
}

fn options_reach_the_container(layer: &str) {
    let host = Host::with_swarm(layer);
    host.write(
        "/var/lib/report/run",
        "hostname; cat /etc/hostname; pwd; echo $A; id -u; id -G; ulimit -n
         cat /proc/sys/net/core/somaxconn /proc/self/oom_score_adj
         grep -E 'NoNewPrivs|CapBnd' /proc/self/status | cut -f 2
         stat -c %a /cache; touch /file /report/file 2>&1 | grep -c Read-only
         grep -c 'db.test' /etc/hosts; grep -c 'search corp.test' /etc/resolv.conf
         test $$ != 1 && echo init",
    );
    let output = host.output(
        "report",
        "--hostname box -w /var/lib -e A=b -u 1000:1001 --group 1002 --ulimit nofile=500:600 \
         --ulimit nproc=2000 \
         --sysctl net.core.somaxconn=77 --oom-score-adj 300 --cap-drop ALL --cap-add CHOWN \
         --mount type=tmpfs,target=/cache,tmpfs-mode=1750,tmpfs-size=1m --read-only --init \
         --mount type=bind,source=/var/lib/report,target=/report,readonly \
         --host db.test:10.1.1.1 --dns-search corp.test --log-driver json-file \
         --log-opt max-size=1m --entrypoint sh busybox /report/run",
    );
    let expected =
        "box box /var/lib b 1000 1001 1002 500 77 300 0000000000000001 0 1750 2 1 1 init";
    assert_eq!(output.replace('\n', " "), expected);

    let terminal = host.output("terminal", "-t busybox sh -c 'test -t 1 && echo yes'");
    assert_eq!(terminal, "yes");

    // The command has no flags for these.
    host.sh(r#"profile='{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]}'
        curl -fsS --unix-socket /run/swarm-bin.sock http://swarm/services/create -H 'Content-Type: application/json' -d '{
          "Name": "confined", "TaskTemplate": {"ContainerSpec": {"Image": "busybox", "OpenStdin": true,
            "Args": ["sh", "-c", "mkdir /tmp/a || grep NoNewPrivs /proc/self/status; sleep 600"],
            "Privileges": {"NoNewPrivileges": true,
              "Seccomp": {"Mode": "custom", "Profile": "'$(echo "$profile" | base64 -w0)'"}}}}}'"#);
    host.eventually("docker service logs confined | grep 'NoNewPrivs:.1'");

    let refused = host.run("docker service create -d --isolation hyperv busybox");
    assert!(refused.expect_error().contains("only on Windows"));

    host.create("missing", "--entrypoint nosuch busybox");
    host.expect_task("missing", "^Failed.*nosuch");
}

fn only_named_volumes_outlive_a_short_task(layer: &str) {
    let host = Host::with_swarm(layer);
    host.import_image("database", "VOLUME /of-image");
    let mounts = "--mount source=data,target=/data,volume-label=a=b --mount target=/anonymous";
    let write = "database sh -c 'echo kept | tee /data/file > /anonymous/file'";
    host.output("writer", &format!("{mounts} {write}"));
    assert_eq!(host.sh("engine volume ls -q | wc -l"), "3");

    host.sh("docker service rm writer");
    host.expect_nothing_left();
    host.expect_output("engine volume ls -q", "data");
    assert_eq!(host.sh("engine volume ls -q --filter label=a=b"), "data");
    let read = "--mount source=data,target=/data busybox cat /data/file";
    assert_eq!(host.output("reader", read), "kept");

    let empty = "--mount source=empty,target=/var/lib/www,volume-nocopy busybox ls /var/lib/www";
    assert_eq!(host.output("empty", empty), "");

    let other = "source=data,target=/data,volume-opt=type=tmpfs,volume-opt=device=tmpfs";
    host.create("other", &format!("--mount {other} busybox true"));
    host.expect_task("other", "data exists.*specifies.*type=tmpfs");
}

fn secrets_have_their_owner_and_end_with_the_task(layer: &str) {
    let host = Host::with_swarm(layer);
    host.sh("mount -o remount,noexec /run
         echo swordfish | docker secret create password -
         printf '#!/bin/sh\\necho script\\n' | docker config create script -");
    let files = "--secret source=password,uid=1000,gid=1001,mode=0440 \
                 --config source=script,target=/opt/a:b,mode=0555 \
                 --config source=script,target=/opt/script,mode=0555";
    let socket = "--mount type=bind,source=/var/run/docker.sock,target=/api.sock";
    let hidden = "--config source=script,target=/etc/covered \
                  --mount type=bind,source=/etc/hostname,target=/etc/covered";
    host.create(
        "app",
        &format!("--read-only {files} {socket} {hidden} {IDLE}"),
    );

    let app = host.container("app");
    let script = "cd /run/secrets; stat -c %u:%g:%a password; cat password; /opt/script; ls /opt";
    let output = host.sh(&format!("engine exec {app} sh -c '{script}'"));
    assert_eq!(output, "1000:1001:440\nswordfish\nscript\na:b\nscript");
    host.sh("! grep -r swordfish /var/lib/swarm-bin/containers");

    // A container with `--ipc=host` would see whatever is in /dev/shm.
    host.sh("grep -r swordfish /run/swarm-tasks; ! ls /dev/shm | grep swarm");

    host.sh(&format!("engine kill {app}"));
    host.expect_task("app", "^Failed.*137");
    host.eventually("! grep -r swordfish /run/swarm-tasks");

    // The engine mounts everything again for `docker cp`.
    for client in ["engine", "docker"] {
        host.sh(&format!(
            "{client} cp {app}:/bin/busybox {client}; test -s {client}
             {client} cp {app}:/run/secrets/password password || true
             test ! -s password"
        ));
    }

    let attached = host.run(&format!("timeout 20 docker start --attach {app}"));
    assert!(attached.expect_error().contains("409"));
}

fn a_task_that_waits_for_its_predecessor_holds_its_image(layer: &str) {
    let host = Host::with_swarm(layer);
    host.import_image("release", "VOLUME /data");
    host.sh(&format!(
        "docker service create -d --no-resolve-image --name app --stop-signal WINCH --stop-grace-period 1h {IDLE}"
    ));
    let old = host.container("app");

    // A task that is replaced before it has started must let go of its image.
    host.import_image("skipped", "ENV A=b");
    for image in ["skipped", "release"] {
        host.sh(&format!(
            "docker service update -d --no-resolve-image --image {image} app"
        ));
        host.eventually(&format!(
            "docker service ps --format '{{{{.Image}}}} {{{{.CurrentState}}}}' app | grep '^{image}.* Ready'"
        ));
    }
    host.eventually("engine image prune -af; ! engine image inspect skipped");
    host.sh("engine image inspect release");
    assert_eq!(host.sh("docker ps -aq | wc -l"), "1");

    host.sh(&format!("engine kill {old}"));
    host.expect_output("docker ps --format '{{.Image}}' | grep -c release", "1");
    host.expect_output("engine ps -aq --filter status=created", "");
    host.expect_output("engine volume ls -q | wc -l", "1");
}

fn health_checks_leave_no_processes(layer: &str) {
    let host = Host::with_swarm(layer);
    let check = "--health-interval 100ms --health-timeout 1s --health-retries 1000 \
                 --health-cmd 'echo >> /tmp/runs; test -e /tmp/ready || sleep 999; true'";
    host.create("app", &format!("--init {check} {IDLE}"));
    let app = host.eventually("engine ps -q --filter 'name=app[.]1' | grep .");

    let exec = format!("engine exec {app}");
    host.eventually(&format!("test $({exec} cat /tmp/runs | wc -l) -ge 3"));
    host.sh(&format!("{exec} touch /tmp/ready"));
    host.expect_task("app", "^Running");
    host.eventually(&format!("! {exec} ps | grep 'sleep 999'"));

    let failing = "--health-interval 100ms --health-cmd 'echo no database; exit 1'";
    host.create("sick", &format!("{failing} {IDLE}"));
    host.expect_task("sick", "^Failed.*no database");

    // A child that keeps the output open makes dockerd record the exits of later checks after their timeout.
    let check = "--health-interval 100ms --health-timeout 1s --health-retries 2 \
                 --health-cmd 'sleep 999 & false'";
    host.create("forking", &format!("{check} {IDLE}"));
    host.expect_task("forking", "^Failed.*unhealthy");
}
