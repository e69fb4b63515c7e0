//! Runs the load balancer of `examples/balancer`, which fails if a client loses its connection.

#[path = "../../examples/balancer/main.rs"]
mod balancer;

#[test]
fn clients_do_not_notice_that_servers_are_replaced() {
    balancer::main().unwrap();
}
