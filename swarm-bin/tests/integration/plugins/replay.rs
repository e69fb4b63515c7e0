//! The recorded requests of real runtimes.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use test_harness::wait_until;

use super::host::{Call, Host, TIMEOUT, start_swarm_with};

#[test(slow, programs("nsenter", "ip"))]
fn the_requests_of_podman_4_are_served() {
    let seen = replay(include_str!("../../transcripts/cni-podman-4.3.jsonl"));
    let web = &seen[0];
    assert_eq!(web["Name"], "web");
    assert_eq!(web["Aliases"], json!(["api", "a1a1a1a1a1a1"]));
    assert_eq!(web["HostPorts"], json!([port("tcp", 8080)]));
    assert_eq!(seen[1]["Addresses"], json!(["10.0.1.77"]));
    assert_eq!(seen[1]["Mac"], "02:42:0a:00:01:4d");
    assert_eq!(seen.len(), 8);
}

#[test(slow, programs("nsenter", "ip"))]
fn the_requests_of_podman_5_are_served() {
    let seen = replay(include_str!("../../transcripts/netavark-podman-5.8.jsonl"));
    let web = &seen[0];
    assert_eq!(web["Name"], "web");
    assert_eq!(web["Aliases"], json!(["api", "a2a2a2a2a2a2", "webhost"]));
    assert_eq!(web["HostPorts"], json!([port("tcp", 8080)]));
    assert_eq!(seen[1]["Addresses"], json!(["10.0.1.77"]));
    assert_eq!(seen[1]["Mac"], "02:42:0a:00:01:4d");
    assert_eq!(seen[8]["Service"], "web");
    assert_eq!(seen[9]["Name"], "shop");
}

#[test(slow, programs("nsenter", "ip"))]
fn the_requests_of_nomad_are_served() {
    let seen = replay(include_str!("../../transcripts/cni-nomad-1.11.jsonl"));
    assert_eq!(seen[0]["Name"], "plain-web-00000000");
    assert_eq!(seen[0]["Aliases"], json!(["api", "plain-web"]));
    let ports = json!([port("tcp", 23152), port("udp", 23152)]);
    assert_eq!(seen[0]["HostPorts"], ports);
    assert_eq!(seen[1]["Name"], "shop-web-00000000");
}

#[test(slow, programs("nsenter", "ip"))]
fn the_requests_of_ctr_and_cnitool_are_served() {
    let ctr = include_str!("../../transcripts/cni-ctr-1.6.jsonl");
    let cnitool = include_str!("../../transcripts/cni-cnitool-1.0.jsonl");
    let seen = replay(&format!("{}\n{cnitool}", ctr.trim_end()));
    let names: Vec<&Value> = seen.iter().map(|options| &options["Name"]).collect();
    assert_eq!(names, ["web", "db", "cnitool-82e215debf7df4651d36"]);
}

/// Replays a transcript on a worker. Returns the options of the attachments that it has created.
fn replay(transcript: &str) -> Vec<Value> {
    let cluster = start_swarm_with(2, "backend");
    let manager = Host::new(&cluster, 0);
    manager.run("network create --attachable front");
    manager.run("network create --attachable --subnet 10.0.9.0/24 x");

    let mut replay = Replay {
        host: Host::new(&cluster, 1),
        namespaces: BTreeSet::new(),
        attachments: Vec::new(),
        last_result: Value::Null,
    };
    for line in transcript.lines() {
        println!("{line:.200}");
        let line: Value = serde_json::from_str(&replay.with_own_addresses(line)).unwrap();
        match line["step"].as_str() {
            Some(step) if step.starts_with("simulated reboot") => replay.remove_namespaces(),
            Some(step) if step.contains("service=web") => {
                manager.run("service create --name web --network backend --attachable");
            }
            Some(_) => {}
            None => replay.call(&line),
        }
    }

    replay.remove_namespaces();
    replay
        .attachments
        .iter()
        .map(|attachment| attachment["Options"].clone())
        .collect()
}

struct Replay<'a> {
    host: Host<'a>,
    namespaces: BTreeSet<String>,
    /// What the daemon has listed after each ADD.
    attachments: Vec<Value>,
    last_result: Value,
}

impl Replay<'_> {
    /// Runtimes repeat the addresses that they have got, and the test plugin had fixed ones.
    fn with_own_addresses(&self, line: &str) -> String {
        let Some(last) = self
            .attachments
            .iter()
            .rfind(|attachment| attachment["Network"] == "backend")
        else {
            return line.to_owned();
        };
        let address = last["Addresses"][0].as_str().unwrap();
        line.replace("10.0.1.5", address.strip_suffix("/24").unwrap())
            .replace("02:42:0a:00:01:05", last["Mac"].as_str().unwrap())
    }

    fn call(&mut self, line: &Value) {
        let (call, namespace) = self.adapt(line);
        let result = self.host.call(&call);
        assert_eq!(result.is_ok(), line["exit"] == 0, "{result:?}");
        let Ok(result) = result else { return };

        let input = &line["stdin"];
        let command = line["env"]["CNI_COMMAND"].as_str();
        let id = line["env"]["CNI_CONTAINERID"].as_str();
        let interface = line["env"]["CNI_IFNAME"].as_str();
        let interface = interface.or(input["network_options"]["interface_name"].as_str());
        let id = id.or(input["container_id"].as_str());
        let owner = format!(":{}:{}", id.unwrap_or(""), interface.unwrap_or(""));
        let found = self
            .host
            .attachments()
            .into_iter()
            .find(|attachment| attachment["Owner"].as_str().unwrap().ends_with(&owner));

        match command.or(line["argv"][0].as_str()).unwrap() {
            "ADD" | "setup" => {
                let attachment = found.unwrap();
                self.check_added(&attachment, &namespace, &result);
                assert_eq!(result["cniVersion"], input["cniVersion"]);
                self.attachments.push(attachment);
                self.last_result = result;
            }
            "DEL" | "teardown" => {
                assert_eq!((result, found), (Value::Null, None));
                if !namespace.is_empty() {
                    let interfaces = self.host.interfaces(&namespace);
                    assert!(!interfaces.contains(interface.unwrap()), "{interfaces}");
                }
            }
            "CHECK" => assert_eq!(result, Value::Null),
            "VERSION" => assert_eq!(result["supportedVersions"][1], "1.0.0"),
            "create" => {
                for key in ["name", "id", "driver"] {
                    assert_eq!(result[key], input[key]);
                }
            }
            other => panic!("unknown command {other}"),
        }
    }

    fn check_added(&self, attachment: &Value, namespace: &str, result: &Value) {
        let address = attachment["Addresses"][0].as_str().unwrap();
        let interface = attachment["Interface"].as_str().unwrap();
        for part in [
            address,
            interface,
            attachment["DnsServer"].as_str().unwrap(),
        ] {
            assert!(result.to_string().contains(part), "{part}: {result}");
        }

        let interfaces = self.host.interfaces(namespace);
        let has_address = interfaces
            .lines()
            .any(|line| line.starts_with(interface) && line.contains(address));
        assert!(has_address, "{interfaces}");
        // Some runtimes leave `lo` down, and then it has no address.
        assert!(interfaces.contains("127.0.0.1/8"), "{interfaces}");
    }

    /// Returns the recorded call with this node's socket and namespace, and that namespace's name.
    fn adapt(&mut self, line: &Value) -> (Call, String) {
        let recorded = line["env"]["CNI_NETNS"]
            .as_str()
            .or(line["argv"][1].as_str());
        let recorded = recorded.filter(|path| path.starts_with('/'));
        let namespace = recorded.unwrap_or("").replace('/', "_");
        if recorded.is_some() && self.namespaces.insert(namespace.clone()) {
            self.host.create_namespace(&namespace);
        }

        let mut text = line.to_string();
        if let Some(recorded) = recorded {
            text = text.replace(recorded, &self.host.path(&namespace));
        }
        let line: Value = serde_json::from_str(&text).unwrap();

        let mut call = Call::new(&[], line["stdin"].clone());
        call.args = serde_json::from_value(line["argv"].clone()).unwrap_or_default();
        for (name, value) in line["env"].as_object().into_iter().flatten() {
            call = call.variable(name, value.as_str().unwrap());
        }
        if line["env"]["CNI_COMMAND"] == "CHECK" {
            call.input["prevResult"] = self.last_result.clone();
        }

        let options = match call.args.first().map(String::as_str) {
            None => &mut call.input,
            Some("create") => &mut call.input["options"],
            Some(_) => &mut call.input["network"]["options"],
        };
        options["socket"] = json!(self.host.socket());
        if line["exit"] != 0 {
            options["network"] = json!("absent");
        }
        for key_of_test_plugin in ["net", "second"] {
            options.as_object_mut().unwrap().remove(key_of_test_plugin);
        }
        (call, namespace)
    }

    /// Runtimes send no DEL after a reboot, and `ctr` none for a container in the background.
    fn remove_namespaces(&mut self) {
        for namespace in std::mem::take(&mut self.namespaces) {
            self.host.remove_namespace(&namespace);
        }
        wait_until("no attachment is left", TIMEOUT, || {
            self.host.attachments().is_empty()
        });
    }
}

fn port(protocol: &str, host_port: u16) -> Value {
    json!({"Protocol": protocol, "HostPort": host_port, "TargetPort": 80, "HostAddr": null})
}
