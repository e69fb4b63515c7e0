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
    _home: TempDir,
}

impl Browser {
    pub fn open(url: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let log = home.path().join("driver.log");
        let driver = Command::new("sh")
            .args(["-c", "chromedriver --port=0 & cat >/dev/null; kill -9 0"])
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
        if User::current() == User::Root {
            args.push("--no-sandbox"); // Chromium does not start as root otherwise
        }
        let capabilities = json!({"capabilities": {"alwaysMatch": {
            "goog:chromeOptions": {"args": args},
            "goog:loggingPrefs": {"browser": "SEVERE"},
        }}});
        let sessions = format!("http://127.0.0.1:{}/session", port.unwrap());
        let created = post(&sessions, &capabilities).unwrap();

        let browser = Self {
            driver,
            session: format!("{sessions}/{}", created["sessionId"].as_str().unwrap()),
            _home: home,
        };
        browser.command("url", &json!({"url": url})).unwrap();
        browser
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

    /// Makes the page as wide as the screen of a phone.
    pub fn imitate_phone(&self) {
        let screen = json!({"width": 390, "height": 844, "deviceScaleFactor": 1, "mobile": false});
        let body = json!({"cmd": "Emulation.setDeviceMetricsOverride", "params": screen});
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
        self.wait_for(selector, |texts| !texts.is_empty());

        let query = json!({"using": "css selector", "value": selector});
        let found = self.command("element", &query).unwrap();
        let element = found[ELEMENT_KEY].as_str().unwrap();
        self.command(&format!("element/{element}/{action}"), body)
            .unwrap();
    }

    fn command(&self, path: &str, body: &Value) -> Result<Value, Value> {
        post(&format!("{}/{path}", self.session), body)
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

fn post(url: &str, body: &Value) -> Result<Value, Value> {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "--json", &body.to_string(), url]);

    let answer = CommandOutput::run(&mut curl).expect_success();
    let value = serde_json::from_str::<Value>(&answer).unwrap()["value"].take();
    match value.get("error") {
        Some(_) => Err(value),
        None => Ok(value),
    }
}

pub const ENTER: &str = "\u{e007}";
pub const BACKSPACE: &str = "\u{e003}";
pub const ESCAPE: &str = "\u{e00c}";

const TIMEOUT: Duration = Duration::from_secs(60);
/// WebDriver's name for the ID of an element.
const ELEMENT_KEY: &str = "element-6066-11e4-a52e-4f735466cecf";
