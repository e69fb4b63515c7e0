//! Rows of Docker's specification about names. CONTRIBUTING.md explains their identifiers.

use std::net::IpAddr;

use overlay_lb::swarm::dns::{Answer, Kind, Question, answer};
use overlay_lb::swarm::{Endpoint, Phase, View};

/// S454, S455.
#[test]
fn a_shared_alias_leads_to_the_tasks_of_all_its_services() {
    let view = View::new([task("blue", 1), task("blue", 2), task("green", 3)]);
    assert_eq!(resolve(&[&view], "shop"), [1, 2, 3]);
    assert_eq!(resolve(&[&view], "tasks.shop"), [1, 2, 3]);

    let with_vips = [("blue", 1, 101), ("green", 3, 102)].map(|(service, number, vip)| {
        let mut task = task(service, number);
        task.vips = vec![address(vip)];
        task
    });
    assert_eq!(resolve(&[&View::new(with_vips)], "tasks.shop"), [1, 3]);
}

/// S459, S460.
#[test]
fn a_task_has_no_name_before_it_is_healthy_or_once_it_is_stopping() {
    for phase in [Phase::Starting, Phase::Draining, Phase::Gone] {
        let mut second = task("blue", 2);
        second.phase = phase;
        let view = View::new([task("blue", 1), second]);

        assert_eq!(resolve(&[&view], "blue.2.x"), [0; 0], "{phase:?}");
        for name in ["blue", "shop", "tasks.blue", "tasks.shop"] {
            assert_eq!(resolve(&[&view], name), [1], "{name}, {phase:?}");
        }
    }
}

/// D104, D105, D106, D133.
#[test]
fn an_alias_leads_to_all_containers_that_have_it_in_one_network() {
    let front = View::new([container("Web", 1, "Site"), container("copy", 2, "site")]);
    let back = View::new([container("Web", 11, "api")]);
    let (front, back) = (front.named("front"), back.named("back"));

    for name in ["site", "SITE"] {
        assert_eq!(resolve(&[&front], name), [1, 2]);
        assert_eq!(resolve(&[&back], name), [0; 0]);
    }
    for name in ["Web", "web", "WEB"] {
        assert_eq!(resolve(&[&front], name), [1]);
    }

    assert_eq!(resolve(&[&front, &back], "api"), [11]);
    assert_eq!(resolve(&[&front, &back], "web.back"), [11]);
    assert_eq!(resolve(&[&back, &front], "web.front"), [1]);
}

/// A ready task of a service without a VIP, whose alias is `shop`.
fn task(service: &str, number: u8) -> Endpoint {
    let mut task = container(&format!("{service}.{number}.x"), number, "shop");
    task.service_id = format!("id-{service}");
    task.service_name = service.into();
    task
}

fn container(name: &str, number: u8, alias: &str) -> Endpoint {
    let mut container = Endpoint::new(name, "n1", Phase::Ready);
    container.container_name = name.into();
    container.addresses = vec![address(number)];
    container.aliases = vec![alias.into()];
    container
}

fn address(number: u8) -> IpAddr {
    [10, 0, 1, number].into()
}

/// The numbers of the addresses that a name has, in ascending order.
fn resolve(networks: &[&View], name: &str) -> Vec<u8> {
    let Answer::Addresses { addrs, .. } = answer(networks, Question::new(name, Kind::A)) else {
        return Vec::new();
    };
    (0..=u8::MAX)
        .filter(|number| addrs.contains(&address(*number)))
        .collect()
}
