//! A namespace for each test, and the program `nft`.

use std::process::Command;

use overlay_linux::netns::NetNs;
use overlay_linux::nft::Nft;

pub(crate) fn in_namespace(what: &str, test: impl FnOnce(&mut Nft) + Send) {
    let netns = match NetNs::create() {
        Ok(netns) => netns,
        Err(error) => {
            println!("skipped: {what}: no network namespace: {error}");
            return;
        }
    };
    netns
        .run(|| {
            let mut nft = Nft::open().unwrap();
            test(&mut nft);
        })
        .unwrap();
}

/// The output of `nft list ruleset` for the current namespace; `None`: the program is not
/// installed.
pub(crate) fn list() -> Option<String> {
    let Ok(output) = Command::new("nft").args(["list", "ruleset"]).output() else {
        println!("skipped: nft not found");
        return None;
    };
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Some(ordered(&String::from_utf8(output.stdout).unwrap()))
}

/// Sorts the elements of each set, and joins lists of several lines.
fn ordered(listed: &str) -> String {
    let mut rest = listed.replace(",\n", ", ");
    while let Some(at) = rest.find(",  ").or_else(|| rest.find(", \t")) {
        rest.remove(at + 2);
    }
    let mut text = String::new();
    for line in rest.lines() {
        match line
            .split_once("{ ")
            .and_then(|(head, tail)| Some((head, tail.rsplit_once(" }")?)))
        {
            Some((head, (inner, tail))) if !inner.contains('{') => {
                let mut parts: Vec<_> = inner.split(", ").collect();
                parts.sort_unstable();
                text += &format!("{head}{{ {} }}{tail}\n", parts.join(", "));
            }
            _ => text += &format!("{line}\n"),
        }
    }
    text
}

pub(crate) fn run_nft(command: &str) -> bool {
    match Command::new("nft").arg(command).output() {
        Ok(output) => {
            assert!(
                output.status.success(),
                "{command}: {}",
                String::from_utf8_lossy(&output.stderr)
            );
            true
        }
        Err(_) => {
            println!("skipped: nft not found");
            false
        }
    }
}
