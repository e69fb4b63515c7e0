//! The text of allow lists.

use std::net::IpAddr;

use ipnet::IpNet;
use overlay_lb::Protocol;
use overlay_lb::swarm::AllowList;
use proptest::prelude::*;

#[test]
fn a_list_is_written_as_it_was_read() {
    let services: AllowList<String> = " api:80,backup , dns:53-54/udp".parse().unwrap();
    assert_eq!(services.to_string(), "api:80/tcp, backup, dns:53-54/udp");

    for text in [
        "none",
        "1.0.0.0/8, internet:443/tcp, internet, 10.0.0.1",
        "10.0.0.0/8:443/tcp, 192.0.2.1",
        "fd00::/64, [fd00::1]:1-65535/sctp",
    ] {
        assert_eq!(text.parse::<AllowList<IpNet>>().unwrap().to_string(), text);
    }
}

#[test]
fn a_mistake_is_reported_with_its_position_and_an_example() {
    for (text, position, part) in [
        ("", 1, ""),
        ("api,", 5, ""),
        ("api, none", 6, "none"),
        ("api backup", 1, "api backup"),
        ("api:80,443", 8, "443"),
        ("shop_*", 1, "shop_*"),
        ("shop/api", 1, "shop/api"),
        ("/*", 1, "/*"),
        ("api:0", 5, "0"),
        ("api, db:65536", 9, "65536"),
        ("api:90-80", 5, "90-80"),
        ("api:80/tpc", 8, "tpc"),
        ("10.0.0.0/8", 1, "10.0.0.0/8"),
    ] {
        let error = text.parse::<AllowList<String>>().unwrap_err();
        assert_eq!(
            (error.position, error.text.as_str()),
            (position, part),
            "{text}"
        );
        assert!(
            error.to_string().contains("an example: api:5432/tcp"),
            "{error}"
        );
    }

    for (text, position) in [
        ("10.0.0.5/8", 1),
        ("::1, example.com", 6),
        ("[fd00::1]", 1),
        ("192.0.2.1:", 11),
    ] {
        assert_eq!(
            text.parse::<AllowList<IpNet>>().unwrap_err().position,
            position,
            "{text}"
        );
    }
    assert!(["a"; 1025].join(",").parse::<AllowList<String>>().is_err());
}

#[test]
fn the_internet_has_no_private_link_local_or_metadata_address() {
    let list: AllowList<IpNet> = "internet:443".parse().unwrap();
    let allows = |addr: &str, port| list.allows_address(addr.parse().unwrap(), Protocol::Tcp, port);

    let public = "1.1.1.1 9.255.255.255 11.0.0.0 100.128.0.0 168.63.129.17 172.32.0.0 203.0.113.1 \
        223.255.255.255 2001:db8::1 2001:4860::8888 2606:4700::1111 64:ff9b::8.8.8.8";
    for addr in public.split(' ') {
        assert!(allows(addr, 443) && !allows(addr, 80), "{addr}");
    }

    let others = "0.0.0.0 10.0.0.1 100.100.100.200 127.0.0.1 168.63.129.16 169.254.169.254 \
        172.31.255.255 192.0.0.192 192.168.0.1 198.19.0.1 224.0.0.1 255.255.255.255 ::1 fe80::1 \
        fd00:ec2::254 ff02::1 ::ffff:10.0.0.1 64:ff9b::169.254.169.254 64:ff9b::10.0.0.1 \
        64:ff9b:1::1 2002:a00:1::1 2001::1";
    for addr in others.split(' ') {
        assert!(!allows(addr, 443), "{addr}");
    }

    for (count, is_accepted) in [(16, true), (1024, false)] {
        let list = vec!["internet"; count]
            .join(",")
            .parse::<AllowList<IpNet>>();
        assert_eq!(list.is_ok(), is_accepted);
    }
}

proptest! {
    #[test]
    fn any_text_is_either_rejected_or_survives_a_round_trip(text in r"[a0-9:/,\[\]. ä-]{0,24}|\PC{0,12}") {
        if let Ok(list) = text.parse::<AllowList<String>>() {
            prop_assert_eq!(list.to_string().parse(), Ok(list));
        }
        if let Ok(list) = text.parse::<AllowList<IpNet>>() {
            prop_assert_eq!(list.to_string().parse(), Ok(list));
        }
    }

    #[test]
    fn an_intersection_allows_what_both_lists_allow(one in list(), other in list(), host in 0..8_u8, port in 1..6_u16) {
        let allows = |list: &AllowList<IpNet>| list.allows_address(IpAddr::from([10, 0, 0, host]), Protocol::Tcp, port);
        prop_assert_eq!(allows(&one.intersection(&other)), allows(&one) && allows(&other));
    }
}

fn list() -> impl Strategy<Value = AllowList<IpNet>> {
    let entry = r"10\.0\.0\.(0/29|0/30|4/30|[0-7])(:[1-3]-[3-5](/udp)?)?";
    prop::collection::vec(entry, 1..4).prop_map(|entries| entries.join(",").parse().unwrap())
}
