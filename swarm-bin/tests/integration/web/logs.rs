//! The output of a container, as the page shows it.

use std::process::Command;

use super::browser::Browser;
use crate::machine::Site;

#[test(variant, root, programs("chromium", "chromedriver", "curl"))]
fn the_logs_of_nginx_are_plain_text_with_and_without_a_terminal() {
    let site = Site::new();
    let machine = site.add_machine("computer", &["clients", "catatonit", "docker"]);
    machine.start_engine();
    machine.load_image("nginx", "nginx:latest");
    machine.start("daemon", "swarm-bin daemon --web");
    machine.eventually("swarm-bin info");
    machine.sh("swarm-bin swarm init --advertise-addr eth1");

    let token = machine.sh("cat /var/lib/swarm-bin/web-token");
    let mut nsenter = Command::new("nsenter");
    nsenter.args(["-n", "-t", &machine.init_pid().to_string()]);
    let url = format!("http://127.0.0.1:7380/?token={token}");
    let browser = Browser::open_through(&nsenter, &url);

    let script = r#"printf "\033[32mstarting\033[0m now\n"; exec /docker-entrypoint.sh nginx -g "daemon off;""#;
    for (name, options, port) in [("piped", "", 8081), ("terminal", "--tty", 8082)] {
        machine.sh(&format!(
            "docker -H unix:///run/swarm-bin.sock service create -d --no-resolve-image --name {name} {options} \
             -p {port}:80 --entrypoint sh nginx -c '{script}'"
        ));
        machine.eventually(&format!("curl -fsS -m 5 127.0.0.1:{port}/?visit"));

        browser.show("services");
        browser.click(&format!(".service-link[title={name}]"));
        browser.wait_for_text(".log", &format!("{name}.1 starting now"));
        browser.wait_for_text(".log", "GET /?visit");

        let log = browser.texts(".log").concat().replace('\n', "");
        assert!(!log.contains(char::is_control), "{log:?}");
    }

    assert_eq!(browser.errors(), Vec::<String>::new());
}
