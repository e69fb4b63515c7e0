//! Growth of networks.

use super::*;

impl Model {
    pub(super) fn grow(&mut self, key: &NetworkKey, request: &SubnetRequest) -> Answer {
        let mut network = self.networks.get(key).ok_or("NetworkNotFound")?.clone();
        let given = request
            .subnet
            .filter(|given| !given.network().is_unspecified());
        let net = given.map(|given| given.trunc());
        let index = net.and_then(|net| {
            network
                .subnets
                .iter()
                .position(|known| net.contains(&known.subnet.net))
        });
        let Some((net, index)) = net.zip(index) else {
            return self.add_subnets(key, network, std::slice::from_ref(request));
        };

        let old = network.subnets[index].subnet.clone();
        if old.net != net {
            self.check_growth(&old, net, request)?;

            let range = request.range.or(old.range).map(|range| range.trunc());
            if range.is_some_and(|range| !net.contains(&range)) {
                return Err("RangeOutside");
            }
            let mut addrs = network.leases.values().flat_map(|(_, addrs)| addrs);
            if addrs.any(|addr| is_unassignable(net, *addr)) {
                return Err("Unassignable");
            }

            let subnet = &mut network.subnets[index];
            subnet
                .quarantined
                .retain(|(addr, _)| !is_unassignable(net, *addr));
            let bounds = range.unwrap_or(net);
            subnet.cursor = subnet
                .cursor
                .clamp(bits(bounds.network()), bits(bounds.broadcast()));
            let normalised_from = given.filter(|given| *given != net).or(old.normalised_from);
            let mut grown = Subnet::new(net, old.gateway);
            grown.normalised_from = normalised_from;
            grown.range = range;
            subnet.subnet = grown;

            let generation = self.generation + 1;
            for (name, addr) in &request.aux {
                let owner = Owner::Aux(name.as_str().into());
                if network
                    .leases
                    .get(&owner)
                    .is_some_and(|(_, addrs)| addrs.contains(addr))
                {
                    continue;
                }
                if !net.contains(addr) {
                    return Err("AuxOutside");
                }
                network.check_free(*addr, "AuxOutside")?;
                self.generation = generation;
                network
                    .leases
                    .entry(owner)
                    .or_insert((generation, Vec::new()))
                    .1
                    .push(*addr);
            }
            self.quarantined_subnets
                .retain(|(other, _)| !overlap(*other, net));
        }

        let subnets = network
            .subnets
            .iter()
            .map(|known| known.subnet.clone())
            .collect();
        self.networks.insert(key.clone(), network);
        Ok(Reply::Subnets(subnets))
    }

    fn check_growth(
        &self,
        old: &Subnet,
        net: IpNet,
        request: &SubnetRequest,
    ) -> Result<(), &'static str> {
        if self
            .networks
            .values()
            .flat_map(|network| &network.subnets)
            .map(|known| known.subnet.net)
            .any(|other| other != old.net && overlap(other, net))
        {
            return Err("SubnetOverlap");
        }

        if self
            .exclusions
            .values()
            .flatten()
            .any(|prefix| overlap(*prefix, net) && !overlap(*prefix, old.net))
        {
            return Err("RouteOverlap");
        }

        match request.gateway {
            Some(gateway) if !net.contains(&gateway) => Err("GatewayOutside"),
            Some(gateway) if gateway != old.gateway => Err("GatewayChange"),
            _ => Ok(()),
        }
    }
}
