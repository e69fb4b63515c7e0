//! Finds faults that affect only the fast path, by sending the same probe both ways.
//!
//! Both twins are [path MTU probes](super::path_mtu), which every host answers. A peer is enabled once the
//! fast twin is answered, and falls back when only the ordinary one is, several times in a row. If neither
//! is, the peer's daemon may just be restarting, so nothing changes.
//!
//! Probes are too small for a network card's segmentation offload. Its faults show as
//! [lost traffic](super::samples) or [checksum errors](super::checksum_errors) instead, which keep a peer on
//! the ordinary path for a while.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
    time::{Duration, Instant},
};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{FastPathObstacle as Obstacle, pace::Pace};

#[derive(Debug)]
pub(crate) struct TwinProbes {
    peers: BTreeMap<IpAddr, Peer>,
    /// When the peers that have lost traffic get another chance.
    barred: BTreeMap<IpAddr, Instant>,
    verdicts: VecDeque<(IpAddr, Result<(), Obstacle>)>,
    rng: StdRng,
}

/// The nonces of two probes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Twins {
    pub(crate) ordinary: u64,
    pub(crate) fast: u64,
}

#[derive(Debug)]
struct Peer {
    /// `None` while the fast path works, until the next check is asked for.
    next_attempt: Option<Instant>,
    check: Option<Check>,
}

/// A run of attempts. They share their nonces, so that a late ack still counts.
#[derive(Debug)]
struct Check {
    twins: Twins,
    attempts: u32,
    ordinary_acks: u32,
    has_sent_fast: bool,
}

impl TwinProbes {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            peers: BTreeMap::new(),
            barred: BTreeMap::new(),
            verdicts: VecDeque::new(),
            rng: StdRng::seed_from_u64(seed),
        }
    }

    pub(crate) fn configure(&mut self, now: Instant, vteps: &BTreeSet<IpAddr>) {
        self.peers.retain(|vtep, _| vteps.contains(vtep));

        let mut next_attempt = now;
        for vtep in vteps {
            if !self.peers.contains_key(vtep) {
                self.peers.insert(
                    *vtep,
                    Peer {
                        next_attempt: Some(next_attempt),
                        check: None,
                    },
                );
                next_attempt += SPACING;
            }
        }
    }

    /// `verdict` applies if this acknowledges the fast twin.
    pub(crate) fn handle_ack(
        &mut self,
        now: Instant,
        from: IpAddr,
        nonce: u64,
        verdict: Result<(), Obstacle>,
    ) {
        let interval = self.interval();
        let Some(Peer {
            next_attempt,
            check: running,
        }) = self.peers.get_mut(&from)
        else {
            return;
        };
        let Some(check) = running else {
            return;
        };

        if nonce == check.twins.fast {
            *running = None;
            *next_attempt = verdict.is_err().then_some(now + interval);
            self.verdicts.push_back((from, verdict));
        } else if nonce == check.twins.ordinary {
            check.ordinary_acks = check.ordinary_acks.saturating_add(1);
            *next_attempt = (*next_attempt).min(Some(now + RETRY_INTERVAL));
        }
    }

    pub(crate) fn check_soon(&mut self, now: Instant, vtep: IpAddr) {
        if let Some(peer) = self.peers.get_mut(&vtep) {
            peer.next_attempt.get_or_insert(now);
        }
    }

    pub(crate) fn handle_lost_traffic(&mut self, now: Instant, vtep: IpAddr) {
        if let Some(peer) = self.peers.get_mut(&vtep) {
            *peer = Peer {
                next_attempt: Some(now),
                check: None,
            };
            self.barred.insert(vtep, now + BAR_TIME);
        }
    }

    /// `send` sends both twins, and returns whether the fast one has left.
    pub(crate) fn handle_timeout(
        &mut self,
        now: Instant,
        mut send: impl FnMut(IpAddr, Twins) -> bool,
    ) {
        let interval = self.interval();
        self.barred.retain(|_, until| *until > now);

        for (&vtep, peer) in &mut self.peers {
            if peer.next_attempt.is_none_or(|at| at > now) {
                continue;
            }
            peer.next_attempt = Some(now + interval);

            if self.barred.contains_key(&vtep) {
                self.verdicts.push_back((vtep, Err(Obstacle::LostTraffic)));
                continue;
            }
            if let Some(check) = peer.check.take_if(|check| check.ordinary_acks >= MISSES) {
                let obstacle = if check.has_sent_fast {
                    Obstacle::LostProbes
                } else {
                    Obstacle::Diverted
                };
                self.verdicts.push_back((vtep, Err(obstacle)));
                continue;
            }

            let check = peer.check.get_or_insert_with(|| Check {
                twins: Twins {
                    ordinary: self.rng.random(),
                    fast: self.rng.random(),
                },
                attempts: 0,
                ordinary_acks: 0,
                has_sent_fast: false,
            });
            check.has_sent_fast |= send(vtep, check.twins);
            check.attempts = check.attempts.saturating_add(1);
            peer.next_attempt = Some(now + interval.min(RETRY_INTERVAL * check.attempts));
        }
    }

    pub(crate) fn poll_output(&mut self) -> Option<(IpAddr, Result<(), Obstacle>)> {
        self.verdicts.pop_front()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.peers
            .values()
            .filter_map(|peer| peer.next_attempt)
            .min()
    }

    /// The pause after a failed check. A large cluster gets one per second.
    fn interval(&self) -> Duration {
        Pace::ROUND.max(Duration::from_secs(self.peers.len() as u64))
    }
}

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A large service makes all nodes each other's peers at once, just when they are busy starting its tasks.
const SPACING: Duration = Duration::from_millis(100);
const MISSES: u32 = 4;
pub(super) const BAR_TIME: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));

    #[test]
    fn only_a_difference_between_the_twins_counts_against_the_fast_path() {
        let mut probes = started();
        assert_eq!(run(&mut probes, |_| vec![]), []);
        assert_eq!(run(&mut probes, |twins| vec![!twins.fast]), []);
        assert_eq!(
            run(&mut probes, |twins| vec![twins.ordinary]),
            [Err(Obstacle::LostProbes)]
        );
        assert_eq!(run(&mut probes, |twins| vec![twins.fast]), [Ok(())]);
        assert_eq!(probes.poll_timeout(), None);
    }

    #[test]
    fn lost_traffic_bars_a_peer_for_an_hour_although_its_probes_pass() {
        let mut probes = started();
        let start = probes.poll_timeout().unwrap();
        probes.handle_lost_traffic(start, PEER);
        assert_eq!(
            run(&mut probes, |twins| vec![twins.fast]),
            [Err(Obstacle::LostTraffic)]
        );

        probes.handle_timeout(start + BAR_TIME, |_, _| true);
        assert_eq!(run(&mut probes, |twins| vec![twins.fast]), [Ok(())]);
    }

    #[test]
    fn many_new_peers_are_probed_at_ten_per_second() {
        let start = tokio::time::Instant::now().into_std();
        let vteps = (1..100).map(|host| IpAddr::from([192, 0, 2, host]));
        let mut probes = TwinProbes::new(1);
        probes.configure(start, &vteps.collect());

        let mut probed = BTreeSet::new();
        probes.handle_timeout(start + Duration::from_millis(999), |vtep, _| {
            probed.insert(vtep)
        });
        assert_eq!(probed.len(), 10);
    }

    fn started() -> TwinProbes {
        let mut probes = TwinProbes::new(1);
        probes.configure(tokio::time::Instant::now().into_std(), &[PEER].into());
        probes
    }

    /// Returns the distinct verdicts of up to 20 timeouts.
    fn run(probes: &mut TwinProbes, acks: fn(Twins) -> Vec<u64>) -> Vec<Result<(), Obstacle>> {
        let mut verdicts = Vec::new();
        for _ in 0..20 {
            let Some(now) = probes.poll_timeout() else {
                break;
            };
            let mut nonces = Vec::new();
            probes.handle_timeout(now, |_, twins| {
                nonces = acks(twins);
                true
            });
            for nonce in nonces {
                probes.handle_ack(now, PEER, nonce, Ok(()));
            }
            verdicts.extend(probes.poll_output().map(|(_, verdict)| verdict));
        }
        verdicts.dedup();
        verdicts
    }
}
