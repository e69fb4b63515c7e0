//! The rules of the CNI specification.

use serde_json::{Value, json};

use super::host::{Call, Host, address, assert_code, start_swarm};

#[test]
fn version_needs_neither_a_daemon_nor_input() {
    let call = Call::new(&[], json!({"cniVersion": "0.4.0"})).variable("CNI_COMMAND", "VERSION");
    let versions = json!(["0.4.0", "1.0.0", "1.1.0"]);
    let expected = json!({"cniVersion": "0.4.0", "supportedVersions": versions});
    assert_eq!(call.run().unwrap(), expected);
    assert_eq!(call.run_with(b"").unwrap()["supportedVersions"], versions);
}

#[test]
fn wrong_variables_are_refused() {
    for (name, value) in [
        ("CNI_COMMAND", ""),
        ("CNI_COMMAND", "add"),
        ("CNI_CONTAINERID", ""),
        ("CNI_CONTAINERID", "../x"),
        ("CNI_IFNAME", ""),
        ("CNI_IFNAME", "a:b"),
        ("CNI_IFNAME", "sixteen-letters-"),
        ("CNI_NETNS", ""),
        ("CNI_NETNS", "relative"),
        ("CNI_ARGS", "NOVALUE"),
        ("CNI_ARGS", "COLOUR=red"),
    ] {
        assert_code(offline("ADD").variable(name, value).run(), 4, name);
    }

    let missing = offline("ADD").variable("CNI_NETNS", "/no/such/namespace");
    assert_code(missing.run(), 3, "/no/such/namespace");
    let rootless = offline("ADD").variable("_CONTAINERS_ROOTLESS_UID", "1000");
    assert_code(rootless.run(), 102, "rootless");
}

#[test]
fn wrong_configurations_are_refused() {
    for (key, value, code, words) in [
        ("cniVersion", json!("0.3.1"), 1, "0.3.1"),
        ("cniVersion", json!(null), 1, "1.0.0"),
        ("ipam", json!({"type": "host-local"}), 2, "host-local"),
        ("ipMasq", json!(false), 2, "ipMasq"),
        (
            "runtimeConfig",
            json!({"bandwidth": {"a": 1}}),
            2,
            "bandwidth",
        ),
        ("name", json!(5), 6, "decode"),
        (
            "prevResult",
            json!({"ips": [{"address": "x"}]}),
            6,
            "decode",
        ),
        ("runtimeConfig", json!({"aliases": 5}), 6, "aliases"),
        ("runtimeConfig", ports(json!(70000), "tcp"), 6, "70000"),
        ("runtimeConfig", ports(json!(0), "tcp"), 7, "port"),
        ("runtimeConfig", ports(json!(80), "icmp"), 7, "icmp"),
        ("runtimeConfig", json!({"ips": ["10.0.1"]}), 7, "10.0.1"),
        ("name", json!(null), 7, "name"),
        ("name", json!("a/b"), 7, "a/b"),
        ("socket", json!("relative.sock"), 7, "absolute"),
    ] {
        assert_code(offline("ADD").key(key, value).run(), code, words);
    }

    let nested = "[".repeat(100_000);
    let long = format!("{{\"name\": \"{}\"}}", "a".repeat(2 << 20));
    for input in ["", "{", "[]", "null", "\u{ff}", &nested, &long] {
        assert_code(offline("ADD").run_with(input.as_bytes()), 6, "input");
    }

    assert_code(offline("CHECK").run(), 7, "prevResult");
    for command in ["STATUS", "GC"] {
        let old = offline(command).key("cniVersion", json!("1.0.0"));
        assert_code(old.run(), 1, "1.1.0");
    }
}

#[test]
fn without_a_daemon_only_del_and_check_succeed() {
    assert_code(offline("ADD").run(), 11, "swarm-bin daemon");
    assert_code(offline("STATUS").run(), 51, "cannot reach");
    let gc = offline("GC").key("cni.dev/valid-attachments", json!([]));
    assert_code(gc.run(), 11, "cannot reach");

    let check = offline("CHECK")
        .key("prevResult", json!({}))
        .variable("CNI_IFNAME", "lo");
    assert_eq!(check.run(), Ok(Value::Null));
    // A DEL follows an ADD that has failed because of these options.
    let del = offline("DEL")
        .key("ipam", json!({"type": "dhcp"}))
        .variable("CNI_NETNS", "")
        .variable("CNI_ARGS", "COLOUR=red");
    assert_eq!(del.run(), Ok(Value::Null));
}

/// After a reboot, the engine gives a container a new namespace.
#[test(namespaces)]
fn check_fails_for_a_missing_interface_even_without_a_daemon() {
    let check = offline("CHECK").key("prevResult", json!({}));
    let missing = check.clone().variable("CNI_IFNAME", "missing0");
    assert_code(missing.run(), 101, "no interface missing0");
    assert_eq!(check.variable("CNI_IFNAME", "lo").run(), Ok(Value::Null));
}

#[test(programs("nsenter", "ip"))]
fn results_have_the_format_of_their_version_and_extend_the_previous_one() {
    let cluster = start_swarm(1);
    let host = Host::new(&cluster, 0);
    host.run("network create --attachable --ipv6 --subnet 10.0.2.0/24 --subnet fd00:2::/64 dual");
    host.create_namespace("a");

    let previous = json!({
        "interfaces": [{"name": "br0"}, {"name": "net1", "sandbox": "/x", "pciID": "1"}],
        "ips": [{"address": "192.0.2.2/24", "interface": 1}],
        "routes": [{"dst": "0.0.0.0/0"}],
        "dns": {"nameservers": ["192.0.2.53"], "search": ["old.test"]},
    });
    let capabilities = json!({
        "ips": ["fd00:2::9/64"], "mac": "02:00:00:00:00:09",
        "dns": {"Servers": ["192.0.2.54"], "Searches": ["new.test"]},
    });
    let add = host
        .cni("ADD", "a")
        .variable("CNI_ARGS", "IP=10.0.2.8")
        .key("name", json!("dual"))
        .key("args", json!({"cni": {"ips": ["10.0.2.9"]}, "other": 1}))
        .key("runtimeConfig", capabilities)
        .key("prevResult", previous.clone());

    for version in ["0.4.0", "1.0.0", "1.1.0"] {
        let mut ours =
            json!({"name": "eth0", "mac": "02:00:00:00:00:09", "sandbox": host.path("a")});
        let mut ipv4 = json!({"address": "10.0.2.9/24", "gateway": "10.0.2.1", "interface": 2});
        let mut ipv6 = json!({"address": "fd00:2::9/64", "gateway": "fd00:2::1", "interface": 2});
        if version == "0.4.0" {
            ipv4["version"] = json!("4");
            ipv6["version"] = json!("6");
        }
        if version == "1.1.0" {
            ours["mtu"] = json!(1450);
        }
        let expected = json!({
            "cniVersion": version,
            "interfaces": [previous["interfaces"][0], previous["interfaces"][1], ours],
            "ips": [previous["ips"][0], ipv4, ipv6],
            "routes": previous["routes"],
            "dns": {"nameservers": ["127.0.0.11", "192.0.2.53"], "search": ["old.test", "new.test"]},
        });

        let add = add.clone().key("cniVersion", json!(version));
        assert_eq!(host.call(&add), Ok(expected.clone()));
        let check = add.variable("CNI_COMMAND", "CHECK");
        assert_eq!(
            host.call(&check.key("prevResult", expected)),
            Ok(Value::Null)
        );
    }

    let attachments = host.attachments();
    assert_eq!(attachments.len(), 1);
    assert_eq!(attachments[0]["Options"]["DnsServers"][0], "192.0.2.54");
}

#[test(slow, programs("nsenter", "ip"))]
fn refusals_check_and_status_have_their_codes() {
    let cluster = start_swarm(1);
    let host = Host::new(&cluster, 0);
    host.run("network create closed");
    let result = host.add("a");
    host.create_namespace("b");

    let add = host.cni("ADD", "b");
    let taken = format!("IP={}", address(&result));
    for (call, code, words) in [
        (add.clone().key("name", json!("absent")), 7, "absent"),
        (add.clone().key("name", json!("closed")), 7, "--attachable"),
        (add.clone().key("service", json!("web")), 7, "web"),
        (add.clone().variable("CNI_ARGS", &taken), 100, &taken[3..]),
        (
            add.clone().variable("CNI_IFNAME", "lo"),
            100,
            "interface lo",
        ),
        (add.variable("CNI_NETNS", "/proc/1/ns/net"), 100, "own"),
    ] {
        assert_code(host.call(&call), code, words);
    }
    assert_eq!(host.names(), ["a"]);

    assert_eq!(host.call(&host.cni("STATUS", "")), Ok(Value::Null));
    let absent = host.cni("STATUS", "").key("name", json!("absent"));
    assert_code(host.call(&absent), 50, "swarm-bin network create");
    let outside = Host::new(&cluster, 1);
    assert_code(outside.call(&outside.cni("STATUS", "")), 50, "swarm");

    // A DEL for another interface is for another attachment.
    let check = host.cni("CHECK", "a").key("prevResult", result.clone());
    let other = host.cni("DEL", "a").variable("CNI_IFNAME", "eth1");
    host.call(&other).unwrap();
    host.call(&check).unwrap();

    let mut changed = result;
    changed["ips"][0]["address"] = json!("10.0.1.200/24");
    let differs = check.clone().key("prevResult", changed);
    assert_code(host.call(&differs), 101, "prevResult");
    host.call(&host.cni("DEL", "a")).unwrap();
    assert_code(host.call(&check), 101, "no attachment");
}

#[test(slow, programs("nsenter", "ip"))]
fn gc_removes_only_what_cni_has_attached_with_this_configuration() {
    let cluster = start_swarm(1);
    let host = Host::new(&cluster, 0);
    for container in ["a", "b", "c"] {
        host.add(container);
    }
    host.create_namespace("manual");
    let path = host.path("manual");
    host.run(&format!(
        "attachment add --network app --netns {path} manual"
    ));
    host.create_namespace("other");
    let other = host.cni("ADD", "other").key("name", json!("app2"));
    host.call(&other.key("network", json!("app"))).unwrap();

    let gc = host.cni("GC", "");
    host.call(&gc).unwrap();
    assert_eq!(host.names(), ["a", "b", "c", "manual", "other"]);

    let a = json!({"containerID": "a", "ifname": "eth0"});
    let b = json!({"containerID": "b", "ifname": "eth0"});
    let other_interface = json!({"containerID": "b", "ifname": "eth1"});
    for (key, valid, left) in [
        ("cni.dev/valid-attachments", json!([a, b]), &["a", "b"][..]),
        ("cni.dev/attachments", json!([a, other_interface]), &["a"]),
        ("cni.dev/valid-attachments", json!(null), &[]),
    ] {
        assert_eq!(host.call(&gc.clone().key(key, valid)), Ok(Value::Null));
        assert_eq!(host.names(), [left, &["manual", "other"]].concat());
    }
}

#[test(slow, programs("nsenter", "ip"))]
fn containers_become_members_by_argument_or_key_but_not_by_alias() {
    let cluster = start_swarm(2);
    let manager = Host::new(&cluster, 0);
    let host = Host::new(&cluster, 1);
    manager.run("network create --attachable front");
    for (service, network) in [("web", "app"), ("shop-api", "app"), ("proxy", "front")] {
        manager.run(&format!(
            "service create --name {service} --network {network} --attachable"
        ));
    }
    host.create_namespace("a");

    let add = host.cni("ADD", "a");
    let nomad = "NOMAD_JOB_ID=shop;NOMAD_GROUP_NAME=api";
    for (call, service) in [
        (
            add.clone().variable("CNI_ARGS", "service=web"),
            json!("web"),
        ),
        (add.clone().variable("CNI_ARGS", nomad), json!(null)),
        (add.clone().key("service", json!("web")), json!("web")),
        (aliases(&add, json!(["x"])), json!(null)),
        (aliases(&add, json!({"app": ["x", "web"]})), json!(null)),
        (aliases(&add, json!(["proxy", "shop-api"])), json!(null)),
    ] {
        host.call(&call).unwrap();
        let attachment = &host.attachments()[0];
        assert_eq!(attachment["Options"]["Service"], service, "{call:?}");
        assert_eq!(attachment["IsReady"], true);
    }

    let own_name = add.variable("CNI_ARGS", "NAME=web");
    assert_code(host.call(&own_name), 100, "belongs to service web");
}

#[test(slow, programs("nsenter", "ip"))]
fn a_repeated_add_replaces_the_attachment_and_keeps_its_address() {
    let cluster = start_swarm(1);
    let host = Host::new(&cluster, 0);
    let first = host.add("a");

    // Nomad after a reboot: the same ID in another namespace.
    host.create_namespace("new");
    let again = host
        .cni("ADD", "a")
        .variable("CNI_NETNS", &host.path("new"));
    assert_eq!(address(&host.call(&again).unwrap()), address(&first));
    assert!(!host.interfaces("a").contains("eth0"));
    assert!(host.interfaces("new").contains(&address(&first)));
    assert_eq!(host.names(), ["a"]);
}

#[test(slow, programs("nsenter", "ip"))]
fn a_container_with_a_published_port_is_connected_to_a_second_network() {
    let cluster = start_swarm(1);
    let host = Host::new(&cluster, 0);
    host.run("network create --attachable front");
    host.create_namespace("a");

    // Podman passes all ports of a container to each of its networks.
    let add = host.cni("ADD", "a");
    let first = add.key("runtimeConfig", ports(json!(8080), "tcp"));
    let second = first.clone().key("name", json!("front"));
    let second = second.variable("CNI_IFNAME", "eth1");
    let servers =
        [&first, &second].map(|add| host.call(add).unwrap()["dns"]["nameservers"].clone());

    // `network disconnect` removes every line with the network's server from resolv.conf.
    assert_ne!(servers[0], servers[1]);

    host.create_namespace("b");
    let other = host.cni("ADD", "b");
    let other = other.key("runtimeConfig", ports(json!(8080), "tcp"));
    assert_code(host.call(&other), 100, "8080");

    // The port stays with the container until it leaves its last network.
    host.call(&first.variable("CNI_COMMAND", "DEL")).unwrap();
    assert_code(host.call(&other), 100, "8080");
    host.call(&second.variable("CNI_COMMAND", "DEL")).unwrap();
    host.call(&other).unwrap();
}

/// A call that is correct, except that no daemon listens.
fn offline(command: &str) -> Call {
    let input =
        json!({"cniVersion": "1.1.0", "name": "app", "type": "overlay", "socket": "/no/such.sock"});
    Call::new(&[], input)
        .variable("CNI_COMMAND", command)
        .variable("CNI_CONTAINERID", "a")
        .variable("CNI_NETNS", "/proc/self/ns/net")
        .variable("CNI_IFNAME", "eth0")
}

fn ports(host_port: Value, protocol: &str) -> Value {
    json!({"portMappings": [{"hostPort": host_port, "containerPort": 80, "protocol": protocol}]})
}

fn aliases(call: &Call, aliases: Value) -> Call {
    call.clone()
        .key("runtimeConfig", json!({"aliases": aliases}))
}
