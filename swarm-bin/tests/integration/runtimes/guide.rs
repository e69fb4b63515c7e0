//! Executes a page of `docs/`.
//!
//! A block marked `console` has commands after the prompts `host1# ` and `host2# `. A command with
//! printed output is repeated until that matches; `…` stands for any text. Any other block is a
//! file on `host1`, whose first line is a comment with its name.

use std::time::Duration;

use test_harness::wait_until;

use super::Hosts;
use crate::documented::{DocumentedCommand, documented_commands};
use crate::machine::Machine;

/// A page whose hosts are set up.
pub struct Guide<'a> {
    page: &'a str,
    hosts: &'a Hosts,
}

impl<'a> Guide<'a> {
    /// Starts the daemons and executes the set-up that all guides link to, which may have three
    /// commands for each host.
    pub fn set_up(page: &'a str, hosts: &'a Hosts) -> Self {
        let (_, sections) = PLUGINS_README.split_once("\n## Set up\n").unwrap();
        let (section, _) = sections.split_once("\n## ").unwrap();
        for node in hosts.nodes() {
            assert!(section.matches(&format!("\n{}# ", node.name)).count() <= 3);
            node.start_daemon();
        }

        let guide = Self { page, hosts };
        guide.execute(section);
        guide
    }

    /// Executes the page itself.
    pub fn finish(self) {
        self.execute(self.page);
    }

    fn execute(&self, text: &str) {
        for block in text.split("\n```").skip(1).step_by(2) {
            let (language, content) = block.split_once('\n').unwrap();
            if language == "console" {
                self.execute_commands(content);
                continue;
            }

            let name = content.lines().next().unwrap().strip_prefix("# ").unwrap();
            self.hosts.host1.write(&format!("/root/{name}"), content);
        }
    }

    fn execute_commands(&self, block: &str) {
        for command in documented_commands(block, "# ") {
            let host = self
                .hosts
                .nodes()
                .into_iter()
                .find(|node| node.name == command.host)
                .unwrap();

            let line = &self.with_token(command.line);
            run(host, &DocumentedCommand { line, ..command });
        }
    }

    fn with_token(&self, line: &str) -> String {
        if !line.contains(TOKEN) {
            return line.to_owned();
        }
        let token = self.hosts.host1.sh("swarm-bin swarm join-token -q worker");
        line.replace(TOKEN, &token)
    }
}

fn run(host: &Machine, command: &DocumentedCommand<'_>) {
    if command.output.is_empty() {
        host.sh(command.line);
    } else {
        wait_until(command.line, Duration::from_secs(40), || {
            let output = host.eventually(command.line);
            println!("{}$ {}\n{output}", host.name, command.line);
            command.matches(&output)
        });
    }
}

const PLUGINS_README: &str = include_str!("../../../../daemon/swarm-plugins/README.md");
const TOKEN: &str = "SWMTKN-1-…";
