//! The page of a real daemon, as opposed to that of the demo.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use test_harness::wait_until;

use super::browser::Browser;
use crate::common::{BackgroundCommand, Cluster, is_running, terminate_process};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A node whose daemon has the option `--web`.
pub struct Page<'a> {
    pub cluster: &'a Cluster,
    node: usize,
    pub token: String,
    daemon: BackgroundCommand,
}

impl<'a> Page<'a> {
    pub fn start(cluster: &'a Cluster, node: usize) -> Self {
        let host = &cluster.nodes[node];
        let off = cluster.curl(host.pid, "127.0.0.1:7380");
        assert!(!off.succeeded, "the page is off by default");

        Self::replace_daemon(cluster, node, host.daemon_pid)
    }

    /// Restarts the daemon, which changes the token.
    pub fn restart(self) -> Self {
        Self::replace_daemon(self.cluster, self.node, self.daemon_pid())
    }

    fn replace_daemon(cluster: &'a Cluster, node: usize, pid: u32) -> Self {
        let host = &cluster.nodes[node];
        terminate_process(pid);
        wait_until("the daemon ends", TIMEOUT, || !is_running(pid));

        let data_dir = cluster.data_dir(node);
        let file = Path::new(&data_dir).join("web-token");
        let former_token = "A".repeat(32);
        fs::write(&file, &former_token).unwrap();

        let line = format!(
            "{} daemon --web --engine none --data-dir {data_dir} --host {}",
            cluster.session().program.display(),
            host.docker_host,
        );
        let args: Vec<&str> = line.split(' ').collect();
        let daemon = cluster.session().start_on_node(host.pid, &args);
        wait_until("the daemon answers", TIMEOUT, || {
            cluster.swarm_bin(node, "info").succeeded
        });

        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let page = Self {
            cluster,
            node,
            token: fs::read_to_string(file).unwrap().trim().to_owned(),
            daemon,
        };

        let (status, _) = page.curl("/", &["--oauth2-bearer", &former_token]);
        assert_eq!(status, 401, "the token of the last start is void");
        page
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:7380/?token={}", self.token)
    }

    /// Opens the page in a browser on its node.
    pub fn open(&self) -> Browser {
        let pid = self.cluster.nodes[self.node].pid;
        let nsenter = self.cluster.session().nsenter(pid, &["-n"]);
        Browser::open_through(&nsenter, &self.url())
    }

    pub fn daemon_pid(&self) -> u32 {
        self.daemon.program_pid()
    }

    pub fn json(&self, path: &str) -> Value {
        let (status, body) = self.curl(path, &["--oauth2-bearer", &self.token]);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Sends the token. Returns the status, and the answer with its headers.
    pub fn request(&self, method: &str, path: &str) -> (u16, String) {
        self.curl(path, &["-i", "-X", method, "--oauth2-bearer", &self.token])
    }

    pub fn curl(&self, path: &str, options: &[&str]) -> (u16, String) {
        let url = format!("http://127.0.0.1:7380{path}");
        let args = [&["curl", "-sS", "-w", "\n%{http_code}", &url], options].concat();
        let pid = self.cluster.nodes[self.node].pid;

        let output = self.cluster.run_in_network(pid, &args).expect_success();
        let (body, status) = output.rsplit_once('\n').unwrap();
        (status.trim().parse().unwrap(), body.to_owned())
    }
}
