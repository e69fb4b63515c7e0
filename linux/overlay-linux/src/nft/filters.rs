//! The chains with which other programs filter the packets of a namespace's own sockets.

use super::error::NftError;
use super::handle::Nft;
use super::ruleset::{Family, Hook, TableKey};
use super::uapi::*;
use crate::netlink::{Attributes, find, find_str, find_u32};

impl Nft {
    /// The base chains of the type `filter` at this hook, in the IP tables of other owners: each
    /// with its table and its name.
    ///
    /// # Errors
    /// [`NftError::Rejected`], [`NftError::Io`].
    pub fn foreign_filters(&mut self, hook: &Hook) -> Result<Vec<(TableKey, String)>, NftError> {
        let tables = self.table_names()?;
        let all = Attributes::default();

        let mut chains = Vec::new();
        self.list("list chains", NFT_MSG_GETCHAIN, 0, &all, |family, chain| {
            if let Some((table, name)) = parse_filter(family, chain, hook)
                && tables.foreign.contains(&table)
            {
                chains.push((table, name));
            }
        })?;
        Ok(chains)
    }
}

/// `None`: the chain does not filter IP packets at this hook.
fn parse_filter(family: u8, chain: &[u8], hook: &Hook) -> Option<(TableKey, String)> {
    let family = Family::from_number(family)?;
    let number = find_u32(find(chain, NFTA_CHAIN_HOOK)?, NFTA_HOOK_HOOKNUM)?;
    if !matches!(family, Family::Ip | Family::Ip6 | Family::Inet)
        || number != hook.number(family)
        || find_str(chain, NFTA_CHAIN_TYPE)? != "filter"
    {
        return None;
    }

    let name = find_str(chain, NFTA_CHAIN_TABLE)?;
    Some((TableKey { family, name }, find_str(chain, NFTA_CHAIN_NAME)?))
}
