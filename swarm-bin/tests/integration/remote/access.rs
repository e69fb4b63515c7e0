//! Who gets access, and who does not.

use super::{Daemon, TLS_CLIENT, WITH_TLS, certificate_commands};

#[test(slow, namespaces, programs("docker", "ip", "openssl"))]
fn both_clients_use_tls_through_options_variables_and_contexts() {
    let daemon = Daemon::start(WITH_TLS);
    let context = "docker context create prod --docker host=tcp://192.0.2.1:2376,ca=ca.pem,cert=cert.pem,key=key.pem";
    daemon.shell(context).expect_success();

    let variables = "DOCKER_HOST=tcp://192.0.2.1:2376 DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH=.";
    for client in ["docker", "swarm-bin"] {
        for line in [
            format!("{client} {TLS_CLIENT} node ls"),
            format!("{variables} {client} node ls"),
            format!("DOCKER_CONTEXT=prod {client} node ls"),
            format!("DOCKER_CONTEXT=prod {client} -H unix://$PWD/sock node ls"),
        ] {
            assert!(
                daemon.shell(&line).expect_success().contains("Leader"),
                "{line}"
            );
        }
    }

    let error = daemon
        .shell("DOCKER_CONTEXT=test swarm-bin node ls")
        .expect_error();
    assert!(error.contains("there is no context"), "{error}");
}

#[test(slow, namespaces, programs("curl", "docker", "ip", "openssl"))]
fn both_sides_need_a_certificate_of_the_authority() {
    let daemon = Daemon::start(WITH_TLS);
    let other = format!("mkdir other; cd other; {}", certificate_commands());
    daemon.shell(&other).expect_success();

    for client in ["docker", "swarm-bin"] {
        for options in [
            TLS_CLIENT
                .replace("cert.pem", "other/cert.pem")
                .replace("key.pem", "other/key.pem"),
            TLS_CLIENT
                .replace("cert.pem", "node.pem")
                .replace("key.pem", "node-key.pem"),
            TLS_CLIENT.replace("ca.pem", "other/ca.pem"),
            TLS_CLIENT.replace("192.0.2.1", "127.0.0.1"),
        ] {
            daemon
                .shell(&format!("{client} {options} node ls"))
                .expect_error();
        }

        let plain = daemon.shell(&format!("{client} -H tcp://192.0.2.1:2376 node ls"));
        assert!(plain.stderr.contains("Use --tlsverify"), "{plain:?}");
    }

    let curl = "curl -fsS --cacert ca.pem https://192.0.2.1:2376/_ping";
    daemon.shell(curl).expect_error();
    daemon
        .shell(&format!("{curl} --cert cert.pem --key key.pem"))
        .expect_success();
}

#[test(slow, namespaces, programs("curl", "docker", "ip", "openssl"))]
fn a_port_without_tls_refuses_web_pages() {
    let daemon = Daemon::start("-H tcp://127.0.0.1:2376 -H tcp://[::1]:2376");
    for host in ["127.0.0.1", "localhost", "[::1]"] {
        for client in ["docker", "swarm-bin"] {
            daemon
                .shell(&format!("{client} -H tcp://{host}:2376 node ls"))
                .expect_success();
        }
    }

    for header in [
        "Origin: http://evil.example",
        "Origin: null",
        "Sec-Fetch-Site: cross-site",
        "Host: evil.example:2376",
        "Host: localhost.evil.example",
    ] {
        let url = "http://127.0.0.1:2376/swarm/leave?force=1";
        let line = format!("curl -s -o /dev/null -w '%{{http_code}}' -X POST -H '{header}' {url}");
        assert_eq!(daemon.shell(&line).expect_success(), "403", "{header}");
    }
}

#[test(slow, root, programs("docker", "ip", "openssl", "ssh", "sshd"))]
fn both_clients_use_ssh_to_a_host_without_docker() {
    let daemon = Daemon::start("");
    daemon.shell(SSH_SETUP).expect_success();

    for client in ["docker", "swarm-bin"] {
        let line = format!("PATH=$PWD/local:$PATH {client} -H ssh://root@node node ls");
        assert!(
            daemon.shell(&line).expect_success().contains("Leader"),
            "{line}"
        );
    }

    let line = "PATH=$PWD/local:$PATH swarm-bin -H ssh://root@node";
    daemon
        .shell(&format!("{line}$PWD/sock node ls"))
        .expect_success();
    let error = daemon
        .shell(&format!("{line}/no.sock node ls"))
        .expect_error();
    assert!(
        error.contains("cannot reach a daemon at unix:///no.sock"),
        "{error}"
    );
}

/// `local/ssh` starts an SSH server for each connection. Its users have only the programs in `remote`.
const SSH_SETUP: &str = r#"
    mount -t tmpfs none /run
    mkdir local remote /run/sshd
    ln -s "$PWD/sock" /run/swarm-bin.sock
    ln -s "$(command -v swarm-bin)" remote/swarm-bin
    ln -s "$(command -v swarm-bin)" remote/docker
    ssh-keygen -q -t ed25519 -N '' -f host-key
    ssh-keygen -q -t ed25519 -N '' -f user-key

    printf '%s\n' "HostKey $PWD/host-key" "AuthorizedKeysFile $PWD/user-key.pub" "StrictModes no" \
        "SetEnv PATH=$PWD/remote HOME=$PWD" > sshd_config
    printf '%s\n' "ProxyCommand $(command -v sshd) -i -f $PWD/sshd_config" "IdentityFile $PWD/user-key" \
        "StrictHostKeyChecking no" "UserKnownHostsFile /dev/null" "BatchMode yes" > ssh_config
    printf '#!/bin/sh\nexec %s -F %s "$@"\n' "$(command -v ssh)" "$PWD/ssh_config" > local/ssh
    chmod +x local/ssh
"#;
