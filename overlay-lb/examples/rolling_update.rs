//! A rolling update, showing how a service's virtual IP, published port and DNS name change
//! together.
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::net::{IpAddr, Ipv4Addr};

use overlay_lb::{
    Protocol,
    swarm::{
        Endpoint, Phase, PortKey, PublishedPort, View,
        dns::{Kind, Question, answer},
    },
};

const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 1, 2));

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

    if let Some(vip) = view.virtual_ip(VIP) {
        println!("  virtual IP {VIP} -> {:?}", vip.backends);
    }
    if let Some(port) = view.port_table(PortKey::new(Protocol::Tcp, 8080)) {
        let slots = port.slots(|task| Some(format!("{} on {}", task.id, task.node)));
        println!("  port 8080/tcp -> {slots:?}");
    }

    let reply = answer(&[&view], Question::new("tasks.web", Kind::A));
    println!("  tasks.web is {reply:?}");
}

fn task(index: u8, node: &str) -> Endpoint {
    let mut task = Endpoint::new(format!("task-{index}"), node, Phase::Ready);
    task.service_id = "service-1".into();
    task.service_name = "web".into();
    task.addresses = vec![IpAddr::from([10, 0, 1, 2 + index])];
    task.vips = vec![VIP];
    task.ports = vec![PublishedPort::new(Protocol::Tcp, 8080, 80)];
    task
}
