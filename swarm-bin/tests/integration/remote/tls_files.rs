//! Certificates and keys as users create and save them.

use super::{Daemon, TLS_CLIENT, WITH_TLS, certificate_commands};

#[test(slow, namespaces, programs("curl", "ip", "openssl"))]
fn files_work_or_the_error_names_the_cause() {
    let daemon = Daemon::start(WITH_TLS);
    daemon.shell(SAVED_FILES).expect_success();

    let marked = TLS_CLIENT.replace(".pem", ".marked");
    daemon
        .shell(&format!("swarm-bin {marked} node ls"))
        .expect_success();

    for (option, file, cause) in [
        ("--tlscacert", "ca.der", "DER"),
        ("--tlscert", "ca.der", "DER"),
        ("--tlscert", "key.pem", "no certificate in PEM"),
        ("--tlscert", "truncated.pem", "incomplete"),
        ("--tlskey", "key.der", "DER"),
        ("--tlskey", "ca.pem", "no private key in PEM"),
        ("--tlskey", "encrypted.pem", "encrypted"),
        ("--tlskey", "encrypted-traditional.pem", "encrypted"),
        ("--tlskey", "ca-key.pem", "not the key of"),
    ] {
        for (options, command) in [
            (TLS_CLIENT, "node ls"),
            (WITH_TLS, "daemon --data-dir unused"),
        ] {
            let mut words: Vec<&str> = options.split(' ').collect();
            let at = words.iter().position(|word| *word == option).unwrap();
            words[at + 1] = file;

            let line = format!("swarm-bin {} {command}", words.join(" "));
            let error = daemon.shell(&line).expect_error();
            assert!(
                error.contains(file) && error.contains(cause),
                "{line}: {error}"
            );
        }
    }
}

#[test(slow, namespaces, programs("curl", "ip", "openssl"))]
fn client_certificates_of_version_1_are_verified() {
    let daemon = Daemon::start(WITH_TLS);
    let other = format!("mkdir other; cd other; {}", certificate_commands());
    daemon.shell(&other).expect_success();
    daemon.shell(VERSION_1).expect_success();

    for (certificate, is_accepted) in [
        ("v1.pem", true),
        ("v1-expired.pem", false),
        ("v1-foreign.pem", false),
    ] {
        let curl = format!(
            "curl -fsS --cacert ca.pem --cert {certificate} --key key.pem https://192.0.2.1:2376/_ping"
        );
        for line in [
            format!(
                "swarm-bin {} node ls",
                TLS_CLIENT.replace("cert.pem", certificate)
            ),
            format!("{curl} --tlsv1.3"),
            format!("{curl} --tls-max 1.2"),
        ] {
            let output = daemon.shell(&line);
            if is_accepted {
                output.expect_success();
            } else {
                output.expect_error();
            }
        }
    }
}

const SAVED_FILES: &str = r"
    for name in ca cert key; do
        { printf '\357\273\277'; sed 's/$/\r/' $name.pem; } > $name.marked
    done
    openssl x509 -in ca.pem -outform der -out ca.der
    openssl pkey -in key.pem -outform der -out key.der
    openssl pkey -in key.pem -aes256 -passout pass:secret -out encrypted.pem
    openssl ec -in key.pem -aes256 -passout pass:secret -out encrypted-traditional.pem
    head -n 3 cert.pem > truncated.pem
";

/// The foreign authority has the same name as ours. `req -x509` takes `-x509v1` since OpenSSL 3.2, and creates
/// version 1 before that if it has no extensions to add.
const VERSION_1: &str = r"
    flag=$(openssl req -help 2>&1 | grep -o -e -x509v1 || echo -x509)
    printf '[req]\ndistinguished_name=name\n[name]\n' > empty.cnf
    new='openssl req -config empty.cnf -new -key key.pem -subj /CN=client'
    $new $flag -CA ca.pem -CAkey ca-key.pem -out v1.pem
    $new $flag -CA other/ca.pem -CAkey other/ca-key.pem -out v1-foreign.pem
    openssl x509 -in v1.pem -noout -text | grep 'Version: 1'
    $new | openssl x509 -req -CA ca.pem -CAkey ca-key.pem -days -1 -out v1-expired.pem
";
