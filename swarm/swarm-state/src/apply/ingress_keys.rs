//! Decides when the ingress network is encrypted.
//!
//! Published ports travel over the ingress network, whichever networks their service is in. It therefore gets keys
//! as soon as a service of an encrypted network publishes a port through the routing mesh. That happens in the log
//! entry that creates the need, so no state, and thus no assignment, has such a port without the keys.
//!
//! The keys stay when the service goes, because each change interrupts all published ports until every node has it.

use crate::object::{Cipher, DataPlaneMode, KeyBytes, NetworkKeys};
use crate::table::Key;
use crate::{Change, ClusterVersion, ObjectKind, State};

impl State {
    /// Gives the ingress network its first key, if it needs one. Every operation that can create the need
    /// [brings random bytes](crate::Operation::random_blocks).
    pub(super) fn encrypt_ingress(&mut self, changes: &mut Vec<Change>, random: &KeyBytes) {
        let Some(cipher) = self.missing_ingress_cipher() else {
            return;
        };
        let Some(id) = self.ingress().map(|ingress| ingress.id) else {
            return;
        };
        let Some(ingress) = self.networks.get_mut(&id) else {
            return;
        };

        ingress.keys = NetworkKeys::new(cipher, random, self.now);

        // From here on it is like a network that was created with encryption, which rules out the kernel's data plane.
        let options = &mut ingress.spec.options;
        options.insert("encrypted".to_owned(), cipher.to_string());
        if ingress.data_plane == DataPlaneMode::Kernel {
            ingress.data_plane = DataPlaneMode::Auto;
            options.remove("plane");
        }

        ingress.meta.update(self.index, self.now, self.leader_clock);
        changes.push(Change::updated(ObjectKind::Network, id, &ingress.spec.name));
    }

    /// The cipher of an encrypted network whose published ports would cross the ingress network in plain text.
    pub(crate) fn missing_ingress_cipher(&self) -> Option<Cipher> {
        if !self.has_reached(ClusterVersion::V0_4) || self.ingress()?.keys.is_some() {
            return None;
        }

        // Attachments need no check of their own, because they use the mesh only as members of a service.
        self.networks.values().find_map(|network| {
            let cipher = network.keys.as_ref()?.keyring.cipher;
            self.services
                .find(&Key::Network(network.id))
                .any(|service| service.endpoint.spec.has_ingress_ports())
                .then_some(cipher)
        })
    }
}
