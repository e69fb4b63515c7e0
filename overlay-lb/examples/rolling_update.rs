//! A service is replaced task by task; clients of its virtual IP, its name and its port follow in
//! one step.
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::net::IpAddr;

use overlay_lb::{
    Protocol,
    swarm::{
        Endpoint, Phase, PortKey, PublishedPort, View,
        dns::{Kind, Question, answer},
    },
};

fn main() {
    let old = [task(1, "node-1"), task(2, "node-2")];
    show("before", &View::new(old.clone()));

    let [first, second] = old;
    let leaving = in_phase(Phase::Draining, first);
    let coming = in_phase(Phase::Starting, task(3, "node-3"));
    show(
        "task 1 drains, task 3 starts",
        &View::new([leaving.clone(), second.clone(), coming.clone()]),
    );

    let ready = in_phase(Phase::Ready, coming);
    show("task 3 is ready", &View::new([leaving, second, ready]));
}

fn show(step: &str, view: &View) {
    println!("{step}");
    for (vip, tasks) in view.virtual_ip_table().vips {
        println!("  virtual IP {vip} -> {tasks:?}");
    }
    for (PortKey { protocol, port, .. }, table) in view.mesh_table("node-2").ports {
        println!(
            "  port {port}/{protocol}: nodes {:?}, here {:?}",
            table.nodes, table.local
        );
    }
    println!(
        "  tasks.web is {:?}",
        answer(&[view], Question::new("tasks.web", Kind::A))
    );
}

fn task(index: u8, node: &str) -> Endpoint {
    let mut task = Endpoint::new(format!("task-{index}"), node, Phase::Ready);
    task.service_id = "service-1".into();
    task.service_name = "web".into();
    task.addresses = vec![IpAddr::from([10, 0, 1, 2 + index])];
    task.vips = vec![IpAddr::from([10, 0, 1, 2])];
    task.ports = vec![PublishedPort::new(Protocol::Tcp, 8080, 80)];
    task
}

fn in_phase(phase: Phase, mut task: Endpoint) -> Endpoint {
    task.phase = phase;
    task
}
