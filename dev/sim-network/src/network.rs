use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The network between nodes of type `N`. It decides which messages arrive, and when.
#[derive(Debug)]
pub struct Network<N> {
    /// Delays and losses between any two nodes.
    pub link: Link,
    rng: StdRng,
    /// The directions in which nothing passes: from, to.
    cuts: BTreeSet<(N, N)>,
    /// The directions in which only TCP passes.
    udp_cuts: BTreeSet<(N, N)>,
    /// The time that packets spend in queues, in addition to the delay of the link.
    queues: BTreeMap<(N, N), Duration>,
    /// The arrival of the last message of the lasting connection in each direction.
    last_arrivals: BTreeMap<(N, N), Instant>,
}

/// Delays and losses between two nodes. Ratios are between 0 and 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Link {
    /// The shortest delay in one direction.
    pub latency: Duration,
    /// The longest random delay that is added to it.
    pub jitter: Duration,
    /// The ratio of lost packets. TCP retransmits them after 200 ms, in the handshake after 1 s.
    pub loss: f64,
    /// The ratio of datagrams that are sent twice.
    pub duplication: f64,
    /// The ratio of datagrams that are delayed by up to 50 ms, so that later ones arrive first.
    pub reordering: f64,
}

impl Link {
    /// A reliable local network with delays of 0.4 to 0.8 ms.
    pub const fn calm() -> Self {
        Self {
            latency: Duration::from_micros(400),
            jitter: Duration::from_micros(400),
            loss: 0.0,
            duplication: 0.0,
            reordering: 0.0,
        }
    }

    /// A local network that loses, duplicates and reorders datagrams.
    pub const fn rough() -> Self {
        Self {
            jitter: Duration::from_millis(5),
            loss: 0.1,
            duplication: 0.05,
            reordering: 0.1,
            ..Self::calm()
        }
    }
}

impl<N: Copy + Ord> Network<N> {
    /// A network in which all nodes are connected. The seed determines all random choices.
    pub fn new(link: Link, seed: u64) -> Self {
        Self {
            link,
            rng: StdRng::seed_from_u64(seed),
            cuts: BTreeSet::new(),
            udp_cuts: BTreeSet::new(),
            queues: BTreeMap::new(),
            last_arrivals: BTreeMap::new(),
        }
    }

    /// Drops everything from one node to another, but not in the other direction. A node always
    /// reaches itself.
    pub fn cut_one_way(&mut self, from: N, to: N) {
        if from != to {
            self.cuts.insert((from, to));
        }
    }

    /// Drops everything between two nodes.
    pub fn cut(&mut self, one: N, other: N) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Drops everything between the nodes of `island` and the rest of `nodes`.
    pub fn partition(&mut self, island: &[N], nodes: impl IntoIterator<Item = N>) {
        for outside in nodes.into_iter().filter(|node| !island.contains(node)) {
            for inside in island {
                self.cut(*inside, outside);
            }
        }
    }

    /// Drops the datagrams between two nodes, but not TCP.
    pub fn block_udp(&mut self, one: N, other: N) {
        self.udp_cuts.insert((one, other));
        self.udp_cuts.insert((other, one));
    }

    /// Delays everything in one direction by this time.
    pub fn set_queue_delay(&mut self, from: N, to: N, delay: Duration) {
        self.queues.insert((from, to), delay);
    }

    /// The extra delay in one direction. Callers add it to [`connect_delay`](Self::connect_delay) and
    /// [`stream_delay`](Self::stream_delay), which know no direction.
    pub fn queue_delay(&self, from: N, to: N) -> Duration {
        self.queues.get(&(from, to)).copied().unwrap_or_default()
    }

    /// The extra delay of both directions together.
    pub fn queue_round_trip(&self, one: N, other: N) -> Duration {
        self.queue_delay(one, other) + self.queue_delay(other, one)
    }

    /// Connects all nodes again. The [`Link`] stays as it is.
    pub fn heal(&mut self) {
        self.cuts.clear();
        self.udp_cuts.clear();
    }

    /// Whether nothing passes in this direction.
    pub fn is_cut(&self, from: N, to: N) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// The delay of each copy of a datagram that arrives: none, one or two.
    pub fn datagram_delays(&mut self, from: N, to: N) -> impl Iterator<Item = Duration> + use<N> {
        let mut copies = [None, None];
        if !self.is_cut(from, to) && !self.udp_cuts.contains(&(from, to)) {
            copies[0] = self.copy_delay();
            if self.happens(self.link.duplication) {
                copies[1] = self.copy_delay();
            }
        }

        let queued = self.queue_delay(from, to);
        copies
            .into_iter()
            .flatten()
            .map(move |delay| delay + queued)
    }

    /// The time for the handshake of a TCP connection and its first message. The caller checks that
    /// both directions pass.
    pub fn connect_delay(&mut self) -> Duration {
        self.packet_delay() * 3 + SYN_RETRANSMIT_TIMEOUT * self.retransmits()
    }

    /// The delay of a message over an open TCP connection. The caller checks that it passes.
    pub fn stream_delay(&mut self) -> Duration {
        self.packet_delay() + RETRANSMIT_TIMEOUT * self.retransmits()
    }

    /// When a message over the lasting TCP connection of two nodes arrives: never before an earlier
    /// one. `None` if this direction is cut.
    pub fn ordered_arrival(&mut self, now: Instant, from: N, to: N) -> Option<Instant> {
        if self.is_cut(from, to) {
            return None;
        }
        let delay = if from == to {
            LOOPBACK_DELAY
        } else {
            self.stream_delay() + self.queue_delay(from, to)
        };

        let last = self.last_arrivals.entry((from, to)).or_insert(now);
        *last = (now + delay).max(*last);
        Some(*last)
    }

    /// `None` if the copy is lost.
    fn copy_delay(&mut self) -> Option<Duration> {
        if self.happens(self.link.loss) {
            return None;
        }

        let mut delay = self.packet_delay();
        if self.happens(self.link.reordering) {
            delay += self.random_duration(MAX_REORDERING_DELAY);
        }
        Some(delay)
    }

    fn packet_delay(&mut self) -> Duration {
        self.link.latency + self.random_duration(self.link.jitter)
    }

    fn retransmits(&mut self) -> u32 {
        let mut count = 0;
        while count < MAX_RETRANSMITS && self.happens(self.link.loss) {
            count += 1;
        }
        count
    }

    fn happens(&mut self, ratio: f64) -> bool {
        ratio > 0.0 && self.rng.random_bool(ratio.min(1.0))
    }

    fn random_duration(&mut self, longest: Duration) -> Duration {
        longest.mul_f64(self.rng.random())
    }
}

const LOOPBACK_DELAY: Duration = Duration::from_micros(20);
const MAX_REORDERING_DELAY: Duration = Duration::from_millis(50);
/// Linux's minimum.
const RETRANSMIT_TIMEOUT: Duration = Duration::from_millis(200);
/// The initial timeout of RFC 6298 §2.1.
const SYN_RETRANSMIT_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_RETRANSMITS: u32 = 6;

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the origin of virtual time")]
mod tests {
    use super::*;

    #[test]
    fn cuts_have_a_direction_and_can_be_healed() {
        let mut network = Network::new(Link::calm(), 1);
        network.cut_one_way(0, 1);
        network.partition(&[2], 0..3);

        assert_eq!(network.datagram_delays(0, 1).count(), 0);
        assert_eq!(network.datagram_delays(1, 0).count(), 1);
        assert!(network.is_cut(0, 2) && network.is_cut(2, 1));

        network.heal();
        assert_eq!(network.datagram_delays(0, 1).count(), 1);
    }

    #[test]
    fn a_rough_link_loses_and_duplicates_as_its_seed_determines() {
        let copies = copies_of_datagrams(1);
        let lost = copies.iter().filter(|count| **count == 0).count();
        let duplicated = copies.iter().filter(|count| **count == 2).count();

        assert!((800..1100).contains(&lost), "{lost}");
        assert!((300..500).contains(&duplicated), "{duplicated}");
        assert_eq!(copies, copies_of_datagrams(1));
        assert_ne!(copies, copies_of_datagrams(2));
    }

    #[test]
    fn a_lasting_connection_keeps_the_order_in_spite_of_losses() {
        let now = Instant::now();
        let mut network = Network::new(Link::rough(), 1);
        let arrivals: Vec<Instant> = (0..100)
            .map(|_| network.ordered_arrival(now, 0, 1).unwrap())
            .collect();

        assert!(arrivals.is_sorted());
        assert!(arrivals[99] > now + RETRANSMIT_TIMEOUT);
    }

    fn copies_of_datagrams(seed: u64) -> Vec<usize> {
        let mut network = Network::new(Link::rough(), seed);
        (0..10_000)
            .map(|_| network.datagram_delays(0, 1).count())
            .collect()
    }
}
