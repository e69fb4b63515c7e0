//! Nomad with the task drivers `raw_exec` and `docker`. `host1` is its server, and both nodes are its clients.

use super::guide::Guide;
use super::{Hosts, SERVER, expect_answers};
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn the_guide_works_as_printed() {
    let hosts = Hosts::boot("nomad");

    let guide = Guide::set_up(include_str!("../../../../docs/nomad.md"), &hosts);
    start_agents(&hosts);
    guide.finish();

    hosts.expect_nothing_left();
}

#[test(variant, root)]
fn a_group_has_names_and_ports_through_restarts_and_a_reboot() {
    let mut hosts = Hosts::with_swarm("nomad");
    hosts.add_network("app", "-o encrypted");
    hosts.add_service("shop-web");
    start_agents(&hosts);

    hosts.host1.write("/root/shop.hcl", &job("raw_exec", ""));
    hosts.host1.sh("nomad job run -detach shop.hcl");
    expect_working_group(&hosts);
    let before = hosts.host2.sh("swarm-bin attachment ls");

    hosts.host2.stop("nomad", "TERM");
    hosts.host2.stop("daemon", "KILL");
    hosts.host2.start_daemon();
    start_agent(&hosts.host2);
    expect_working_group(&hosts);
    let wire = hosts.capture(|| expect_names_and_virtual_ip(&hosts));
    assert!(
        wire.contains("> 192.168.99.2.4789") && !wire.contains("answers"),
        "{wire}"
    );
    assert_eq!(hosts.host2.sh("swarm-bin attachment ls"), before);

    hosts.host2.reboot();
    hosts.host2.start_daemon();
    start_agent(&hosts.host2);
    expect_working_group(&hosts);

    hosts.host1.sh("nomad job stop -detach -purge shop");
    hosts.expect_nothing_left();
}

/// Only `host2` has Docker. Neither has the plugin `bridge`, without which Nomad sends no CHECK.
#[test(variant, root)]
fn a_docker_task_has_its_network_after_a_power_cut_whichever_service_starts_first() {
    let site = Site::new();
    let mut hosts = Hosts {
        host1: site.add_machine("host1", &["nomad"]),
        host2: site.add_machine("host2", &["nomad", "docker"]),
        client: site.add_machine("client", &[]),
    };
    hosts.form_swarm();
    hosts.add_network("app", "");
    hosts.add_service("shop-web");
    hosts.host2.start_engine();
    hosts.host2.sh(&format!(
        r#"{} import -c 'CMD ["/bin/sleep", "9999"]' /run/image/layer.tar pause:1"#,
        hosts.host2.engine_command()
    ));
    start_agents(&hosts);

    let job = job("docker", r#"image = "pause:1""#).replace("$(hostname)", "host2");
    hosts.host1.write("/root/shop.hcl", &job);
    hosts.host1.sh("nomad job run -detach shop.hcl");
    hosts.expect_published(&["host2"]);

    // Nomad does not replace a failed allocation of a system job, so the same one has to come back.
    let attachment = "swarm-bin attachment ls | grep -o 'shop-web-[0-9a-f]*'";
    let before = hosts.host2.sh(attachment);

    for is_daemon_first in [true, false] {
        hosts.host2.reboot();
        hosts.client.sh("busybox ip neigh flush dev eth1");
        hosts.host2.start_engine();
        if is_daemon_first {
            hosts.host2.start_daemon();
            start_agent(&hosts.host2);
        } else {
            start_agent(&hosts.host2);
            hosts.host2.eventually("grep -a -x overlay /proc/*/comm");
            hosts.host2.start_daemon();
        }

        hosts.expect_published(&["host2"]);
        let answer = ["host2 answers 192.168.99.3"];
        expect_answers(
            &hosts.client,
            "busybox",
            "http://192.168.99.2:8081",
            &answer,
        );
        assert_eq!(hosts.host2.sh(attachment), before);
    }
}

/// One allocation on each node that has the driver, with a host port.
fn job(driver: &str, driver_config: &str) -> String {
    format!(
        r#"
job "shop" {{
  type = "system"

  group "web" {{
    restart {{
      delay = "1s"
    }}

    network {{
      mode = "cni/app"

      cni {{
        args = {{ SERVICE = "shop-web" }}
      }}

      port "http" {{
        static = 8081
        to     = 80
      }}
    }}

    task "httpd" {{
      driver = "{driver}"

      config {{
        {driver_config}
        command = "sh"
        args    = ["-c", "NAME=$(hostname) exec busybox {SERVER}"]
      }}
    }}
  }}
}}"#
    )
}

fn expect_working_group(hosts: &Hosts) {
    hosts.expect_published(&["host1", "host2"]);
    let answer = ["host2 answers 192.168.99.3"];
    expect_answers(
        &hosts.client,
        "busybox",
        "http://192.168.99.2:8081",
        &answer,
    );
    expect_names_and_virtual_ip(hosts);
}

/// Sends requests from the allocation on `host2` to that on `host1`.
fn expect_names_and_virtual_ip(hosts: &Hosts) {
    let Hosts { host1, host2, .. } = hosts;
    let other = host1.sh("swarm-bin attachment ls | grep -o 'shop-web-[0-9a-f]*'");
    let enter = "nsenter --net=$(swarm-bin attachment ls | grep -o '/var/run/netns/.*')";
    for name in [other.as_str(), "shop-web"] {
        let address = host2.eventually(&format!(
            "{enter} busybox nslookup -type=a {name}. 127.0.0.11 | grep -o '10\\.[0-9.]*$'"
        ));
        host2.eventually(&format!(
            "{enter} curl -sS -m 5 http://{address} | grep 'host1 answers'"
        ));
    }
}

fn start_agents(hosts: &Hosts) {
    for node in hosts.nodes() {
        start_agent(node);
    }
    let count = "test $(nomad node status | grep -c -w ready) = 2";
    hosts.host1.eventually(count);
}

fn start_agent(host: &Machine) {
    configure_agent(host);

    // Nomad fails with read-only control groups, but works without any. Docker needs them, so they stay for it.
    host.start(
        "nomad",
        "unshare -m --propagation unchanged sh -c \
         'mount --make-rslave /sys; umount /sys/fs/cgroup; exec nomad agent -config /etc/nomad.d'",
    );
    host.eventually("nomad node status -self");
}

pub(super) fn configure_agent(host: &Machine) {
    let is_server = host.name == "host1";
    let addr = &host.addr;
    let config = format!(
        r#"
data_dir             = "/var/lib/nomad"
disable_update_check = true

advertise {{
  http = "{addr}"
  rpc  = "{addr}"
  serf = "{addr}"
}}

server {{
  enabled          = {is_server}
  bootstrap_expect = 1
}}

client {{
  enabled           = true
  servers           = ["192.168.99.1"]
  network_interface = "eth1"
  cpu_total_compute = 2000
  options           = {{ "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean" }}
}}

plugin "docker" {{
  config {{
    infra_image = "pause:1"

    gc {{
      image = false
    }}
  }}
}}

plugin "raw_exec" {{
  config {{
    enabled = true
  }}
}}"#
    );
    host.write("/etc/nomad.d/nomad.hcl", &config);
}
