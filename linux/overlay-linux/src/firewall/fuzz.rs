//! The part of the fuzz target `host` that reads iptables-legacy tables, which a workload with
//! `CAP_NET_ADMIN` controls.

use super::{Firewall, Packet, Transport, legacy};
use crate::{
    link::IpVersion,
    nft::{Hook, foreign_verdict::Verdict},
};

/// Parses a table and evaluates it for a few packets.
///
/// The input is `4` or `6`, the kernel's reply to `GET_INFO` without the name, and the entries.
pub fn run(input: &[u8]) {
    let (version, rest) = match input {
        [b'4', rest @ ..] => (IpVersion::V4, rest),
        [b'6', rest @ ..] => (IpVersion::V6, rest),
        _ => return,
    };
    let Some((info, entries)) = rest.split_first_chunk::<52>() else {
        return;
    };
    let Some(table) = legacy::parse_table(version, "filter", info, entries) else {
        return;
    };

    // The kernel rejects loops between chains, but the fuzzer would create them, and evaluating a
    // loop takes exponential time in the number of its jumps.
    let jumps = table
        .chains
        .values()
        .flatten()
        .filter(|rule| matches!(rule.verdict, Verdict::Jump(_) | Verdict::Goto(_)));
    if jumps.count() > 1 {
        return;
    }

    let firewall = Firewall {
        tables: vec![table],
    };
    for hook in [Hook::Input, Hook::Forward] {
        let _ = firewall.chains_at(&hook);
        for transport in [Transport::Tcp, Transport::Udp] {
            let mut packet = Packet::new(version, transport, 80);
            packet.source = Some([10, 0, 0, 1].into());
            let _ = firewall.find_drop(&hook, &packet);
            let _ = firewall.find_drop(&hook, &packet.reply());
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_causes_no_panic() {
        test_harness::replay_corpus("dev/fuzz/corpus/host", super::run);
    }
}
