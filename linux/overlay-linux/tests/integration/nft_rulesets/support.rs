//! A namespace for each test, and the program `nft`.

use std::process::Command;

use overlay_linux::netns::NetNs;
use overlay_linux::nft::Nft;

pub(crate) fn in_namespace(test: impl FnOnce(&mut Nft) + Send) {
    let netns = NetNs::create().unwrap();
    netns
        .run(|| {
            let mut nft = Nft::open().unwrap();
            test(&mut nft);
        })
        .unwrap();
}

/// The output of `nft list ruleset` for the current namespace.
pub(crate) fn list() -> String {
    let output = Command::new("nft")
        .args(["list", "ruleset"])
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    ordered(&String::from_utf8(output.stdout).unwrap())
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

pub(crate) fn run_nft(command: &str) {
    let output = Command::new("nft").arg(command).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command}: {errors}");
}
