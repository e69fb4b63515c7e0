//! Chromium without a window, controlled through chromedriver's WebDriver protocol.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;
use test_harness::{scaled, wait_until};

use crate::common::{CommandOutput, User};

/// Dropping it ends the browser.
pub struct Browser {
    /// Ends chromedriver and the browser when its standard input is closed.
    driver: Child,
    /// The URL of the session.
    session: String,
    /// The command that runs a program in the browser's network.
    wrapper: Command,
    _home: TempDir,
}

impl Browser {
    pub fn open(url: &str) -> Self {
        Self::open_through(&Command::new("env"), url)
    }

    /// Runs the browser as the arguments of `wrapper`, such as `nsenter` for the network of a node.
    pub fn open_through(wrapper: &Command, url: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let log = home.path().join("driver.log");
        let driver = copy_of(wrapper)
            .args([
                "sh",
                "-c",
                "chromedriver --port=0 & cat >/dev/null; kill -9 0",
            ])
            .envs([("HOME", home.path()), ("TMPDIR", home.path())])
            .stdin(Stdio::piped())
            .stdout(File::create(&log).unwrap())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();

        let mut port = None;
        wait_until("chromedriver listens", TIMEOUT, || {
            port = driver_port(&fs::read_to_string(&log).unwrap());
            port.is_some()
        });

        let mut args = vec!["--headless", "--disable-gpu", "--window-size=1400,900"];
        if User::current() == User::Root || wrapper.get_program() == "nsenter" {
            args.push("--no-sandbox"); // Chromium does not start as root otherwise
        }
        let capabilities = json!({"capabilities": {"alwaysMatch": {
            "goog:chromeOptions": {"args": args},
            "goog:loggingPrefs": {"browser": "SEVERE"},
        }}});
        let sessions = format!("http://127.0.0.1:{}/session", port.unwrap());
        let created = post(wrapper, &sessions, &capabilities).unwrap();

        let browser = Self {
            driver,
            session: format!("{sessions}/{}", created["sessionId"].as_str().unwrap()),
            wrapper: copy_of(wrapper),
            _home: home,
        };
        browser.visit(url);
        browser
    }

    pub fn visit(&self, url: &str) {
        self.command("url", &json!({"url": url})).unwrap();
    }

    pub fn reload(&self) {
        self.command("refresh", &json!({})).unwrap();
    }

    /// Selects a view, which closes any details, and waits until it is drawn.
    #[track_caller]
    pub fn show(&self, view: &str) {
        let link = format!("nav a[href='#view={view}']");
        self.click(&link);
        self.wait_for_count(&format!("{link}[aria-current=page]"), 1);
    }

    /// Replaces the text of the search box.
    #[track_caller]
    pub fn search(&self, text: &str) {
        self.press_keys("#search", &format!("{SELECT_ALL}{BACKSPACE}{text}"));
    }

    pub fn title(&self) -> String {
        serde_json::from_value(self.run("return document.title", &[])).unwrap()
    }

    /// The visible texts of the elements that match a CSS selector.
    pub fn texts(&self, selector: &str) -> Vec<String> {
        let script =
            "return [...document.querySelectorAll(arguments[0])].map((it) => it.innerText ?? '')";
        serde_json::from_value(self.run(script, &[selector])).unwrap()
    }

    /// Waits until the texts of the elements that match a CSS selector meet a condition.
    #[track_caller]
    pub fn wait_for(&self, selector: &str, condition: impl Fn(&[String]) -> bool) {
        let deadline = Instant::now() + scaled(TIMEOUT);

        while !condition(&self.texts(selector)) {
            assert!(
                Instant::now() < deadline,
                "{selector} is {:?} in this page:\n{}\nerrors: {:?}",
                self.texts(selector),
                self.texts("body").concat(),
                self.errors(),
            );
            sleep(Duration::from_millis(200));
        }
    }

    #[track_caller]
    pub fn wait_for_count(&self, selector: &str, count: usize) {
        self.wait_for(selector, |texts| texts.len() == count);
    }

    #[track_caller]
    pub fn wait_for_text(&self, selector: &str, text: &str) {
        self.wait_for(selector, |texts| {
            texts.iter().any(|shown| shown.contains(text))
        });
    }

    #[track_caller]
    pub fn click(&self, selector: &str) {
        self.use_element(selector, "click", &json!({}));
    }

    #[track_caller]
    pub fn press_keys(&self, selector: &str, keys: &str) {
        self.use_element(selector, "value", &json!({"text": keys}));
    }

    /// Clicks twice, with enough time in between for the page to react to the first click.
    #[track_caller]
    pub fn double_click(&self, selector: &str) {
        let origin = json!({ELEMENT_KEY: self.find(selector)});
        let steps = json!([
            {"type": "pointerMove", "origin": origin, "x": 0, "y": 0},
            {"type": "pointerDown", "button": 0},
            {"type": "pointerUp", "button": 0},
            {"type": "pause", "duration": 150},
            {"type": "pointerDown", "button": 0},
            {"type": "pointerUp", "button": 0},
        ]);
        let mouse = json!({"type": "pointer", "id": "mouse", "actions": steps});
        self.command("actions", &json!({"actions": [mouse]}))
            .unwrap();
    }

    /// Makes the page as wide as the screen of a phone.
    pub fn imitate_phone(&self) {
        self.set_width(PHONE_WIDTH);
    }

    pub fn set_width(&self, width: u32) {
        let screen =
            json!({"width": width, "height": 844, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &screen);
    }

    /// Fails if the page has to be scrolled sideways, or if one of these elements ends beyond the window or
    /// beyond its container.
    #[track_caller]
    pub fn assert_fits(&self, selector: &str) {
        let script = "
            const page = document.documentElement;
            const limit = (element) => element.closest('nav, .scroll, html').getBoundingClientRect().right;
            const clipped = [...document.querySelectorAll(arguments[0])]
                .filter((element) => element.getBoundingClientRect().right > limit(element) + 1)
                .map((element) => element.textContent);
            return page.scrollWidth > page.clientWidth ? [location.hash, ...clipped] : clipped";
        self.wait_for(selector, |texts| !texts.is_empty());
        assert_eq!(self.run(script, &[selector]), json!([]), "{selector}");
    }

    /// Makes the requests fail whose URLs match one of these patterns, and no others.
    pub fn block_requests(&self, patterns: &[&str]) {
        self.devtools("Network.enable", &json!({}));
        self.devtools("Network.setBlockedURLs", &json!({"urls": patterns}));
    }

    /// Sends a command of the Chrome DevTools Protocol.
    pub fn devtools(&self, command: &str, params: &Value) {
        let body = json!({"cmd": command, "params": params});
        self.command("goog/cdp/execute", &body).unwrap();
    }

    /// Runs the body of a JavaScript function.
    pub fn run(&self, script: &str, args: &[&str]) -> Value {
        let body = json!({"script": script, "args": args});
        self.command("execute/sync", &body).unwrap()
    }

    /// Exceptions and violations of the Content-Security-Policy since the last call.
    pub fn errors(&self) -> Vec<String> {
        let log = self.command("se/log", &json!({"type": "browser"})).unwrap();
        let errors = log
            .as_array()
            .unwrap()
            .iter()
            .filter(|entry| entry["source"] != "network");
        errors.map(|entry| entry["message"].to_string()).collect()
    }

    #[track_caller]
    fn use_element(&self, selector: &str, action: &str, body: &Value) {
        let element = self.find(selector);
        self.command(&format!("element/{element}/{action}"), body)
            .unwrap();
    }

    /// Waits for an element, and returns its ID.
    #[track_caller]
    fn find(&self, selector: &str) -> String {
        self.wait_for(selector, |texts| !texts.is_empty());

        let query = json!({"using": "css selector", "value": selector});
        let found = self.command("element", &query).unwrap();
        found[ELEMENT_KEY].as_str().unwrap().to_owned()
    }

    fn command(&self, path: &str, body: &Value) -> Result<Value, Value> {
        post(&self.wrapper, &format!("{}/{path}", self.session), body)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        drop(self.driver.stdin.take());
        let _ = self.driver.wait();
    }
}

fn driver_port(log: &str) -> Option<u16> {
    let (_, rest) = log.split_once("successfully on port ")?;
    rest.split_once('.')?.0.parse().ok()
}

fn copy_of(command: &Command) -> Command {
    let mut copy = Command::new(command.get_program());
    copy.args(command.get_args());
    copy
}

fn post(wrapper: &Command, url: &str, body: &Value) -> Result<Value, Value> {
    let mut curl = copy_of(wrapper);
    curl.arg("curl");
    curl.args(["-sS", "--noproxy", "*", "--json", &body.to_string(), url]);

    let answer = CommandOutput::run(&mut curl).expect_success();
    let value = serde_json::from_str::<Value>(&answer).unwrap()["value"].take();
    match value.get("error") {
        Some(_) => Err(value),
        None => Ok(value),
    }
}

pub const ENTER: &str = "\u{e007}";
pub const ESCAPE: &str = "\u{e00c}";

pub const VIEWS: [&str; 8] = [
    "nodes", "services", "networks", "map", "policies", "links", "findings", "trace",
];
pub const PHONE_WIDTH: u32 = 390;
pub const LAPTOP_WIDTH: u32 = 1280;

const BACKSPACE: &str = "\u{e003}";
/// Ctrl-A, and the key that releases Ctrl.
const SELECT_ALL: &str = "\u{e009}a\u{e000}";
const TIMEOUT: Duration = Duration::from_secs(60);
/// WebDriver's name for the ID of an element.
const ELEMENT_KEY: &str = "element-6066-11e4-a52e-4f735466cecf";
