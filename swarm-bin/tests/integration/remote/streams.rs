//! Upgraded connections and large bodies on their way to a real engine.

use super::{TLS_CLIENT, WITH_TLS, certificate_commands};
use crate::machine::Site;

#[test(slow, root, programs("openssl"))]
fn streams_pass_tls_plain_tcp_and_dial_stdio() {
    let node = Site::new().add_machine("node", &["docker"]);
    node.start_engine();
    node.sh("ip address add 192.0.2.1/32 dev lo");
    node.sh(&certificate_commands());
    node.sh("head -c 20000000 /dev/urandom > data");

    // The `docker` command runs `ssh … docker system dial-stdio`.
    node.write(
        "/root/bin/ssh",
        "#!/bin/sh\nexec swarm-bin system dial-stdio\n",
    );
    node.sh("chmod +x bin/ssh");

    for (daemon, client) in [
        (WITH_TLS, TLS_CLIENT),
        ("-H tcp://127.0.0.1:2375", "-H tcp://127.0.0.1:2375"),
        ("", "-H ssh://node"),
    ] {
        node.start("daemon", &format!("swarm-bin daemon {daemon}"));
        node.eventually("swarm-bin info | grep 'Container Engine: Docker'");

        let docker = format!("PATH=/root/bin:$PATH docker {client}");
        node.sh(&format!(
            "{docker} run -d --name box --network none busybox sleep 1000
             {docker} cp data box:/data
             {docker} cp box:/data copy
             cmp data copy

             # The output of `tac` begins after the end of its input.
             seq 500000 | {docker} exec -i box tac > reversed
             seq 500000 | tac | cmp - reversed
             {docker} rm -f box"
        ));
        node.stop("daemon", "TERM");
    }
}
