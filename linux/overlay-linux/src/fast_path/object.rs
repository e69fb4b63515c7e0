//! Loads the bytecode that `dev/scripts/bpf` has compiled.

use std::{collections::BTreeMap, io};

use super::sys::{Loaded, Map};

/// A program that is attached to links.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Program {
    /// Sends the frames of workloads, including their replies to the routing mesh. It belongs on links that
    /// deliver them with final headers, and with the index of the workload's link as their mark.
    FromWorkload,
    /// Sends requests of the routing mesh, from the VXLAN device of the ingress network.
    MeshRequest,
    /// Grants the leases for sending, on the uplink.
    ToUplink,
    /// Receives tunnel packets on the uplink.
    FromUplink,
    /// Grants the leases for receiving, on each VXLAN device.
    FromTunnel,
    /// Delivers what comes out of a tunnel in user space, on its device.
    FromProcess,
}

/// The maps and programs, by their names in the C source.
pub(super) struct Object {
    pub(super) maps: BTreeMap<String, Map>,
    pub(super) programs: BTreeMap<String, Loaded>,
}

impl Program {
    pub(super) const fn symbol(self) -> &'static str {
        match self {
            Self::FromWorkload => "from_workload",
            Self::MeshRequest => "mesh_request",
            Self::ToUplink => "to_uplink",
            Self::FromUplink => "from_uplink",
            Self::FromTunnel => "from_tunnel",
            Self::FromProcess => "from_process",
        }
    }

    pub(super) const fn is_egress(self) -> bool {
        matches!(self, Self::MeshRequest | Self::ToUplink)
    }
}

impl Object {
    #[cfg(feature = "fast-path")]
    pub(super) fn load() -> io::Result<Self> {
        use std::{collections::HashSet, os::fd::AsRawFd};

        if cfg!(target_endian = "big") {
            return Err(io::Error::other("they need a little-endian CPU"));
        }
        let mut elf = parse_bytecode()?;

        let declarations = BTreeMap::from_iter(std::mem::take(&mut elf.maps));
        let mut maps = BTreeMap::new();
        let mut relocations = Vec::new();
        for (name, declaration) in &declarations {
            let definition = super::sys::MapDefinition {
                kind: declaration.map_type(),
                key_len: declaration.key_size(),
                value_len: declaration.value_size(),
                max_entries: declaration.max_entries(),
                flags: declaration.map_flags(),
            };
            let map = Map::create(name, definition)?;
            relocations.push((name.as_str(), map.fd.as_raw_fd(), declaration));
            maps.insert(name.clone(), map);
        }
        elf.relocate_maps(relocations.into_iter(), &HashSet::new())
            .map_err(io::Error::other)?;

        // Everything is inlined, so each function is a program.
        let mut programs = BTreeMap::new();
        for function in elf.functions.into_values() {
            let name = function.name;
            let program = Loaded::new(&kernel_name(&name), &function.instructions, &elf.license)
                .map_err(|error| io::Error::other(format!("the kernel rejects {name}: {error}")))?;
            programs.insert(name, program);
        }
        Ok(Self { maps, programs })
    }

    #[cfg(not(feature = "fast-path"))]
    pub(super) fn load() -> io::Result<Self> {
        Err(io::Error::other("this build lacks the feature fast-path"))
    }
}

#[cfg(feature = "fast-path")]
pub(super) fn parse_bytecode() -> io::Result<aya_obj::Object> {
    /// The ELF parser reads its headers in place.
    #[repr(align(8))]
    struct Aligned<T: ?Sized>(T);
    static BYTECODE: &Aligned<[u8]> = &Aligned(*include_bytes!("bpf/programs.o"));

    aya_obj::Object::parse(&BYTECODE.0).map_err(io::Error::other)
}

/// What `bpftool` and `perf` call a program. The kernel allows 15 characters.
#[cfg(feature = "fast-path")]
fn kernel_name(symbol: &str) -> String {
    let suffix = match symbol {
        "from_workload" => "send",
        "mesh_request" => "mesh",
        "to_uplink" => "egress",
        "from_uplink" => "recv",
        "from_tunnel" => "tunnel",
        "from_process" => "user",
        short => short,
    };
    format!("{NAME_PREFIX}{suffix}")
}

/// This must never change, because programs outlive the process and other versions have to recognise them.
pub(super) const NAME_PREFIX: &str = "swarm_fp_";

#[cfg(test)]
#[cfg(feature = "fast-path")]
mod tests {
    use super::*;

    #[test(root)]
    fn a_rejected_program_comes_with_the_reason_of_the_verifier() {
        // Without relocation, the programs pass numbers where the helpers expect maps.
        let elf = parse_bytecode().unwrap();
        let function = elf.functions.values().next().unwrap();

        let error = Loaded::new("broken", &function.instructions, &elf.license).unwrap_err();
        assert!(error.to_string().contains("call bpf_map_"), "{error}");
    }
}
