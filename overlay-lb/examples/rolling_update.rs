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
    let mut first = task(1, "node-1");
    let second = task(2, "node-2");
    show("before", &[&first, &second]);

    let mut third = task(3, "node-3");
    third.phase = Phase::Starting;
    first.phase = Phase::Draining;
    show("task 1 drains, task 3 starts", &[&first, &second, &third]);

    third.phase = Phase::Ready;
    show("task 3 is ready", &[&first, &second, &third]);
}

fn show(step: &str, tasks: &[&Endpoint]) {
    let view = View::new(tasks.iter().copied().cloned());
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

    let reply = answer(&[&view], Question::new("tasks.web", Kind::A));
    println!("  tasks.web is {reply:?}");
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
