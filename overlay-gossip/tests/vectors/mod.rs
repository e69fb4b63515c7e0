//! Messages captured from memberlist and serf: `NAME.hex` has the bytes, `NAME.json` the content.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    dead_code,
    unreachable_pub,
    missing_docs,
    missing_debug_implementations,
    reason = "used by several tests and benchmarks"
)]

use std::fs;
use std::path::PathBuf;

pub struct Vector {
    pub name: String,
    pub payload: Vec<u8>,
}

impl Vector {
    /// All captured messages, sorted by name.
    pub fn all() -> Vec<Self> {
        let files = fs::read_dir(directory())
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let files =
            files.filter(|file| file.extension().is_some_and(|extension| extension == "hex"));
        let mut all: Vec<Self> = files
            .map(|file| Self::load(file.file_stem().unwrap().to_str().unwrap()))
            .collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    pub fn load(name: &str) -> Self {
        let text = fs::read_to_string(directory().join(format!("{name}.hex"))).unwrap();
        let digits: Vec<u32> = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .flat_map(str::chars)
            .filter_map(|c| c.to_digit(16))
            .collect();
        let payload = digits
            .chunks(2)
            .map(|pair| u8::try_from(pair[0] * 16 + pair[1]).unwrap())
            .collect();
        Self {
            name: name.to_owned(),
            payload,
        }
    }

    /// The content as JSON.
    pub fn json(&self) -> String {
        fs::read_to_string(directory().join(format!("{}.json", self.name))).unwrap()
    }

    /// One direction of a TCP stream, not a datagram.
    pub fn is_stream(&self) -> bool {
        self.name.contains("stream")
    }

    pub fn label(&self) -> &'static str {
        if self.name.contains("label") {
            "blue"
        } else {
            ""
        }
    }

    /// The bytes of the key that encrypts it.
    pub fn key(&self) -> Option<Vec<u8>> {
        let len = if self.name.starts_with("enc-") {
            32
        } else {
            16
        };
        self.name.contains("enc").then(|| (0..len).collect())
    }
}

fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/vectors")
}
