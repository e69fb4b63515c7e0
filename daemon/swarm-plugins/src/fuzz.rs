//! The fuzz target `plugins`: the requests of container runtimes, up to the point where a plugin
//! would contact the daemon.

use serde_json::Value;

use crate::{cni, netavark};

/// The input is `c` for CNI or `n` for netavark, followed by the JSON request.
pub fn run(input: &[u8]) {
    let Some((selector, json)) = input.split_first() else {
        return;
    };
    let Ok(request) = serde_json::from_slice(json).map(Value::Object) else {
        return;
    };

    let result = match selector {
        b'c' => cni::fuzz(request),
        b'n' => netavark::fuzz(&request),
        _ => return,
    };
    if let Err(error) = result {
        assert!(!error.to_string().is_empty());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_causes_no_panic() {
        test_harness::replay_corpus("dev/fuzz/corpus/plugins", super::run);
    }
}
