//! What a worker gets for a change does not depend on the size of the swarm.

use swarm_sim::LargeSwarm;

#[test(slow)]
fn a_change_costs_a_worker_as_much_among_400_nodes_as_among_40() {
    let [small, large] = [40, 400].map(costs);
    assert_eq!(small[0], large[0], "idle");
    assert_eq!(small[1], large[1], "a task starts elsewhere");
    assert_eq!(small[0], small[1], "which it does not hear of");

    // Longer addresses make the message a little longer.
    let [(few, short), (many, long)] = [small[2], large[2]];
    assert_eq!(few, many, "a node joins");
    assert!(short > 0 && long < short + 10, "{short} and {long} bytes");
}

/// The worker's messages and bytes while nothing happens, a task starts elsewhere, and a node joins.
fn costs(nodes: usize) -> [(u64, u64); 3] {
    let mut swarm = LargeSwarm::new();
    for _ in 0..nodes / 20 {
        swarm.join(20);
        swarm.step();
    }

    // The first task goes to the observed worker, so the next one does not.
    let network = swarm.create_network();
    swarm.create_service(network, 1, false);
    swarm.settle();

    let changes: [fn(&mut LargeSwarm); 3] = [
        |_| {},
        |swarm| {
            let network = swarm.create_network();
            swarm.create_service(network, 1, false);
        },
        |swarm| swarm.join(1),
    ];
    let costs = changes.map(|change| {
        swarm.take_load();
        change(&mut swarm);
        for _ in 0..20 {
            swarm.step();
        }
        let [_, worker] = swarm.take_load();
        (worker.messages, worker.bytes)
    });
    assert_eq!(swarm.running_tasks(), 2);
    costs
}
