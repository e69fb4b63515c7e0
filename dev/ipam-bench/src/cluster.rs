//! Benchmarks of the state machine.

use std::{cell::RefCell, fs, hint::black_box};

use overlay_ipam::{
    AddressRequest, Command, Config, Ipam, NetworkKey, Owner, QuarantineTimes, Reply, SubnetRequest,
};

use crate::{cpu_time, nanos_per_call, parts::v4, random};

/// Releases the lease of a random owner, and allocates an address for a new one.
pub(crate) fn release_acquire_16() -> f64 {
    let mut ipam = ipam();
    create(&mut ipam, "n", 0);
    let mut live: Vec<Owner> = (0..58_000).map(owner).collect();
    fill(&mut ipam, "n", &live);

    // The commands are created before the measurement.
    let mut state = 1;
    let steps: Vec<[Command; 2]> = (1..=400_000)
        .map(|step| {
            let index = random(&mut state) % live.len();
            replace_owner(live.get_mut(index), owner(58_000 + step), "n".into())
        })
        .collect();

    let mut now = 0;
    let mut remaining = steps.iter();
    nanos_per_call(400_000, || {
        now += 1;
        if let Some([release, acquire]) = remaining.next() {
            assert_eq!(ipam.apply(now, release), Ok(Reply::Done));
            assert!(black_box(ipam.apply(now, acquire)).is_ok());
        }
    })
}

/// Milliseconds for the creation of all /24 networks of a /8, each with its gateway.
pub(crate) fn networks() -> f64 {
    let mut ipam = Ipam::default();
    let commands: Vec<Command> = (0..65_536)
        .map(|index| Command::CreateNetwork {
            network: format!("{index:025}").into(),
            subnets: vec![],
        })
        .collect();

    let mut create = commands.iter();
    let each = nanos_per_call(65_536, || {
        assert!(
            create
                .next()
                .is_some_and(|create| ipam.apply(0, create).is_ok())
        )
    });
    each * 65_536.0 / 1e6
}

/// Thousands of commands per second with a million leases in 17 networks. Half of them are
/// releases.
pub(crate) fn applies() -> f64 {
    with_million(|million| {
        let commands = 200_000;
        let mut state = 1;
        let steps: Vec<[Command; 2]> = (0..commands / 2)
            .map(|_| {
                let index = random(&mut state) % million.live.len();
                million.next += 1;
                let network = million
                    .networks
                    .get(index % NETWORKS)
                    .cloned()
                    .unwrap_or_else(|| NetworkKey::new(""));
                replace_owner(million.live.get_mut(index), owner(million.next), network)
            })
            .collect();

        let start = cpu_time();
        for command in steps.iter().flatten() {
            million.now += 1;
            assert!(black_box(million.ipam.apply(million.now, command)).is_ok());
        }
        f64::from(commands) / (cpu_time() - start) / 1e3
    })
}

/// Resident memory of the process per lease, in bytes.
pub(crate) fn resident() -> f64 {
    with_million(|million| million.resident)
}

/// Bytes per lease.
pub(crate) fn snapshot_size() -> f64 {
    with_million(|million| million.ipam.snapshot().len() as f64 / million.ipam.lease_count() as f64)
}

/// Milliseconds.
pub(crate) fn snapshot_time() -> f64 {
    with_million(|million| {
        let start = cpu_time();
        black_box(million.ipam.snapshot());
        (cpu_time() - start) * 1e3
    })
}

/// Milliseconds.
pub(crate) fn restore_time() -> f64 {
    with_million(|million| {
        let snapshot = million.ipam.snapshot();
        let start = cpu_time();
        let restored = black_box(Ipam::restore(&snapshot));
        let time = (cpu_time() - start) * 1e3;
        assert!(
            restored.is_ok_and(|restored| restored.lease_count() == million.ipam.lease_count())
        );
        time
    })
}

/// A state with a million leases.
struct Million {
    ipam: Ipam,
    networks: Vec<NetworkKey>,
    live: Vec<Owner>,
    next: u64,
    now: u64,
    resident: f64,
}

fn with_million(run: impl FnOnce(&mut Million) -> f64) -> f64 {
    MILLION.with_borrow_mut(|million| run(million.get_or_insert_with(million_leases)))
}

fn million_leases() -> Million {
    let names: Vec<String> = (0..NETWORKS).map(|index| format!("{index:025}")).collect();
    let networks: Vec<NetworkKey> = names.iter().map(|name| name.as_str().into()).collect();
    let live: Vec<Owner> = (0..1_000_000).map(owner).collect();
    let before = resident_pages();
    let mut ipam = ipam();
    for (index, name) in (0..).zip(&names) {
        create(&mut ipam, name, index);
        let owners: Vec<Owner> = live
            .iter()
            .skip(usize::from(index))
            .step_by(NETWORKS)
            .cloned()
            .collect();
        fill(&mut ipam, name, &owners);
    }
    let resident = (resident_pages() - before) * 4096.0 / ipam.lease_count() as f64;
    Million {
        ipam,
        networks,
        live,
        next: 1_000_000,
        now: 0,
        resident,
    }
}

/// With a short quarantine, so that it ends during the benchmark.
fn ipam() -> Ipam {
    let mut quarantine = QuarantineTimes::default();
    quarantine.address_ms = 8;
    let mut config = Config::default();
    config.quarantine = quarantine;
    Ipam::new(config).unwrap_or_default()
}

fn create(ipam: &mut Ipam, network: &str, index: u8) {
    let subnet = Some(v4((10 << 24) + (u32::from(index) << 16), 16));
    let mut request = SubnetRequest::default();
    request.subnet = subnet;
    let subnets = vec![request];
    assert!(
        ipam.apply(
            0,
            &Command::CreateNetwork {
                network: network.into(),
                subnets
            }
        )
        .is_ok()
    );
}

fn fill(ipam: &mut Ipam, network: &str, owners: &[Owner]) {
    for owner in owners {
        let request = AddressRequest::new(network, owner.clone());
        assert!(
            ipam.apply(
                0,
                &Command::Acquire {
                    requests: vec![request]
                }
            )
            .is_ok()
        );
    }
}

/// An owner with a random id, as in a real cluster.
fn owner(number: u64) -> Owner {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let digits =
        (0..24).map(|_| char::from_digit(u32::try_from(random(&mut state) % 36).unwrap_or(0), 36));
    let text: String = std::iter::once(Some('0'))
        .chain(digits)
        .map(Option::unwrap_or_default)
        .collect();
    Owner::Task(text.into())
}

/// Resident memory of the process in pages.
fn resident_pages() -> f64 {
    let statm = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    statm
        .split(' ')
        .nth(1)
        .and_then(|pages| pages.parse().ok())
        .unwrap_or(0.0)
}

thread_local! {
    static MILLION: RefCell<Option<Million>> = const { RefCell::new(None) };
}

const NETWORKS: usize = 17;

/// Puts a new owner into the slot. Returns the commands that release the addresses of the old one,
/// and acquire one for the new one.
fn replace_owner(slot: Option<&mut Owner>, new: Owner, network: NetworkKey) -> [Command; 2] {
    let old = slot.map_or(Owner::Gateway, |old| std::mem::replace(old, new.clone()));
    let requests = vec![AddressRequest::new(network, new)];
    [
        Command::ReleaseOwner { owner: old },
        Command::Acquire { requests },
    ]
}
