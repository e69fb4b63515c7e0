//! An administrator saves the host's ruleset, and `nft` loads it at the next boot.

use std::{fs, time::Duration};

use overlay_dataplane::{Cause, NetNs};
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, block_on},
    programs::{ask, expect, ip, serve, shell},
};

#[test(slow, namespaces, programs("nft", "mount"))]
fn a_file_that_will_not_load_is_reported_and_both_remedies_work() {
    let cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns();
    let findings = || {
        let mut findings = cluster.planes[0].findings();
        findings.retain(|finding| finding.cause == Cause::SavedFirewall && finding.object == FILE);
        findings
    };
    shell(
        host,
        "mount -t tmpfs none /var/lib; mkdir /var/lib/nftables",
    );
    shell(
        host,
        "nft 'table inet swarm-mine { chain input { tcp dport 5432 drop; }; }'",
    );
    let own_rules = shell(host, "nft list table inet swarm-mine");

    // The remedy for a half-written file would name only some of the tables.
    let save_all = format!("nft list ruleset > {FILE}.new; mv {FILE}.new {FILE}");
    shell(host, &save_all);
    assert_eq!(rules_after_boot(), "");
    wait_until("the file is reported", TIMEOUT, || !findings().is_empty());

    shell(host, findings()[0].remedy.split('"').nth(1).unwrap());
    assert_eq!(rules_after_boot(), own_rules);
    wait_until("the finding ends", TIMEOUT, || findings().is_empty());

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
