//! The differences that the handbook lists, and their keys in `listed.txt`.

use std::fs;

use super::Suite;
use super::scenarios::NO_OPTIONS;
use crate::machine::docker_layer;

#[test]
fn each_key_belongs_to_a_row_of_the_handbook_that_gives_a_reason() {
    let page = fs::read_to_string(PAGE).unwrap();
    for (start, _) in listed_rows() {
        let rows: Vec<&str> = page
            .lines()
            .filter(|line| line.starts_with(&format!("| {start}")))
            .collect();
        let [row] = rows[..] else {
            panic!("{} rows begin with: {start}", rows.len());
        };

        let cells: Vec<&str> = row.trim_matches('|').split('|').collect();
        let [_docker, _ours, reason] = cells[..] else {
            panic!("this row does not have three columns: {row}");
        };
        assert!(!reason.trim().is_empty(), "this row has no reason: {row}");
    }
}

pub struct ListedDifferences(Vec<Entry>);

struct Entry {
    pattern: String,
    /// Empty if the entry applies to all services.
    option: String,
    /// Whether this engine has to show the difference. Each key of the general suite is verified with
    /// one engine.
    is_expected: bool,
    is_found: bool,
}

impl ListedDifferences {
    pub fn from_handbook(suite: Suite) -> Self {
        let engine = docker_layer();
        let mut entries = Vec::new();

        for (_, keys) in listed_rows() {
            let mut option = "";
            let mut shown_by = "docker";
            for word in keys.split('`').skip(1).step_by(2) {
                if word == "newer Docker" {
                    if engine == "docker" {
                        break;
                    }
                    option = "";
                    shown_by = "docker-stable";
                } else if word.starts_with("--") || word == NO_OPTIONS {
                    option = word;
                } else if word.starts_with("ipvs.") == (suite == Suite::Ipvs) {
                    entries.push(Entry {
                        pattern: word.to_owned(),
                        option: option.to_owned(),
                        is_expected: engine == shown_by || suite == Suite::Ipvs,
                        is_found: false,
                    });
                }
            }
        }
        Self(entries)
    }

    /// Whether this key may differ for a service with these options.
    pub fn contains(&self, key: &str, options: &str) -> bool {
        self.0.iter().any(|entry| entry.covers(key, options))
    }

    pub fn mark_found(&mut self, key: &str, options: &str) {
        for entry in &mut self.0 {
            entry.is_found |= entry.covers(key, options);
        }
    }

    /// Describes the entries that no difference has matched, one in each line.
    pub fn obsolete(&self) -> String {
        let lines = self
            .0
            .iter()
            .filter(|entry| entry.is_expected && !entry.is_found)
            .map(|entry| format!("`{}` {}", entry.pattern, entry.option));
        lines.collect::<Vec<_>>().join("\n")
    }
}

impl Entry {
    fn covers(&self, key: &str, options: &str) -> bool {
        options.contains(&self.option) && matches(&self.pattern, key)
    }
}

/// The beginning of each row of the handbook that has keys, and those keys.
fn listed_rows() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("listed.txt")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| line.split_once(" | ").unwrap())
}

fn matches(pattern: &str, key: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == key;
    };
    key.strip_prefix(start).is_some_and(|key| {
        (0..=key.len())
            .filter_map(|index| key.get(index..))
            .any(|end| matches(rest, end))
    })
}

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../docs/handbook/differences.md"
);
