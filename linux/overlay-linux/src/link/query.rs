use super::error::LinkError;
use super::handle::Netlink;
use super::interface::Interface;
use super::route::{Route, Rule};

impl Netlink {
    /// All interfaces, ordered by index.
    ///
    /// # Errors
    ///
    /// Fails if the netlink dump does.
    pub fn interfaces(&self) -> Result<Vec<Interface>, LinkError> {
        let table = self.link_table()?;
        let interfaces = table.links.values().map(|raw| Interface {
            index: raw.index,
            name: raw.name.clone(),
            group: raw.group,
            kind: raw.kind_name.clone(),
            mac: raw.mac,
            mtu: raw.mtu,
            up: raw.up,
            addresses: table.addresses.get(&raw.index).cloned().unwrap_or_default(),
            master: raw.master.and_then(|index| table.name(index)).cloned(),
            lower: raw
                .other_end
                .filter(|_| raw.kind_name == "macvlan" && raw.other_nsid.is_none())
                .and_then(|index| table.name(index))
                .cloned(),
        });
        Ok(interfaces.collect())
    }

    /// Looks up an interface by name.
    ///
    /// # Errors
    ///
    /// See [`interfaces`](Self::interfaces).
    pub fn interface(&self, name: &str) -> Result<Option<Interface>, LinkError> {
        Ok(self
            .interfaces()?
            .into_iter()
            .find(|interface| interface.name.as_str() == name))
    }

    /// The unicast routes of the main table, ordered by destination and metric.
    ///
    /// # Errors
    ///
    /// Fails if the netlink dump does.
    pub fn routes(&self) -> Result<Vec<Route>, LinkError> {
        let mut routes = self.routes_of_all_tables()?;
        routes.retain(|route| route.table == Route::MAIN);
        Ok(routes)
    }

    /// The policy rules that select a table, without those of an [`Ownership`](super::Ownership).
    /// Selectors that [`Rule`] does not have are left out.
    ///
    /// # Errors
    ///
    /// Fails if the netlink dump does.
    pub fn rules_of_others(&self) -> Result<Vec<Rule>, LinkError> {
        Ok(self.rules()?.others)
    }

    /// The unicast and local routes of all tables, ordered by destination and metric.
    ///
    /// # Errors
    ///
    /// Fails if the netlink dump does.
    pub fn routes_of_all_tables(&self) -> Result<Vec<Route>, LinkError> {
        let table = self.link_table()?;
        let mut routes = self.raw_routes()?.unicast;
        routes.sort_by_key(|raw| (raw.route.dest, raw.metric));
        Ok(routes.into_iter().map(|raw| table.route(raw)).collect())
    }
}
