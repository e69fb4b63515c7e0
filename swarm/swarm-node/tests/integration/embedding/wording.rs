//! The libraries never advise a command or an option of `docker` or `swarm-bin`.
//!
//! Most messages need a rare fault to appear, so this reads the string literals of the sources.

use std::{
    fs,
    path::{Path, PathBuf},
};

#[test]
fn no_text_of_a_library_names_a_command_of_the_daemon() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut found = Vec::new();
    for file in library_sources(&root) {
        let source = fs::read_to_string(&file).unwrap();
        let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for text in daemon_texts(product) {
            found.push((file.clone(), text));
        }
    }

    for (path, part) in ONLY_FOR_TASKS {
        let before = found.len();
        found.retain(|(file, text)| !(file.ends_with(path) && text.contains(part)));
        assert_eq!(before - found.len(), 1, "the exception for {part:?}");
    }
    assert!(found.is_empty(), "move these to `Wording`: {found:#?}");
}

#[test]
fn commands_are_found_however_the_literal_is_written() {
    for (code, count) in [
        (r#"f('"', "run \"docker info\"")"#, 1),
        ("f(\"run docker \\\n   info\")", 1),
        (r##"f(r#"run "swarm-bin doctor""#)"##, 1),
        (r#"f("http://a", "use `--force`")"#, 1),
        (r#"f("--subnet").for_docker(format!("--subnet"))"#, 1),
        (r#"f("/run/docker.sock") // "docker info""#, 0),
    ] {
        assert_eq!(daemon_texts(code).len(), count, "{code}");
    }
}

pub(super) fn is_for_the_daemon(text: &str) -> bool {
    let has_option = text
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '-')
        .filter_map(|word| word.strip_prefix("--"))
        .any(|name| name.starts_with(char::is_alphabetic) && !HOST_OPTIONS.contains(&name));
    has_option || COMMANDS.iter().any(|command| text.contains(command))
}

/// The Rust files of every crate that an embedding program compiles.
fn library_sources(root: &Path) -> Vec<PathBuf> {
    let mut crates = entries(root);
    crates.retain(|path| {
        path.file_name()
            .unwrap()
            .to_string_lossy()
            .starts_with("overlay-")
    });
    crates.extend(entries(&root.join("linux")));
    crates.extend(entries(&root.join("swarm")));

    let mut pending = Vec::from_iter(crates.iter().map(|path| path.join("src")));
    let mut files = Vec::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(entries(&path));
        } else if path.extension() == Some("rs".as_ref()) && !path.ends_with("tests.rs") {
            files.push(path);
        }
    }
    files
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect()
}

/// The offending literals, except the second text of a replicated error, which only the daemon shows.
fn daemon_texts(code: &str) -> Vec<String> {
    let mut texts = Vec::new();
    let mut rest = code;
    while let Some(first) = rest.chars().next() {
        let len = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("'\"'") {
            3
        } else if let Some(len) = literal_len(rest) {
            let before = code[..code.len() - rest.len()].trim_end();
            let call = before.trim_end_matches("format!(").trim_end();
            let is_second_text =
                call.ends_with(".for_docker(") || call.ends_with(".for_docker_rpc(");

            let text: String = rest[..len].split("\\\n").map(str::trim_start).collect();
            if !is_second_text && is_for_the_daemon(&text) {
                texts.push(text);
            }
            len
        } else {
            first.len_utf8()
        };
        rest = &rest[len..];
    }
    texts
}

/// The length of the string literal with which `code` starts, including its quotes.
fn literal_len(code: &str) -> Option<usize> {
    for (open, close) in [("r#\"", "\"#"), ("r\"", "\"")] {
        if let Some(content) = code.strip_prefix(open) {
            return Some(open.len() + content.find(close).unwrap() + close.len());
        }
    }

    let mut is_escaped = false;
    for (index, byte) in code.strip_prefix('"')?.bytes().enumerate() {
        if byte == b'"' && !is_escaped {
            return Some(index + 2);
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    panic!("a literal does not end: {code}");
}

const COMMANDS: [&str; 6] = [
    "docker ",
    "swarm-bin",
    "swarm init",
    "swarm join",
    "swarm leave",
    "rpc error",
];

/// The options of `firewall-cmd`, `iptables`, `nsenter`, `prlimit` and `systemctl` that remedies use.
const HOST_OPTIONS: &[&str] = &[
    "add-port",
    "add-rich-rule",
    "ctorigdstport",
    "ctstate",
    "dport",
    "get-active-zones",
    "list-all-policies",
    "net",
    "nofile",
    "now",
    "permanent",
    "pid",
    "policy",
    "reload",
    "zone",
];

/// Texts about services with tasks, which only Docker's API can create. Most are stored in the replicated
/// state, so they cannot depend on the program that reads them.
const ONLY_FOR_TASKS: [(&str, &str); 6] = [
    ("apply/fixed_addresses.rs", "may still be in use on"),
    ("reconcile/start_again.rs", "it belongs to a job"),
    ("spec/storage.rs", "swarm-bin.sock"), // the source of a mount
    ("worker/task_supervisor.rs", "--update-monitor"),
    ("worker/task_supervisor.rs", "--limit-memory"),
    ("worker/task_supervisor.rs", "--stop-grace-period"),
];
