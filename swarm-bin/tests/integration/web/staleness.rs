//! The page of a daemon marks what it can no longer vouch for.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use super::browser::{Browser, VIEWS};
use super::daemon_page::Page;
use crate::common::{Cluster, User};

#[test(
    variant,
    programs("chromium", "chromedriver", "curl", "docker", "nsenter")
)]
fn old_state_is_marked_whatever_has_failed() {
    let cluster = Cluster::start(User::current(), 3);
    let manager = Page::start(&cluster, 0);
    let worker = Page::start(&cluster, 2);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();
    cluster.join(0, 1, "manager");
    cluster.join(0, 2, "worker");
    cluster
        .docker(0, "service create -q --name app --mode global hello")
        .expect_success();

    let browser = manager.open();
    a_wrong_clock_of_the_browser_does_not_matter(&browser);
    a_frozen_daemon_is_noticed(&manager, &browser);
    each_kind_of_data_ages_on_its_own(&browser);
    a_hidden_tab_says_so_in_its_title(&browser);

    let browser_on_worker = worker.open();
    browser_on_worker.wait_for_text(".connection.plain", "worker node02");
    browser_on_worker.wait_for_count(".bad", 0);

    let other_manager = cluster.nodes[1].daemon_pid;
    send_signal(other_manager, Signal::SIGSTOP);
    a_manager_without_a_quorum_has_only_the_last_known_state(&browser);
    browser_on_worker.wait_for_text(".connection.bad", "no leader");

    send_signal(other_manager, Signal::SIGCONT);
    browser.wait_for_text(".connection.good", "live");
    browser_on_worker.wait_for_text(".connection.plain", "worker node02");

    assert_eq!(browser.errors(), Vec::<String>::new());
    assert_eq!(browser_on_worker.errors(), Vec::<String>::new());
}

#[test(
    variant,
    programs("chromium", "chromedriver", "curl", "docker", "nsenter")
)]
fn a_new_token_a_lock_and_leaving_are_explained() {
    let cluster = Cluster::start(User::current(), 2);
    let page = Page::start(&cluster, 0);
    cluster
        .docker(0, "swarm init --autolock --advertise-addr eth1")
        .expect_success();
    let browser = page.open();
    browser.wait_for_text(".connection", "live from master");

    let page = page.restart();
    browser.wait_for_text(".notice", "token is missing or wrong");
    assert_marked(&browser);

    browser.reload();
    browser.wait_for_text(".notice", "token is missing or wrong");

    browser.visit(&page.url());
    browser.wait_for_text(".connection", "locked");
    assert!(!browser.texts("main").concat().contains("healthy"));

    cluster.docker(0, "swarm leave --force").expect_success();
    browser.wait_for_text(".connection", "not in a swarm");
    browser.wait_for_count(".node", 0);
}

fn a_wrong_clock_of_the_browser_does_not_matter(browser: &Browser) {
    let source = "{ const now = Date.now; Date.now = () => now() + 3 * 3600_000 }";
    let script = json!({"source": source});
    browser.devtools("Page.addScriptToEvaluateOnNewDocument", &script);
    browser.reload();

    browser.wait_for_text(".connection.good", "live from master");
    browser.wait_for_text(".total.good", "healthy");
    browser.wait_for_count(".outdated", 0);
}

fn a_frozen_daemon_is_noticed(page: &Page<'_>, browser: &Browser) {
    browser.show("services");
    browser.click(".service-link");
    browser.wait_for_count(".details .log", 1);

    send_signal(page.daemon_pid(), Signal::SIGSTOP);
    browser.wait_for_text(".details .notice", "does not answer");
    browser.wait_for_count(".details.outdated", 1);
    assert_marked(browser);

    send_signal(page.daemon_pid(), Signal::SIGCONT);
    browser.wait_for_text(".connection.good", "live");
    browser.wait_for_count(".outdated", 0);
}

fn each_kind_of_data_ages_on_its_own(browser: &Browser) {
    for (view, path, subject) in [
        ("map", "*/api/map", "connections"),
        ("policies", "*/api/policies", "policies"),
        ("links", "*/api/diagnosis", "findings and links"),
        ("services", "*/logs?*", "logs"),
    ] {
        browser.show(view);
        if view == "services" {
            browser.click(".service-link");
        }
        browser.wait_for("main, .details", |texts| {
            !texts.concat().contains("Loading")
        });

        browser.block_requests(&[path]);
        browser.wait_for_text(".notice", &format!("Last known {subject}, from"));
        browser.wait_for_text(".connection.good", "live");

        browser.block_requests(&[]);
        browser.wait_for_count(".notice, .outdated", 0);
    }
}

fn a_hidden_tab_says_so_in_its_title(browser: &Browser) {
    // WebDriver can only ask the tab that is in front.
    let set_hidden = "
        Object.defineProperty(document, 'hidden', { value: arguments[0] === 'yes', configurable: true });
        document.dispatchEvent(new Event('visibilitychange'))";

    browser.run(set_hidden, &["yes"]);
    browser.wait_for_text(".connection", "last known");
    browser.wait_for_text(".notice", "in the background");
    assert!(browser.title().starts_with("Last known"));

    browser.run(set_hidden, &["no"]);
    browser.wait_for_text(".connection.good", "live");
}

fn a_manager_without_a_quorum_has_only_the_last_known_state(browser: &Browser) {
    browser.wait_for_text(".notice", "reaches no leader");
    for view in VIEWS {
        browser.show(view);
        assert_marked(browser);
    }

    // This finding is current, and has the remedy.
    browser.show("findings");
    browser.wait_for_text(".finding.current", "no leader");

    // A new page has never seen the state confirmed, but still says how old it is.
    browser.reload();
    browser.wait_for_text(".notice", "reaches no leader");
    assert_marked(browser);
}

#[track_caller]
fn assert_marked(browser: &Browser) {
    browser.wait_for_text("main > .notices", "Last known state, from");
    browser.wait_for_text(".connection.bad", "last known");
    browser.wait_for_count(".view.outdated", 1);
    browser.wait_for_count(".total.good", 0);
    assert!(browser.title().starts_with("Last known"));
}

fn send_signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(i32::try_from(pid).unwrap()), signal).unwrap();
}
