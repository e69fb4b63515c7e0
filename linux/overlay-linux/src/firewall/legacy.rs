//! Reads the tables of iptables-legacy. The kernel returns each as one sequence of entries, as in
//! its headers `ip_tables.h` and `ip6_tables.h`:
//!
//! ```text
//!   table:  rules of INPUT, policy │ … │ name of a chain, its rules, RETURN │ … │ end
//!   entry:  addresses, devices, protocol │ offsets, counters │ matches … │ target
//! ```

use std::{
    collections::BTreeMap,
    fs, io,
    os::fd::{AsRawFd, OwnedFd},
};

use nix::{
    errno::Errno,
    libc,
    sys::socket::{AddressFamily, SockFlag, SockType, socket},
};

use super::{
    Tool,
    matches::{self, u16_at},
    packet::Field,
    rules::{BaseChain, Condition, Rule, Table, table_family},
};
use crate::{
    link::IpVersion,
    netlink::text,
    nft::{TableKey, foreign_verdict::Verdict},
};

/// What differs between the IP versions.
struct Layout {
    version: IpVersion,
    family: AddressFamily,
    level: i32,
    table_list: &'static str,
    /// The offset of the source address in a packet.
    packet_source: usize,
    address_len: usize,
    /// The offsets of these fields in an entry.
    flags: usize,
    target_offset: usize,
    goto_flag: u8,
    /// The flag for a condition that is not evaluated: fragments, or the traffic class.
    unknown_flag: u8,
}

struct Entry<'t> {
    offset: usize,
    /// Everything before the target.
    head: &'t [u8],
    target: Extension<'t>,
}

/// A match or a target.
struct Extension<'t> {
    name: String,
    revision: u8,
    data: &'t [u8],
}

/// Reads the tables that can drop packets. Only those listed in `/proc` are requested, because
/// asking for any other would create it. A table larger than `max_len` bytes is an error.
pub(super) fn read_tables(version: IpVersion, max_len: u32) -> io::Result<Vec<Table>> {
    let layout = Layout::of(version);
    let names = fs::read_to_string(layout.table_list).unwrap_or_default();

    let mut tables = Vec::new();
    for name in names.lines().filter(|name| *name != "nat") {
        let socket = socket(
            layout.family,
            SockType::Datagram,
            SockFlag::SOCK_CLOEXEC,
            None,
        )?;

        let (info, reply) = read_table(&socket, layout.level, name, max_len)?;
        let entries = reply.get(ALIGNMENT..).ok_or(io::ErrorKind::InvalidData)?;
        let table = parse_table(version, name, &info, entries);
        tables.push(table.ok_or(io::ErrorKind::InvalidData)?);
    }
    Ok(tables)
}

/// Returns the replies with the table's description and with its entries.
fn read_table(
    socket: &OwnedFd,
    level: i32,
    name: &str,
    max_len: u32,
) -> io::Result<(Vec<u8>, Vec<u8>)> {
    for _ in 0..MAX_ATTEMPTS {
        // `struct ipt_getinfo` ends with the size of the entries.
        let info = get_option(socket, level, GET_INFO, name, &[0; 52])?;
        let size = u32_at(&info, 48).ok_or(io::ErrorKind::InvalidData)?;
        if size > max_len {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        // `struct ipt_get_entries` has that size, padding and the entries.
        let mut request = size.to_ne_bytes().to_vec();
        request.resize(ALIGNMENT + size as usize, 0);

        // With `EAGAIN`, the kernel asks for the size of the table that has replaced this one.
        match get_option(socket, level, GET_ENTRIES, name, &request) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            reply => return Ok((info, reply?)),
        }
    }
    Err(io::ErrorKind::WouldBlock.into())
}

/// Requests and replies begin with the table's name. Returns the rest of the reply.
fn get_option(
    socket: &OwnedFd,
    level: i32,
    option: i32,
    table: &str,
    request: &[u8],
) -> io::Result<Vec<u8>> {
    let mut buffer = table.as_bytes().to_vec();
    buffer.resize(NAME_LEN, 0);
    buffer.extend(request);

    let mut len = libc::socklen_t::try_from(buffer.len()).map_err(|_| Errno::EINVAL)?;
    let value = buffer.as_mut_ptr().cast();

    // SAFETY: `value` points to `len` writable bytes.
    let result =
        unsafe { libc::getsockopt(socket.as_raw_fd(), level, option, value, &raw mut len) };
    Errno::result(result)?;
    Ok(buffer.split_off(NAME_LEN))
}

pub(super) fn parse_table(
    version: IpVersion,
    name: &str,
    info: &[u8],
    bytes: &[u8],
) -> Option<Table> {
    let layout = Layout::of(version);
    let entries = layout.split_entries(bytes)?;

    // Find the chains' names, by the offsets of their first rules. A user-defined chain begins with
    // a dummy entry whose `ERROR` target holds the name.
    let mut starts = BTreeMap::new();
    for (entry, next) in entries.iter().zip(entries.iter().skip(1)) {
        if entry.target.name == "ERROR" {
            starts.insert(next.offset, text(entry.target.data));
        }
    }

    // `struct ipt_getinfo` has a bitmap of the table's hooks, then for each hook the offset of its
    // first rule, then for each hook the offset of its policy.
    let mut base_chains = Vec::new();
    let mut policies = Vec::new();
    for (hook, chain) in (0..).zip(BASE_CHAINS) {
        if u32_at(info, 0)? & (1 << hook) == 0 {
            continue;
        }

        let start = u32_at(info, 4 + 4 * hook as usize)? as usize;
        let end = u32_at(info, 24 + 4 * hook as usize)? as usize;
        let policy = entries.iter().find(|entry| entry.offset == end)?;
        starts.insert(start, chain.to_owned());
        policies.push(end);
        base_chains.push(BaseChain {
            name: chain.to_owned(),
            hook,
            drops_by_default: policy.code()? == DROP,
        });
    }

    let mut chains: BTreeMap<String, Vec<Rule>> = BTreeMap::new();
    let mut position = 0;
    for entry in entries
        .iter()
        .filter(|entry| !policies.contains(&entry.offset))
    {
        let Some((start, chain)) = starts.range(..=entry.offset).next_back() else {
            continue;
        };
        position = if *start == entry.offset {
            1
        } else {
            position + 1
        };

        if let Some(verdict) = layout.verdict(entry, &starts) {
            chains.entry(chain.clone()).or_default().push(Rule {
                position,
                conditions: layout.conditions(entry.head)?,
                verdict,
            });
        }
    }

    let key = TableKey {
        family: table_family(version),
        name: name.to_owned(),
    };
    Some(Table {
        tool: Tool::IptablesLegacy(version),
        key,
        base_chains,
        chains,
    })
}

impl Layout {
    const fn of(version: IpVersion) -> Self {
        match version {
            IpVersion::V4 => Self {
                version,
                family: AddressFamily::Inet,
                level: libc::IPPROTO_IP,
                table_list: "/proc/thread-self/net/ip_tables_names",
                packet_source: 12,
                address_len: 4,
                flags: 82,
                target_offset: 88,
                goto_flag: 2,
                unknown_flag: 1,
            },
            IpVersion::V6 => Self {
                version,
                family: AddressFamily::Inet6,
                level: libc::IPPROTO_IPV6,
                table_list: "/proc/thread-self/net/ip6_tables_names",
                packet_source: 8,
                address_len: 16,
                flags: 131,
                target_offset: 140,
                goto_flag: 4,
                unknown_flag: 2,
            },
        }
    }

    fn split_entries<'t>(&self, bytes: &'t [u8]) -> Option<Vec<Entry<'t>>> {
        let mut entries = Vec::new();
        let mut offset = 0;
        while offset < bytes.len() {
            let rest = bytes.get(offset..)?;
            let target_offset = usize::from(u16_at(rest, self.target_offset)?);
            let len = usize::from(u16_at(rest, self.target_offset + 2)?);

            let (head, target) = rest.get(..len)?.split_at_checked(target_offset)?;
            let (target, _) = Extension::split_first(target)?;
            entries.push(Entry {
                offset,
                head,
                target,
            });
            offset += len;
        }
        Some(entries)
    }

    /// Returns `None` if the rule does not affect the packet.
    fn verdict(&self, entry: &Entry<'_>, starts: &BTreeMap<usize, String>) -> Option<Verdict> {
        if !entry.target.name.is_empty() {
            return matches::verdict(&entry.target.name);
        }

        let code = entry.code()?;
        let Ok(offset) = usize::try_from(code) else {
            return Some(match code {
                DROP => Verdict::Drop,
                RETURN => Verdict::Return,
                _ => Verdict::Accept,
            });
        };

        let chain = starts.get(&offset)?.clone();
        if entry.head.get(self.flags)? & self.goto_flag == 0 {
            Some(Verdict::Jump(chain))
        } else {
            Some(Verdict::Goto(chain))
        }
    }

    fn conditions(&self, head: &[u8]) -> Option<Vec<Condition>> {
        let [flags, inverted] = *head.get(self.flags..)?.first_chunk()?;
        let len = self.address_len;
        let offset = self.packet_source;
        let source = Field::Network { offset, len };
        let destination = Field::Network {
            offset: offset + len,
            len,
        };

        // An entry begins with two addresses, their masks, two device names and their masks. Each
        // row has a field, its offset and length, and the `IPT_INV_*` bit that negates it.
        let fields = [
            (source, 0, len, 0x08),
            (destination, len, len, 0x10),
            (Field::InputName, 4 * len, libc::IFNAMSIZ, 0x01),
            (
                Field::OutputName,
                4 * len + libc::IFNAMSIZ,
                libc::IFNAMSIZ,
                0x02,
            ),
        ];
        let mut conditions = Vec::new();
        for (field, offset, len, inversion) in fields {
            let value = head.get(offset..)?.get(..len)?;
            let mask = head.get(offset + 2 * len..)?.get(..len)?;
            if mask.iter().any(|byte| *byte != 0) {
                conditions.push(Condition::equals(
                    field,
                    value,
                    mask,
                    inverted & inversion != 0,
                ));
            }
        }

        let protocol = u8::try_from(u16_at(head, 4 * len + 4 * libc::IFNAMSIZ)?).ok()?;
        if protocol != 0 {
            let is_negated = inverted & 0x40 != 0;
            conditions.push(Condition::equals(
                Field::Protocol,
                &[protocol],
                &[0xff],
                is_negated,
            ));
        }
        if flags & self.unknown_flag != 0 {
            conditions.push(Condition::Unknown);
        }

        // The matches follow two offsets, a number and two aligned counters.
        let mut rest = head.get((self.target_offset + 8).next_multiple_of(ALIGNMENT) + 16..)?;
        while let Some((found, after)) = Extension::split_first(rest) {
            conditions.extend(matches::conditions(
                &found.name,
                found.revision.into(),
                found.data,
                self.version,
            ));
            rest = after;
        }
        Some(conditions)
    }
}

impl Entry<'_> {
    /// The data of the standard target: a verdict if it is negative, or else the offset of a rule.
    fn code(&self) -> Option<i32> {
        u32_at(self.target.data, 0).map(u32::cast_signed)
    }
}

impl<'t> Extension<'t> {
    /// Returns the first extension and the bytes after it.
    fn split_first(bytes: &'t [u8]) -> Option<(Self, &'t [u8])> {
        let (first, rest) = bytes.split_at_checked(u16_at(bytes, 0)?.into())?;
        let ([_, _, name @ .., revision], data) = first.split_first_chunk::<32>()?;

        let extension = Self {
            name: text(name),
            revision: *revision,
            data,
        };
        Some((extension, rest))
    }
}

fn u32_at(data: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*data.get(offset..)?.first_chunk()?))
}

/// In the order of the hooks' numbers.
const BASE_CHAINS: [&str; 5] = ["PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"];
const MAX_ATTEMPTS: usize = 8;
const GET_INFO: i32 = 64;
const GET_ENTRIES: i32 = 65;
const NAME_LEN: usize = 32;
const ALIGNMENT: usize = align_of::<u64>();
const DROP: i32 = -1;
const RETURN: i32 = -5;
