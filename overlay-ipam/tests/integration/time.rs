//! Quarantines when timestamps are wrong.

use overlay_ipam::{AddressState, Command, Ipam};

#[test]
fn quarantines_take_their_usual_time_after_a_wrong_timestamp() {
    for wrong in [0, NOW - HOUR, NOW + 8 * HOUR, NOW * 1_000_000, u64::MAX] {
        assert_eq!(quarantine_seconds(wrong, |now| vec![now]), 30, "{wrong}");
    }
}

#[test]
fn a_proposer_whose_clock_is_behind_does_not_shorten_a_quarantine() {
    for lag in [5, 9_000, 10_500, 60_000, HOUR, NOW] {
        for first in [NOW, NOW + HOUR] {
            let seconds = quarantine_seconds(first, |now| vec![now, now - lag, now - lag, now - 1]);
            assert_eq!(seconds, 30, "{lag} after {first}");
        }
    }
}

#[test]
fn commands_that_are_out_of_order_do_not_speed_time_up() {
    for first in [NOW, NOW + HOUR] {
        let seconds = quarantine_seconds(first, |now| vec![now, now - 900, now, now - 3000, now]);
        assert_eq!(seconds, 30, "{first}");
    }
}

#[test]
fn several_timestamps_from_the_past_do_not_add_up_to_a_pause() {
    for lags in [[60_000, 20_000], [NOW, 11_000]] {
        let seconds = quarantine_seconds(NOW, |now| vec![now - lags[0], now - lags[1], now]);
        assert_eq!(seconds, 30, "{lags:?}");
    }
}

#[test]
fn a_wrong_timestamp_that_is_repeated_counts_only_once() {
    for wrong in [NOW + 8 * HOUR, u64::MAX] {
        assert_eq!(
            quarantine_seconds(wrong, |now| vec![wrong, now]),
            30,
            "{wrong}"
        );
    }
}

#[test]
fn a_command_from_the_past_happens_at_the_time_of_the_previous_one() {
    let mut ipam = Ipam::default();
    ipam.apply(NOW, &Command::Tick).unwrap();
    assert_eq!(ipam.time_at(0), NOW);
}

#[test]
fn a_timestamp_from_the_future_ends_the_running_quarantines() {
    assert_eq!(quarantine_seconds(NOW, |now| vec![now + HOUR]), 1);
}

/// How long an address that is released at [`NOW`] stays in quarantine. The network was created with the
/// timestamp `first`, and `timestamps` gives those of each second's commands.
fn quarantine_seconds(first: u64, timestamps: impl Fn(u64) -> Vec<u64>) -> u64 {
    let mut ipam = Ipam::default();
    let create = Command::CreateNetwork {
        network: "web".into(),
        subnets: vec![],
    };
    ipam.apply(first, &create).unwrap();
    let lease = ipam.allocate(NOW, "web", "vm").unwrap();
    ipam.deallocate(NOW, &lease);

    for second in 1..100 {
        for at_ms in timestamps(NOW + second * 1000) {
            ipam = Ipam::restore(&ipam.snapshot()).unwrap();
            ipam.apply(at_ms, &Command::Tick).unwrap();
        }
        if matches!(ipam.explain(lease.addr).state, AddressState::Free { .. }) {
            return second;
        }
    }
    panic!("the quarantine does not end");
}

const NOW: u64 = 1_800_000_000_000;
const HOUR: u64 = 3_600_000;
