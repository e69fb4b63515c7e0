//! A container's own changes to `/etc/hosts` and `resolv.conf`.

use super::{SERVER, add_manager};
use crate::machine::Site;

with_each_engine!(edits_last_until_the_next_run);

fn edits_last_until_the_next_run(layer: &str) {
    let node = add_manager(&Site::new(), layer);
    node.sh(&format!(
        "docker network create -d overlay --attachable second
         docker run -d --name web --network second --stop-signal KILL busybox {SERVER}"
    ));
    let run = |name: &str, options: &str, edit: &str| {
        node.sh(&format!(
            "docker run -d --name {name} {options} --stop-signal KILL busybox sleep 999
             docker exec {name} sh -c 'echo 192.0.2.9 licence >> /etc/hosts; {edit}'"
        ));
    };

    // The first has a pause container, and the second has the engine's files.
    for (kind, options) in [("paused", "--network app"), ("plain", "")] {
        // A server of its own is all that the container uses.
        let name = format!("{kind}-replaces");
        run(
            &name,
            options,
            "echo nameserver 192.0.2.53 > /etc/resolv.conf",
        );
        for change in ["connect", "disconnect"] {
            node.sh(&format!(
                "docker network {change} second {name}; docker exec {name} grep licence /etc/hosts"
            ));
            let content = node.sh(&format!("docker exec {name} cat /etc/resolv.conf"));
            assert_eq!(content, "nameserver 192.0.2.53", "{name} after {change}");
        }

        // A container that only adds to the file goes on resolving names, even without its first network.
        let name = format!("{kind}-appends");
        run(&name, options, "echo options timeout:3 >> /etc/resolv.conf");
        node.sh(&format!(
            "docker network connect second {name}
             docker network disconnect app {name} || test {kind} = plain
             docker exec {name} wget -qO- web
             docker exec {name} nslookup -type=a web 127.0.0.11
             docker exec {name} sh -c 'echo options attempts:1 >> /etc/resolv.conf'
             docker network disconnect second {name}
             test $(docker exec {name} grep -c -e timeout:3 -e attempts:1 /etc/resolv.conf) = 2"
        ));
    }

    node.sh("docker restart paused-replaces
         ! docker exec paused-replaces grep 192.0.2 /etc/hosts /etc/resolv.conf");
}
