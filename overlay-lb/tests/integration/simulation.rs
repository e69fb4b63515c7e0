//! Ten thousand connections during a thousand random changes.

use std::{net::SocketAddr, time::Duration};

use overlay_lb::{Backend, Balancer, Config, Flow, Policy, Verdict};

/// Backends are replaced as in a rolling update: they drain until their connections have ended.
#[test(slow)]
fn no_established_flow_breaks() {
    for policy in [Policy::Maglev, Policy::RoundRobin, Policy::LeastConnections] {
        let mut balancer: Balancer<u8, u32> = Balancer::new(Config::default(), 1);
        balancer.set_service(0, &[], policy).unwrap();
        let mut active: Vec<u32> = (0..20).collect();
        let mut draining: Vec<u32> = Vec::new();
        active
            .iter()
            .for_each(|id| balancer.set_backend(&0, *id, backend(*id)).unwrap());
        let mut flows: Vec<(Flow, u32)> = (0..10_000)
            .map(|index| open(&mut balancer, index))
            .collect();
        let mut random = Random(1);
        for step in 0..1000_u32 {
            let now = Duration::from_secs(step.into());
            match random.below(3) {
                0 if active.len() > 2 => {
                    let id = active.swap_remove(random.below(active.len()));
                    balancer
                        .set_backend(&0, id, backend(id).draining())
                        .unwrap();
                    draining.push(id);
                }
                1 => {
                    let id = active.get(random.below(active.len())).copied().unwrap();
                    let weight = u16::try_from(1 + random.below(5)).unwrap();
                    balancer
                        .set_backend(&0, id, backend(id).with_weight(weight))
                        .unwrap();
                }
                _ => {
                    balancer
                        .set_backend(&0, 20 + step, backend(20 + step))
                        .unwrap();
                    active.push(20 + step);
                }
            }
            for index in 0..100 {
                let new = 10_000 + step * 100 + index;
                let index = random.below(flows.len());
                balancer.close(now, flows.swap_remove(index).0, Duration::ZERO);
                flows.push(open(&mut balancer, new));
            }
            draining.retain(|id| {
                let stays = balancer.flows_of(&0, id) > 0;
                if !stays {
                    balancer.remove_backend(&0, id);
                }
                stays
            });
            if step % 20 == 0 {
                let broken = flows
                    .iter()
                    .filter(|(flow, id)| balancer.pick(now, &0, *flow) != Verdict::Forward(*id));
                assert_eq!(broken.count(), 0, "step {step} with {policy:?}");
            }
        }
    }
}

fn open(balancer: &mut Balancer<u8, u32>, index: u32) -> (Flow, u32) {
    let [_, a, b, c] = index.to_be_bytes();
    let flow = Flow::tcp(([198, a, b, c], 40_000).into(), ([192, 0, 2, 1], 80).into());
    let Verdict::Forward(id) = balancer.open(Duration::ZERO, &0, flow) else {
        panic!("no backend for flow {index}")
    };
    (flow, id)
}

fn backend(id: u32) -> Backend {
    let [_, _, a, b] = id.to_be_bytes();
    Backend::new(SocketAddr::from(([10, 0, a, b], 80)))
}

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % limit
    }
}
