//! Calls for one owner that overlap or are cancelled.

use futures_util::FutureExt;

use super::{Container, set};
use crate::cluster::{Cluster, TIMEOUT};

#[test(namespaces)]
fn detach_undoes_a_cancelled_attach() {
    let cluster = Cluster::with_app(0);
    let containers: Vec<_> = (0..10).map(|i| Container::new(&format!("c{i}"))).collect();

    for container in &containers {
        let options = container.options("app");
        cluster.call(0, async move |node| {
            let owner = options.name.clone();
            assert!(node.attach(options).now_or_never().is_none());
            node.detach(&owner, "app").await.unwrap();
        });
    }

    // An attach that had been overtaken would be complete by the time this one is.
    let control = Container::new("control");
    cluster.attach(0, control.options("app"));
    assert_eq!(cluster.node(0).attachments().len(), 1);
    assert!(
        containers
            .iter()
            .all(|container| container.links() == set([]))
    );
}

#[test(slow, namespaces)]
fn cancelled_calls_take_effect_in_their_order() {
    let cluster = Cluster::with_app(0);
    let db = Container::new("db");
    let options = db.options("app");

    cluster.call(0, async move |node| {
        let attachment = node.attach(options.clone()).await.unwrap();
        for _ in 0..5 {
            attachment.drain(TIMEOUT).now_or_never();
            attachment.set_ready(true).now_or_never();
            assert!(node.attach(options.clone()).await.unwrap().is_ready);

            attachment.set_ready(true).now_or_never();
            attachment.drain(TIMEOUT).now_or_never();
            assert!(!node.attach(options.clone()).await.unwrap().is_ready);

            attachment.detach().now_or_never();
            node.attach(options.clone()).await.unwrap();
            attachment.check().await.unwrap();
        }
    });
}
