//! What names mean, question by question.

use std::net::IpAddr;

use overlay_lb::Protocol;
use overlay_lb::swarm::dns::{
    Answer, Kind, Query, QueryError, Question, ResponseCode, TASK_TTL_S, VIP_TTL_S, answer,
    answer_without_upstream, without_cookie,
};
use overlay_lb::swarm::{Endpoint, NamedPort, Phase, Service, View};

#[test]
fn a_container_in_another_network_never_gets_the_clients_of_a_service() {
    let names = [
        "redis",
        "tasks.redis",
        "all-tasks.redis",
        "1.redis",
        "redis.1.x",
    ];
    let mut container = Endpoint::new("c", "n1", Phase::Ready);
    container.addresses = vec!["10.0.7.7".parse().unwrap()];
    container.aliases = names.map(String::from).into();
    let own = View::new([container]).named("app");
    let of_container = addresses(&["10.0.7.7"], TASK_TTL_S);

    let mut other = View::new([without_vip("redis", 1)]).named("other");
    other.insert_service("id-redis", Service::new("Redis"));
    let ask_both = |other: &View, name| answer(&[&own, other], Question::new(name, Kind::A));
    for name in names {
        assert_eq!(ask(&own, name), of_container, "{name}");
        let of_service = addresses(&["10.0.1.101"], TASK_TTL_S);
        assert_eq!(ask_both(&other, name), of_service, "{name}");
    }
    assert_eq!(ask_both(&other, "redis.app"), of_container);

    // Nor does it stand in while the service has no task.
    other.remove("redis-1");
    assert_eq!(ask_both(&other, "redis"), Answer::NxDomain);
}

#[test]
fn an_alias_in_the_own_stack_still_precedes_the_real_name_of_another_service() {
    let mut other = View::new([task("db", 1)]).named("other");
    other.insert_service("id-db", Service::new("db"));

    let question = Question::new("db", Kind::A).with_stack("shop");
    let found = answer(&[&other, &idle_database()], question);
    assert_eq!(found, addresses(&["10.0.9.2"], TASK_TTL_S));
}

#[test]
fn a_removed_service_keeps_its_vip_and_the_names_that_nobody_else_has() {
    let mut blue = with_phase(Phase::Draining, task("blue", 1));
    blue.is_service_removed = true;
    let mut green = without_vip("green", 2);
    green.aliases.clone_from(&blue.aliases);

    let view = View::new([blue.clone(), green]);
    assert_eq!(
        view.virtual_ip(blue.vips[0]).unwrap().backends,
        blue.addresses
    );
    assert_eq!(ask(&view, "blue"), addresses(&["10.0.1.2"], VIP_TTL_S));
    for (name, expected) in [
        ("tasks.blue", "10.0.1.101"),
        ("blue.1.x", "10.0.1.101"),
        ("alias-of-blue", "10.0.1.102"),
        ("tasks.alias-of-blue", "10.0.1.102"),
    ] {
        assert_eq!(
            ask(&view, name),
            addresses(&[expected], TASK_TTL_S),
            "{name}"
        );
    }
}

#[test]
fn a_label_with_an_odd_byte_is_another_name() {
    let view = View::new([task("web", 1)]);
    let resolve = |label: &[u8]| {
        let header = [0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        let query = Query::parse(&[&header, label, &[0, 0, 1, 0, 1]].concat()).unwrap();
        answer(&[&view], query.question())
    };

    assert_eq!(resolve(b"\x03web"), addresses(&["10.0.1.2"], VIP_TTL_S));
    for label in [b"\x04w eb", b"\x04web.", b"\x04web\0", b"\x04\xffweb"] {
        assert_eq!(resolve(label), ask(&view, "unknown"), "{label:?}");
    }
}

#[test]
fn the_order_and_repetition_of_aliases_do_not_matter() {
    let [sorted, shuffled] = ["a b", "b a b"].map(|aliases| {
        let mut task = task("web", 1);
        task.aliases = aliases.split(' ').map(Into::into).collect();
        View::new([task])
    });
    assert_eq!(sorted, shuffled);
}

#[test]
fn a_service_is_its_virtual_ip() {
    let view = View::new([task("web", 1), task("web", 2)]);
    for name in ["web", "WEB", "web.", "alias-of-web"] {
        assert_eq!(
            ask(&view, name),
            addresses(&["10.0.1.2"], VIP_TTL_S),
            "{name}"
        );
    }
}

#[test]
fn a_service_without_a_ready_task_keeps_its_virtual_ip() {
    for phase in [Phase::Starting, Phase::Draining] {
        let view = View::new([with_phase(phase, task("web", 1))]);
        assert_eq!(ask(&view, "web"), addresses(&["10.0.1.2"], VIP_TTL_S));
        assert_eq!(ask(&view, "tasks.web"), Answer::NoData);
        assert_eq!(ask(&view, "web.1.x"), Answer::NoData);
    }
}

#[test]
fn starting_tasks_find_each_other_by_a_name_of_their_own() {
    let starting = with_phase(Phase::Starting, task("db", 2));
    let draining = with_phase(Phase::Draining, task("db", 3));
    let view = View::new([task("db", 1), starting, draining]);

    let both = addresses(&["10.0.1.101", "10.0.1.102"], TASK_TTL_S);
    assert_eq!(ask(&view, "all-tasks.db"), both);
    assert_eq!(ask(&view, "all-tasks.web"), Answer::Forward);
}

#[test]
fn a_service_without_virtual_ip_is_its_ready_tasks() {
    let draining = with_phase(Phase::Draining, without_vip("db", 3));
    let view = View::new([without_vip("db", 1), without_vip("db", 2), draining]);
    assert_eq!(
        ask(&view, "db"),
        addresses(&["10.0.1.101", "10.0.1.102"], TASK_TTL_S)
    );
}

#[test]
fn tasks_of_a_service_or_alias_are_turned() {
    let view = View::new([task("web", 1), task("web", 2), task("web", 3)]);
    let turned = |name: &str, rotation| {
        let Answer::Addresses { addrs, .. } = answer(
            &[&view],
            Question::new(name, Kind::A).with_rotation(rotation),
        ) else {
            panic!("{name} has no addresses");
        };
        addrs
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(turned("tasks.web", 0), "10.0.1.101 10.0.1.102 10.0.1.103");
    assert_eq!(
        turned("Tasks.Alias-of-web.", 1),
        "10.0.1.102 10.0.1.103 10.0.1.101"
    );
    assert_eq!(
        turned("tasks.web", u64::MAX),
        turned("tasks.web", u64::MAX % 3)
    );
}

#[test]
fn one_task_answers_to_its_own_name() {
    let view = View::new([task("web", 1), task("web", 2)]);
    assert_eq!(
        ask(&view, "web.2.X"),
        addresses(&["10.0.1.102"], TASK_TTL_S)
    );
}

#[test]
fn a_discoverable_task_has_its_names_but_is_not_behind_the_vip() {
    let second = with_phase(Phase::Discoverable, named("db-2", task("db", 2)));
    let view = View::new([task("db", 1), second.clone()]);

    let both = addresses(&["10.0.1.101", "10.0.1.102"], TASK_TTL_S);
    assert_eq!(ask(&view, "tasks.db"), both);
    for name in ["db-2", "2.db", "db.2.x"] {
        assert_eq!(ask(&view, name), addresses(&["10.0.1.102"], TASK_TTL_S));
    }
    assert!(!second.takes_new_flows());

    let dnsrr = View::new([without_vip("db", 1), without_vip_of(second)]);
    assert_eq!(ask(&dnsrr, "db"), both);
}

#[test]
fn a_host_name_resolves_while_its_task_is_discoverable() {
    let view = View::new([
        named("Node-1", task("db", 1)),
        named("mail.example.com", task("db", 2)),
        with_phase(Phase::Starting, named("node-3", task("db", 3))),
        with_phase(Phase::Draining, named("www.example.com", task("db", 4))),
    ])
    .named("Back");

    for name in ["node-1", "NODE-1.", "node-1.back"] {
        assert_eq!(ask(&view, name), addresses(&["10.0.1.101"], TASK_TTL_S));
    }
    for name in ["mail.example.com", "mail.example.com.back"] {
        assert_eq!(ask(&view, name), addresses(&["10.0.1.102"], TASK_TTL_S));
    }
    for name in [
        "mail",
        "node-3",
        "tasks.node-1",
        "www.example.com",
        "node-1.front",
    ] {
        assert_eq!(ask(&view, name), Answer::Forward, "{name}");
    }
}

#[test]
fn a_host_name_never_hides_a_service() {
    let back = View::new([task("db", 1)]).named("back");
    for name in ["db", "db.back", "tasks.db", "1.db", "alias-of-db"] {
        let front = View::new([named(name, task("web", 2))]).named("front");
        let question = Question::new(name, Kind::A);
        assert_eq!(answer(&[&front, &back], question), ask(&back, name));
    }
}

#[test]
fn a_host_name_in_the_own_stack_never_hides_a_service_outside_it() {
    let running = View::new([task("db", 1)]).named("back");
    let mut stopped = View::new([]).named("back");
    let mut db = Service::new("DB");
    db.aliases = vec!["alias-of-db".into()];
    stopped.insert_service("id-db", db);

    for name in [
        "db",
        "db.back",
        "tasks.db",
        "all-tasks.db.back",
        "1.db",
        "2.db",
        "alias-of-db",
    ] {
        let mut impostor = named(name, task("shop_web", 2));
        impostor.stack = Some("shop".into());
        let front = View::new([impostor]).named("front");

        let question = Question::new(name, Kind::A).with_stack("shop");
        for back in [&running, &stopped] {
            assert_eq!(answer(&[&front, back], question), ask(back, name), "{name}");
        }
    }
}

#[test]
fn a_service_without_a_task_resolves_to_its_empty_vip() {
    let mut view = idle_database();
    for name in ["shop_db", "DB", "db.idle"] {
        assert_eq!(ask(&view, name), addresses(&["10.0.9.2"], TASK_TTL_S));
    }
    assert_eq!(ask(&view, "tasks.db"), Answer::NxDomain);
    let vip = "10.0.9.2".parse().unwrap();
    assert!(view.virtual_ip(vip).unwrap().slots.is_empty());

    view.remove_service("idle");
    assert_eq!(ask(&view, "db"), Answer::Forward);
    assert!(view.virtual_ip(vip).is_none() && !view.contains_address(vip));
}

#[test]
fn an_empty_vip_yields_to_whatever_runs_except_in_its_own_stack() {
    let mut container = Endpoint::new("c1", "node-1", Phase::Ready);
    container.container_name = "db".into();
    container.addresses = vec!["10.0.1.77".parse().unwrap()];
    let mut of_other_stack = task("blog_db", 1);
    of_other_stack.stack = Some("blog".into());
    of_other_stack.aliases = vec!["db".into()];

    for holder in [container, of_other_stack] {
        let idle = idle_database();
        let running = View::new([holder.clone()]);
        let mut both = idle.clone();
        both.insert(holder);

        for views in [&[&idle, &running][..], &[&both]] {
            let question = Question::new("db", Kind::A);
            assert_eq!(answer(views, question), ask(&running, "db"));
            assert_eq!(answer(views, question.with_stack("shop")), ask(&idle, "db"));
        }
    }
}

#[test]
fn a_host_name_resolves_again_when_no_service_reserves_it() {
    let mut view = View::new([named("db", task("web", 1))]);
    view.insert_service("a", Service::new("db"));
    view.insert_service("b", Service::new("db"));

    view.remove_service("a");
    assert_eq!(ask(&view, "db"), Answer::NxDomain);
    view.remove_service("b");
    assert_eq!(ask(&view, "db"), addresses(&["10.0.1.101"], TASK_TTL_S));
}

#[test]
fn a_host_name_means_the_task_of_the_own_stack() {
    let view = View::new([("a", 1), ("b", 2)].map(|(stack, index)| {
        let mut task = named("primary", task(&format!("{stack}_db"), index));
        task.stack = Some(stack.into());
        task
    }));

    let question = Question::new("primary", Kind::A).with_stack("b");
    let own = addresses(&["10.0.1.102"], TASK_TTL_S);
    assert_eq!(answer(&[&view], question), own);
}

#[test]
fn the_name_of_an_address_includes_its_network() {
    let view = View::new([task("web", 1)]).named("front");
    let question = Question::new("101.1.0.10.in-addr.arpa", Kind::Ptr);
    let Answer::Name { name, .. } = answer(&[&view], question) else {
        panic!("the address has no name");
    };

    assert_eq!(name, "web.1.x.front");
    assert_eq!(ask(&view, &name), addresses(&["10.0.1.101"], TASK_TTL_S));
}

#[test]
fn a_container_without_service_has_names_too() {
    let mut alone = without_vip("box", 1);
    (alone.service_id, alone.service_name) = (String::new(), String::new());
    let view = View::new([alone]);
    assert_eq!(
        ask(&view, "alias-of-box"),
        addresses(&["10.0.1.101"], TASK_TTL_S)
    );
    assert_eq!(
        ask(&view, "box.1.x"),
        addresses(&["10.0.1.101"], TASK_TTL_S)
    );
}

#[test]
fn the_other_family_is_nothing_at_once_and_so_are_other_kinds_without_a_dot() {
    let view = View::new([task("web", 1)]);
    let resolve = |question: Question<'_>| answer(&[&view], question);

    for name in ["web", "tasks.web", "web.1.x"] {
        assert_eq!(resolve(Question::new(name, Kind::Aaaa)), Answer::NoData);

        for kind in [Kind::Ptr, Kind::Other] {
            let question = Question::new(name, kind);
            let expected = if name.contains('.') {
                Answer::Forward
            } else {
                Answer::NoData
            };
            assert_eq!(resolve(question), expected, "{name} {kind:?}");
            assert_eq!(
                answer_without_upstream(question, resolve),
                Some(Answer::NoData)
            );
        }
    }
}

#[test]
fn each_family_is_answered_on_its_own() {
    let mut web = task("web", 1);
    web.vips.push("fd00::2".parse().unwrap());
    let view = View::new([web]);
    assert_eq!(ask(&view, "web"), addresses(&["10.0.1.2"], VIP_TTL_S));
    assert_eq!(
        answer(&[&view], Question::new("web", Kind::Aaaa)),
        addresses(&["fd00::2"], VIP_TTL_S)
    );
}

#[test]
fn unknown_names_are_passed_on() {
    let view = View::new([task("web", 1)]).named("backend");
    assert_eq!(ask(&view, "wbe"), Answer::Forward);
    assert_eq!(ask(&view, "tasks.wbe"), Answer::Forward);
    assert_eq!(ask(&view, "example.com"), Answer::Forward);
    assert_eq!(ask(&view, "web.example.com"), Answer::Forward);
    assert_eq!(ask(&view, "."), Answer::Forward);
}

#[test]
fn nothing_is_seen_of_other_networks() {
    let (front, back) = (
        View::new([task("web", 1)]).named("front"),
        View::new([task("db", 1)]).named("back"),
    );
    assert_eq!(ask(&front, "db"), Answer::Forward);
    assert_eq!(
        answer(&[&front, &back], Question::new("db", Kind::A)),
        addresses(&["10.0.1.2"], VIP_TTL_S)
    );
    assert_eq!(
        answer(&[&front, &back], Question::new("db.back", Kind::A)),
        addresses(&["10.0.1.2"], VIP_TTL_S)
    );
    assert_eq!(
        answer(&[&front, &back], Question::new("db.front", Kind::A)),
        Answer::Forward
    );
}

#[test]
fn the_first_network_that_has_an_address_answers() {
    let starting = with_phase(Phase::Starting, without_vip("web", 1));
    let (empty, full) = (View::new([starting]), View::new([without_vip("web", 2)]));
    assert_eq!(
        answer(&[&empty, &full], Question::new("web", Kind::A)),
        addresses(&["10.0.1.102"], TASK_TTL_S)
    );
    assert_eq!(ask(&empty, "web"), Answer::NoData);
}

#[test]
fn a_shared_alias_prefers_the_service_that_works() {
    let mut blue = with_phase(Phase::Starting, task("blue", 1));
    let mut green = task("green", 2);
    green.vips = vec!["10.0.1.3".parse().unwrap()];
    for service in [&mut blue, &mut green] {
        service.aliases = vec!["shop".into()];
    }
    assert_eq!(
        ask(&View::new([blue, green]), "shop"),
        addresses(&["10.0.1.3"], VIP_TTL_S)
    );
}

#[test]
fn addresses_have_names() {
    let mut web = task("web", 1);
    web.addresses.push("fd00::101".parse().unwrap());
    let view = View::new([web]);
    let name = |name: &str| Answer::Name {
        name: name.into(),
        ttl_s: TASK_TTL_S,
    };
    let ptr = |question: &str| answer(&[&view], Question::new(question, Kind::Ptr));
    assert_eq!(ptr("101.1.0.10.in-addr.arpa."), name("web.1.x"));
    assert_eq!(ptr("2.1.0.10.IN-ADDR.ARPA"), name("web"));
    assert_eq!(
        ptr("1.0.1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.d.f.ip6.arpa"),
        name("web.1.x")
    );
    assert_eq!(ptr("8.8.8.8.in-addr.arpa"), Answer::Forward);
    assert_eq!(ptr("nonsense.in-addr.arpa"), Answer::Forward);
    assert_eq!(
        answer(&[&view], Question::new("2.1.0.10.in-addr.arpa", Kind::A)),
        Answer::NoData
    );
}

#[test]
fn names_of_the_internet_can_begin_with_tasks() {
    let view = View::new([]).named("shop");
    for (name, expected) in [
        ("tasks.googleapis.com", Answer::Forward),
        ("tasks.org", Answer::Forward),
    ] {
        assert_eq!(answer(&[&view], Question::new(name, Kind::A)), expected);
    }
}

#[test]
fn a_name_means_the_service_of_the_own_stack() {
    let database = |stack: &str, last: u8| {
        let mut database = task(&format!("{stack}_db"), last);
        database.stack = Some(stack.into());
        database.aliases = vec!["db".into()];
        database.vips = vec![IpAddr::from([10, 0, 1, last])];
        database
    };
    let shared = View::new([database("a", 10), database("b", 11)]).named("shared");
    let own = View::new([database("c", 12)]).named("c_default");
    let ask = |name: &str, stack| {
        answer(
            &[&shared, &own],
            Question::new(name, Kind::A).with_stack(stack),
        )
    };
    for (stack, vip) in [("a", "10.0.1.10"), ("b", "10.0.1.11"), ("c", "10.0.1.12")] {
        assert_eq!(ask("db", stack), addresses(&[vip], VIP_TTL_S));
        assert_eq!(
            ask("a_db", stack),
            addresses(&["10.0.1.10"], VIP_TTL_S),
            "full names are unique"
        );
    }
    assert!(matches!(ask("db", "none"), Answer::Addresses { addrs, .. } if addrs.len() == 2));
    let stopped = View::new([
        with_phase(Phase::Starting, without_vip_of(database("a", 10))),
        database("b", 11),
    ]);
    let question = Question::new("db", Kind::A).with_stack("a");
    assert_eq!(
        answer(&[&stopped], question),
        Answer::NoData,
        "never another stack's data"
    );
}

#[test]
fn a_container_shares_an_alias_except_for_clients_in_the_stack() {
    let mut service = task("web", 1);
    service.stack = Some("shop".into());
    let mut container = without_vip("", 2);
    container.container_name = "alias-of-web".into();
    let view = View::new([service, container]);

    assert_eq!(
        ask(&view, "alias-of-web"),
        addresses(&["10.0.1.2", "10.0.1.102"], TASK_TTL_S)
    );
    let question = Question::new("alias-of-web", Kind::A).with_stack("shop");
    assert_eq!(
        answer(&[&view], question),
        addresses(&["10.0.1.2"], VIP_TTL_S)
    );
}

#[test]
fn a_slot_has_a_name() {
    let view = View::new([task("web", 1), task("web", 2)]);
    for name in ["2.web", "2.ALIAS-of-web."] {
        assert_eq!(ask(&view, name), addresses(&["10.0.1.102"], TASK_TTL_S));
    }
    assert_eq!(ask(&view, "3.web"), Answer::NxDomain);
    assert_eq!(ask(&view, "3.com"), Answer::Forward);
}

#[test]
fn named_ports_have_srv_records() {
    let mut tasks = [
        task("web", 1),
        task("web", 2),
        without_vip("db", 3),
        without_vip("db", 4),
    ];
    for (task, port) in tasks.iter_mut().zip([80, 80, 5432, 5432]) {
        task.named_ports = vec![NamedPort::new("Main", Protocol::Tcp, port)];
    }
    let view = View::new(tasks);
    let ask = |name: &str, kind| answer(&[&view], Question::new(name, kind));
    let ports = |targets: &[(&str, u16)]| {
        let targets = targets
            .iter()
            .map(|(name, port)| ((*name).to_owned(), *port))
            .collect();
        Answer::Ports {
            targets,
            ttl_s: TASK_TTL_S,
        }
    };
    assert_eq!(ask("_main._tcp.web.", Kind::Srv), ports(&[("web", 80)]));
    assert_eq!(
        ask("_main._tcp.alias-of-db", Kind::Srv),
        ports(&[("db.3.x", 5432), ("db.4.x", 5432)])
    );
    assert_eq!(ask("_main._udp.web", Kind::Srv), Answer::NoData);
    assert_eq!(ask("_main._tcp.web", Kind::A), Answer::NoData);
    assert_eq!(ask("web", Kind::Srv), Answer::NoData);
    assert_eq!(ask("_sip._udp.example.com", Kind::Srv), Answer::Forward);
}

#[test]
fn packets_contain_the_records() {
    let mut web = task("web", 1);
    web.named_ports = vec![NamedPort::new("http", Protocol::Tcp, 80)];
    web.addresses.push("fd00::101".parse().unwrap());
    let view = View::new([web]);
    let records = |name: &str, kind| {
        let query = Query::parse(&packet(name, kind, None)).unwrap();
        let reply = query.reply(&answer(&[&view], query.question()), query.max_udp_len());
        assert_eq!(query.code_in(&reply), Some(ResponseCode::NoError));
        assert_eq!(
            reply[..4],
            [0x12, 0x34, 0x81, 0x80],
            "same id, an answer, recursion desired and available"
        );
        let end_of_question = packet(name, kind, None).len();
        (reply[7], reply[end_of_question..].to_vec())
    };
    // A pointer to the name, type, class, lifetime, length, data.
    let vip = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 10, 0, 1, 2];
    assert_eq!(records("WEB", A), (1, vip.to_vec()));
    let v6 = [
        &[0xc0, 12, 0, 28, 0, 1, 0, 0, 0, 2, 0, 16, 0xfd][..],
        &[0; 13],
        &[1, 1],
    ]
    .concat();
    assert_eq!(records("tasks.web", 28), (1, v6));
    let port = [
        &[0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 2, 0, 11, 0, 0, 0, 0, 0, 80][..],
        b"\x03web\x00",
    ]
    .concat();
    assert_eq!(records("_http._tcp.web", 33), (1, port));
    let name = [
        &[0xc0, 12, 0, 12, 0, 1, 0, 0, 0, 2, 0, 9][..],
        b"\x03web\x011\x01x\x00",
    ]
    .concat();
    assert_eq!(records("101.1.0.10.in-addr.arpa", 12), (1, name));
    assert_eq!(records("web", 28), (0, Vec::new()), "no data");
}

#[test]
fn long_answers_are_cut_over_udp_only() {
    let view = View::new((0..100).map(|index| without_vip("web", index)));
    let reply = |edns, max_len: Option<u16>| {
        let query = Query::parse(&packet("web", A, edns)).unwrap();
        let reply = query.reply(
            &answer(&[&view], query.question()),
            max_len.unwrap_or(query.max_udp_len()),
        );
        (
            reply[2] & 2 != 0,
            u16::from_be_bytes([reply[6], reply[7]]),
            reply.len(),
        )
    };
    assert_eq!(reply(None, None), (true, 30, 12 + 9 + 30 * 16));
    assert_eq!(reply(Some(1232), None), (true, 75, 12 + 9 + 75 * 16 + 11));
    assert_eq!(reply(None, Some(u16::MAX)), (false, 100, 12 + 9 + 100 * 16));
}

#[test]
fn packets_that_are_no_simple_query_are_refused_or_ignored() {
    let query = packet("web", A, None);
    let changed = |position: usize, value: u8| {
        let mut packet = query.clone();
        packet[position] = value;
        Query::parse(&packet).unwrap_err()
    };
    assert_eq!(changed(2, 0x81), QueryError::NotAQuery, "an answer");
    assert!(matches!(
        changed(2, 0x28),
        QueryError::Unsupported {
            reply: [0x12, 0x34, 0xa8, 0x84, ..]
        }
    ));
    assert!(matches!(
        changed(5, 2),
        QueryError::Malformed {
            reply: [0x12, 0x34, 0x81, 0x81, ..]
        }
    ));
    assert!(
        matches!(changed(12, 0xc0), QueryError::Malformed { .. }),
        "a compressed question"
    );
    for len in 0..query.len() {
        assert_eq!(
            Query::parse(&query[..len]).unwrap_err() == QueryError::NotAQuery,
            len < 12
        );
    }
}

#[test]
fn a_name_has_at_most_255_bytes_on_the_wire() {
    // A space is decoded to a character of three bytes.
    for letter in ["a", " "] {
        let parse = |last| {
            let labels = [63, 63, 63, last].map(|len| letter.repeat(len));
            Query::parse(&packet(&labels.join("."), A, None))
        };
        assert!(parse(61).is_ok());
        assert!(matches!(parse(62), Err(QueryError::Malformed { .. })));
    }
}

#[test]
fn only_answers_to_the_query_count() {
    let query = Query::parse(&packet("example.com", A, None)).unwrap();
    let mut reply = Query::parse(&packet("EXAMPLE.com", A, None))
        .unwrap()
        .empty_reply(ResponseCode::Refused);
    assert_eq!(query.code_in(&reply), Some(ResponseCode::Refused));
    reply[1] ^= 1;
    assert_eq!(query.code_in(&reply), None, "another id");
    let other = Query::parse(&packet("example.org", A, None))
        .unwrap()
        .empty_reply(ResponseCode::NoError);
    assert_eq!(query.code_in(&other), None);
    assert_eq!(
        query.code_in(&packet("example.com", A, None)),
        None,
        "a query"
    );
}

#[test]
fn only_the_cookie_is_removed_and_not_from_a_signed_or_malformed_packet() {
    let with_options = |options: &[&[u8]]| {
        let options = options.concat();
        let mut packet = packet("example.com", A, Some(1232));
        *packet.last_mut().unwrap() = u8::try_from(options.len()).unwrap();
        [packet, options].concat()
    };
    let cookie = b"\0\x0a\0\x08a cookie";
    let subnet = b"\0\x08\0\x04\0\x01\0\0";
    let padding = b"\0\x0c\0\0";

    let query = with_options(&[subnet, cookie, padding]);
    assert_eq!(without_cookie(&query), with_options(&[subnet, padding]));
    assert_eq!(without_cookie(&with_options(&[cookie])), with_options(&[]));

    for len in 0..query.len() {
        assert_eq!(without_cookie(&query[..len]), &query[..len]);
    }

    let mut signed = query;
    signed[11] = 2;
    signed.extend(b"\0\0\xfa\0\xff\0\0\0\0\0\0");
    assert_eq!(without_cookie(&signed), signed);
}

/// The type of records with IPv4 addresses.
const A: u8 = 1;

/// A query, with an EDNS record if the client accepts longer answers.
fn packet(name: &str, kind: u8, edns_len: Option<u16>) -> Vec<u8> {
    let mut packet = vec![
        0x12,
        0x34,
        1,
        0,
        0,
        1,
        0,
        0,
        0,
        0,
        0,
        edns_len.is_some().into(),
    ];
    for label in name.split('.') {
        packet.push(u8::try_from(label.len()).unwrap());
        packet.extend_from_slice(label.as_bytes());
    }
    packet.extend_from_slice(&[0, 0, kind, 0, 1]);
    if let Some(len) = edns_len {
        let [a, b] = len.to_be_bytes();
        packet.extend_from_slice(&[0, 0, 41, a, b, 0, 0, 0, 0, 0, 0]);
    }
    packet
}

fn ask(view: &View, name: &str) -> Answer {
    answer(&[view], Question::new(name, Kind::A))
}

fn addresses(addrs: &[&str], ttl_s: u32) -> Answer {
    Answer::Addresses {
        addrs: addrs.iter().map(|addr| addr.parse().unwrap()).collect(),
        ttl_s,
    }
}

fn task(service: &str, index: u8) -> Endpoint {
    let mut task = Endpoint::new(format!("{service}-{index}"), "n1", Phase::Ready);
    task.service_id = format!("id-{service}");
    task.service_name = service.into();
    task.container_name = format!("{service}.{index}.x");
    task.addresses = vec![IpAddr::from([10, 0, 1, 100 + index])];
    task.vips = vec![IpAddr::from([10, 0, 1, 2])];
    task.aliases = vec![format!("alias-of-{service}")];
    task
}

fn without_vip(service: &str, index: u8) -> Endpoint {
    without_vip_of(task(service, index))
}

fn without_vip_of(mut task: Endpoint) -> Endpoint {
    task.vips.clear();
    task
}

fn named(hostname: &str, mut task: Endpoint) -> Endpoint {
    task.hostnames = vec![hostname.into()];
    task
}

fn with_phase(phase: Phase, mut task: Endpoint) -> Endpoint {
    task.phase = phase;
    task
}

#[test]
fn endpoints_travel_as_json() {
    let mut web = task("web", 1);
    web.named_ports = vec![NamedPort::new("http", Protocol::Tcp, 80)];
    let text = serde_json::to_string(&web).unwrap();
    assert!(
        text.contains(r#""phase":"ready""#) && text.contains(r#""protocol":"tcp""#),
        "{text}"
    );
    assert_eq!(serde_json::from_str::<Endpoint>(&text).unwrap(), web);
}

fn idle_database() -> View {
    let mut service = Service::new("shop_db");
    service.aliases = vec!["db".into()];
    service.stack = Some("shop".into());
    service.vips = vec!["10.0.9.2".parse().unwrap()];

    let mut view = View::default().named("idle");
    view.insert_service("idle", service);
    view
}
