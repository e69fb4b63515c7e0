//! The load of the leader and of a worker while a large swarm grows, starts its tasks and idles.
//!
//! `cargo run --release -p swarm-sim --example large -- NODES TASKS`
#![expect(clippy::print_stdout, reason = "an example prints its result")]

use swarm_sim::LargeSwarm;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1).map(|text| text.parse::<usize>());
    let nodes = args.next().transpose()?.unwrap_or(5000);
    let tasks = args.next().transpose()?.unwrap_or(100_000);
    let mut swarm = LargeSwarm::new();

    println!("phase             time   leader: CPU   of a core      sent   worker: CPU  received");
    phase(&mut swarm, "nodes join", |swarm| {
        for joined in (1..nodes).step_by(JOINS_PER_STEP) {
            swarm.join(JOINS_PER_STEP.min(nodes - joined));
            swarm.step();
        }
    });

    // Two services share a network, and one in a hundred has a published port.
    phase(&mut swarm, "tasks start", |swarm| {
        for pair in 0..tasks.div_ceil(200) {
            let network = swarm.create_network();
            swarm.create_service(network, 100, pair % 50 == 0);
            swarm.create_service(network, 100, false);
            if pair % 5 == 4 {
                swarm.step();
            }
        }
    });
    println!("{} tasks run on {nodes} nodes", swarm.running_tasks());

    phase(&mut swarm, "idle", |_| {});
    phase(&mut swarm, "one more node", |swarm| swarm.join(1));
    phase(&mut swarm, "one more task", |swarm| {
        let network = swarm.create_network();
        swarm.create_service(network, 1, false);
    });
    Ok(())
}

fn phase(swarm: &mut LargeSwarm, name: &str, run: impl FnOnce(&mut LargeSwarm)) {
    let start = swarm.elapsed();
    run(swarm);
    swarm.settle();

    let seconds = (swarm.elapsed() - start).as_secs_f64();
    let [leader, worker] = swarm.take_load();
    let leader_cpu = leader.cpu().as_secs_f64();
    println!(
        "{name:14} {seconds:5.1} s {leader_cpu:11.2} s {:9.1} % {:6.1} MB {:10.1} ms {:6.1} kB",
        100.0 * leader_cpu / seconds,
        leader.bytes as f64 / 1e6,
        worker.cpu().as_secs_f64() * 1e3,
        worker.bytes as f64 / 1e3,
    );
}

/// A hundred nodes per second.
const JOINS_PER_STEP: usize = 50;
