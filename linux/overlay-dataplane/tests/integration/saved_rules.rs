//! An administrator saves the host's ruleset, and `nft` loads it at the next boot.

use std::{fs, time::Duration};

use overlay_dataplane::{Cause, NetNs};
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, block_on},
    programs::{ask, expect, ip, serve, shell},
};

#[test(slow, namespaces, programs("nft", "mount"))]
fn a_saved_ruleset_loads_at_the_next_boot() {
    let cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns();
    let own_rules = prepare(host);

    // The node only reports a file that it cannot change.
    shell(
        host,
        &format!("nft list ruleset > /var/lib/new; touch {FILE}; mount --bind /var/lib/new {FILE}"),
    );
    let saved = fs::read_to_string(FILE).unwrap();
    assert_eq!(rules_after_boot(), "");
    let is_reported = || {
        let findings = cluster.planes[0].findings();
        findings
            .iter()
            .any(|finding| finding.cause == Cause::SavedFirewall && finding.object == FILE)
    };
    wait_until("the file is reported", TIMEOUT, is_reported);

    shell(host, &format!("umount {FILE}; mv /var/lib/new {FILE}"));
    wait_until("the file loads", TIMEOUT, || {
        rules_after_boot() == own_rules
    });
    wait_until("the finding ends", TIMEOUT, || !is_reported());
    let original = fs::read_to_string(format!("{FILE}.with-swarm-tables"));
    assert_eq!(original.unwrap(), saved);
}

#[test(namespaces, programs("nft", "mount"))]
fn a_ruleset_that_is_saved_just_before_a_shutdown_loads() {
    let cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns();
    let own_rules = prepare(host);

    shell(host, &format!("nft list ruleset > {FILE}"));
    block_on(cluster.planes[0].stop());
    assert_eq!(rules_after_boot(), own_rules);

    // After that, it takes the handbook's command.
    let page = fs::read_to_string(HANDBOOK_PAGE).unwrap();
    let save = page
        .lines()
        .find(|line| line.starts_with("nft list ruleset |"));
    fs::remove_file(FILE).unwrap();
    shell(host, &save.unwrap().replace("/etc/nftables.conf", FILE));
    assert_eq!(rules_after_boot(), own_rules);
}

/// Some of our tables do load, for example after the administrator has deleted the lines with errors.
#[test(namespaces, programs("nft"))]
fn restored_copies_of_our_tables_are_replaced() {
    let mut cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(1, 12, &[1], None), "server");

    block_on(cluster.planes[0].stop());
    let restore = r#"nft flush ruleset; nft '
        table inet swarm-boundary {
            comment "managed by overlay"
            set vteps { type ipv4_addr; elements = { 192.0.2.77 }; }
            chain arrival { type filter hook prerouting priority raw; ip saddr != @vteps drop; }
        }
        table ip swarm-former { comment "managed by overlay"; }
        table ip swarm-mine { comment "managed by me"; }'"#;
    shell(cluster.hosts[0].netns(), restore);
    cluster.restart_plane(0);

    expect("server 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
    let rules = shell(cluster.hosts[0].netns(), "nft list ruleset");
    assert!(!rules.contains("192.0.2.77") && !rules.contains("swarm-former"));
    assert!(rules.contains("swarm-mine"));
}

/// Adds a table of the administrator's, and returns its text.
fn prepare(host: &NetNs) -> String {
    shell(
        host,
        "mount -t tmpfs none /var/lib; mkdir /var/lib/nftables",
    );
    shell(
        host,
        "nft 'table inet swarm-mine { chain input { tcp dport 5432 drop; }; }'",
    );
    shell(host, "nft list table inet swarm-mine")
}

fn rules_after_boot() -> String {
    let load = format!("nft -f {FILE} || true; nft list ruleset");
    shell(&NetNs::create().unwrap(), &load)
}

const FILE: &str = "/var/lib/nftables/rules-save";
const HANDBOOK_PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/handbook/firewalls.md"
);
const TIMEOUT: Duration = Duration::from_secs(90);
