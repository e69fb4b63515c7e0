//! Benchmarks of the pools.

use std::{
    hint::black_box,
    net::{IpAddr, Ipv4Addr},
};

use ipnet::{IpNet, Ipv4Net};
use overlay_ipam::{AddrPool, AddressKind, PoolSpec, Quarantine, QuarantineClock, SubnetPool};

use crate::{nanos_per_call, random};

pub(crate) fn release_allocate_24() -> f64 {
    release_allocate(v4(10 << 24, 24), 90, 2_000_000)
}

pub(crate) fn release_allocate_16() -> f64 {
    release_allocate(v4(10 << 24, 16), 90, 2_000_000)
}

pub(crate) fn release_allocate_8() -> f64 {
    release_allocate(v4(10 << 24, 8), 50, 2_000_000)
}

pub(crate) fn release_allocate_v6() -> f64 {
    "fd00::/64"
        .parse()
        .map_or(f64::NAN, |net| release_allocate_of(net, 60_000, 300_000))
}

fn release_allocate(net: IpNet, percent: u32, times: u32) -> f64 {
    release_allocate_of(
        net,
        (1_u32 << (net.max_prefix_len() - net.prefix_len())) / 100 * percent,
        times,
    )
}

/// Releases a random address and allocates the next one. Released addresses are in quarantine for 8
/// steps.
fn release_allocate_of(net: IpNet, live: u32, times: u32) -> f64 {
    let mut pool = AddrPool::new(net, None).expect("there is no range");
    let mut live: Vec<IpAddr> = (0..live).filter_map(|_| pool.allocate()).collect();

    let mut state = 1;
    let mut now_ms = 0;
    let mut step = || {
        now_ms += 1;
        let index = random(&mut state) % live.len();
        if let Some(addr) = live.get_mut(index) {
            let quarantine = Quarantine {
                free_at_ms: now_ms + 8,
                release_seq: now_ms,
            };
            assert!(pool.release(*addr, AddressKind::Endpoint, Some(quarantine)));
            pool.end_quarantines(&QuarantineClock {
                now_ms,
                acked_seq: 0,
            });
            *addr = pool.allocate().unwrap_or(*addr);
        }
    };

    // Free addresses are scattered, as after a long time.
    for _ in 0..times / 2 {
        step();
    }
    nanos_per_call(times, step)
}

/// Milliseconds for the allocation of all /24 subnets of a /8.
pub(crate) fn all_subnets() -> f64 {
    let mut pool = SubnetPool::new(&[PoolSpec {
        base: v4(10 << 24, 8),
        subnet_len: 24,
    }])
    .expect("the pool is valid");
    let each = nanos_per_call(65_536, || {
        let net = pool.find_free(None, None, &[]);
        assert!(net.is_some_and(|net| pool.claim(net)));
    });
    each * 65_536.0 / 1e6
}

/// Nanoseconds for a search for overlapping subnets among 59,000.
pub(crate) fn overlap() -> f64 {
    let mut pool = SubnetPool::new(&[]).expect("there is no pool");
    for index in 0..59_000_u32 {
        pool.claim(v4((10 << 24) + index * 256, 24));
    }
    let mut state = 1;
    let probes: Vec<IpNet> = (0..4096)
        .map(|_| {
            let number = random(&mut state);
            let at = u32::try_from(number % (1 << 24)).unwrap_or_default();
            v4(
                (10 << 24) + at,
                20 + u8::try_from(number >> 30 & 7).unwrap_or_default(),
            )
        })
        .collect();
    let mut probe = probes.iter().cycle();
    nanos_per_call(1_000_000, || {
        if let Some(net) = probe.next() {
            black_box(pool.overlapping(*net).next());
        }
    })
}

pub(crate) fn v4(bits: u32, len: u8) -> IpNet {
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::from_bits(bits), len)).trunc()
}
