//! The commands of the handbook work as printed, and its links are correct.
//!
//! In blocks marked `console`, a line such as `node01$ docker info` is a command on that node, and
//! the following lines are its output. A `yaml` block that begins with `# NAME` is that file.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use test_harness::scaled;

use crate::common::{Cluster, CommandOutput, User};
use crate::readme::DocumentedCommand;

const HANDBOOK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/handbook");
/// Commands with these words change nothing. They are repeated until they show the last change.
const QUERIES: [&str; 5] = [" ls", " ps ", " inspect ", "curl ", " enter "];
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

#[test(programs("docker", "nsenter", "curl"))]
fn the_tutorial_of_the_routing_mesh_works_as_printed() {
    run_page(&Cluster::start(User::current(), 3), "tutorial-mesh.md");
}

#[test(programs("docker", "nsenter", "curl", "getent"))]
fn the_tutorial_of_stacks_works_as_printed() {
    run_page(&start_swarm(), "tutorial-stacks.md");
}

#[test(programs("docker", "nsenter", "curl", "ip"))]
fn the_page_about_networks_works_as_printed() {
    run_page(&start_swarm(), "networks.md");
}

#[test(programs("docker", "nsenter"))]
fn the_page_about_operations_works_as_printed() {
    run_page(&start_swarm(), "operations.md");
}

#[test]
fn links_lead_to_existing_files_and_headings() {
    let mut broken = Vec::new();
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        for rest in text.split("](").skip(1) {
            let link = rest.split(')').next().unwrap();
            if !link.starts_with("https://") && !has_target(&page, link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn the_first_page_links_to_all_others() {
    let index = fs::read_to_string(Path::new(HANDBOOK).join("README.md")).unwrap();
    for page in pages() {
        let name = page.file_name().unwrap().to_str().unwrap();
        assert!(
            name == "README.md" || index.contains(&format!("]({name})")),
            "{name}"
        );
    }
}

fn start_swarm() -> Cluster {
    let cluster = Cluster::start(User::current(), 3);
    cluster.create_swarm("worker");
    cluster
}

fn run_page(cluster: &Cluster, name: &str) {
    let page = fs::read_to_string(Path::new(HANDBOOK).join(name)).unwrap();
    assert!(page.contains("```console"), "{name} has no commands");

    for block in page.split("\n```").skip(1).step_by(2) {
        if let Some(file) = block.strip_prefix("yaml\n# ") {
            let (name, content) = file.split_once('\n').unwrap();
            fs::write(cluster.session().home.join(name), content).unwrap();
        } else if let Some(transcript) = block.strip_prefix("console\n") {
            for step in steps(transcript) {
                step.run(cluster);
            }
        }
    }
}

/// A command on a node or on the client, with its printed output.
#[derive(Debug)]
struct Step<'a> {
    host: &'a str,
    line: &'a str,
    output: String,
}

fn steps(transcript: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for line in transcript.lines() {
        match line.split_once("$ ") {
            Some((host, line)) if !host.contains(' ') => steps.push(Step {
                host,
                line,
                output: String::new(),
            }),
            _ => steps.last_mut().unwrap().output += &format!("{line}\n"),
        }
    }
    steps
}

impl Step<'_> {
    fn run(&self, cluster: &Cluster) {
        let is_query = QUERIES.iter().any(|word| self.line.contains(word));
        let deadline = Instant::now() + scaled(QUERY_TIMEOUT);

        loop {
            let actual = self.execute(cluster);
            let printed = match actual.stdout.as_str() {
                "" => &actual.stderr,
                _ => &actual.stdout,
            };
            if actual.succeeded && self.matches(printed) {
                return;
            }

            let may_repeat = is_query && Instant::now() < deadline;
            assert!(may_repeat, "{self:#?}\n{actual:#?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    fn execute(&self, cluster: &Cluster) -> CommandOutput {
        let session = cluster.session();
        let node = cluster.nodes.iter().find(|node| node.name == self.host);
        assert!(node.is_some() || self.host == "client", "{self:?}");

        // A reader pastes the whole token.
        let line = self.line.replace(
            "SWMTKN-1-…",
            r#""$(docker -H "$MANAGER" swarm join-token -q worker)""#,
        );
        let script = format!("PATH=${{SWARM_BIN%/*}}:$PATH; {line}");

        let mut shell = session.nsenter(node.map_or(cluster.client_pid, |it| it.pid), &["-n"]);
        shell
            .args(["sh", "-c", &script])
            .env("SWARM_BIN", &session.program)
            .env("MANAGER", &cluster.nodes[0].docker_host)
            .envs(node.map(|node| ("DOCKER_HOST", &node.docker_host)));
        CommandOutput::run(&mut shell)
    }

    fn matches(&self, actual: &str) -> bool {
        // Otherwise a count of 1 would also match 10.
        if !self.output.contains('…') {
            return self.output.split_whitespace().eq(actual.split_whitespace());
        }

        let documented = DocumentedCommand {
            line: self.line,
            output: &self.output,
        };
        documented.matches(actual)
    }
}

fn pages() -> impl Iterator<Item = PathBuf> {
    fs::read_dir(HANDBOOK)
        .unwrap()
        .map(|entry| entry.unwrap().path())
}

fn has_target(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        _ => page.with_file_name(file),
    };
    if anchor.is_empty() {
        return target.exists();
    }

    let text = fs::read_to_string(target).unwrap_or_default();
    let mut headings = text.lines().filter(|line| line.starts_with('#'));
    headings.any(|heading| anchor_of(heading) == anchor)
}

/// The anchor that GitHub gives to a heading.
fn anchor_of(heading: &str) -> String {
    let title = heading.trim_start_matches(['#', ' ']).to_lowercase();
    title
        .replace(' ', "-")
        .replace(|c: char| !c.is_alphanumeric() && c != '-', "")
}
