//! The offloads of a link, which `ethtool -K` sets.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

use super::name::LinkName;

/// Work that the kernel leaves to a link when it sends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Feature {
    /// Finishing checksums. Segmentation offload depends on it.
    Checksum,
    /// Finishing the CRC of SCTP.
    SctpChecksum,
    /// Gathering a packet from several buffers. Without it, the kernel copies them into one.
    ScatterGather,
    /// Sending the chains of packets that GRO builds. Without it, the kernel splits them first.
    FragList,
    /// Segmenting large TCP packets.
    TcpSegmentation,
    /// Segmenting the large packets of `UDP_SEGMENT`.
    UdpSegmentation,
    /// Segmenting the lists of `rx-gro-list`, in which each packet keeps its own headers.
    ListSegmentation,
    /// Segmenting large packets inside a UDP tunnel such as VXLAN, if they have no outer checksum.
    TunnelSegmentation,
    /// Every other kind of segmentation that the kernel knows, such as that of GRE and of SCTP.
    OtherSegmentation,
}

impl Feature {
    /// Whether a link in the calling thread's namespace does this work, or a part of it.
    ///
    /// # Errors
    ///
    /// The link does not exist.
    pub fn is_on(self, link: &LinkName) -> io::Result<bool> {
        let known = kernel_names(link)?;
        let blocks = read_blocks(link, known.len() / 32)?;

        Ok(known.chunks(32).zip(blocks).any(|(names, block)| {
            let mut bits = names.iter().enumerate();
            bits.any(|(bit, name)| block.active >> bit & 1 == 1 && Self::named(name) == Some(self))
        }))
    }

    /// Turns the feature off for a link in the calling thread's namespace, so that the kernel does the
    /// work itself.
    ///
    /// # Errors
    ///
    /// As for [`set`](Self::set).
    pub fn disable(self, link: &LinkName) -> io::Result<()> {
        Self::set(link, &[(self, false)])
    }

    /// Turns features on or off for a virtual link in the calling thread's namespace. A feature that the
    /// link does not have stays off.
    ///
    /// # Errors
    ///
    /// The link does not exist or cannot change this, or the process lacks `CAP_NET_ADMIN`.
    pub fn set(link: &LinkName, features: &[(Self, bool)]) -> io::Result<()> {
        let known = kernel_names(link)?;

        // A `struct ethtool_sfeatures` has a mask and the new values for each block of 32 features.
        let mut blocks = Vec::new();
        for (names, block) in known.chunks(32).zip(read_blocks(link, known.len() / 32)?) {
            let present = block.changeable | block.active;
            let [mut mask, mut values] = [0, 0];
            for (bit, name) in names.iter().enumerate() {
                for (feature, is_on) in features {
                    if Self::named(name) == Some(*feature) {
                        mask |= 1 << bit;
                        values |= u32::from(*is_on) << bit;
                    }
                }
            }
            blocks.push([mask & present, values & present]);
        }
        let count = u32::try_from(blocks.len()).map_err(io::Error::other)?;
        let mut command = [&[ETHTOOL_SFEATURES, count], blocks.as_flattened()].concat();

        // SAFETY: The command has as many blocks as it states.
        match unsafe { ethtool(link, &mut command) }? {
            0 => Ok(()),
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "tx-checksum-ip-generic" => Self::Checksum,
            "tx-checksum-sctp" => Self::SctpChecksum,
            "tx-scatter-gather" => Self::ScatterGather,
            "tx-scatter-gather-fraglist" => Self::FragList,
            "tx-tcp-segmentation"
            | "tx-tcp-ecn-segmentation"
            | "tx-tcp-mangleid-segmentation"
            | "tx-tcp6-segmentation" => Self::TcpSegmentation,
            "tx-udp-segmentation" => Self::UdpSegmentation,
            "tx-udp_tnl-segmentation" => Self::TunnelSegmentation,
            "tx-gso-list" => Self::ListSegmentation,
            // This is the kernel's own segmentation, which stands in for the offloads.
            "tx-generic-segmentation" => return None,
            _ if name.ends_with("-segmentation") => Self::OtherSegmentation,
            _ => return None,
        })
    }
}

/// The state of 32 features, with a bit for each.
struct Block {
    changeable: u32,
    active: u32,
}

fn read_blocks(link: &LinkName, blocks: usize) -> io::Result<Vec<Block>> {
    let count = u32::try_from(blocks).map_err(io::Error::other)?;
    let mut command = vec![ETHTOOL_GFEATURES, count];
    let header_len = command.len();
    command.resize(header_len + blocks * 4, 0);
    // SAFETY: There is room for the four words of every block that the command asks for.
    unsafe { ethtool(link, &mut command) }?;

    let words = command.split_off(header_len);
    let (blocks, _) = words.as_chunks();
    Ok(blocks
        .iter()
        .map(|&[changeable, _requested, active, _fixed]| Block { changeable, active })
        .collect())
}

/// The names of all features, in the order of their bits. That is the same for all links, but not for
/// all kernels.
fn kernel_names(link: &LinkName) -> io::Result<&'static [String]> {
    static NAMES: OnceLock<Vec<String>> = OnceLock::new();
    if let Some(names) = NAMES.get() {
        return Ok(names);
    }

    let mut query = [ETHTOOL_GFEATURES, 0];
    // SAFETY: Without room for blocks, the kernel only writes their number.
    unsafe { ethtool(link, &mut query) }?;
    let [_, blocks] = query;

    let mut command = vec![ETHTOOL_GSTRINGS, ETH_SS_FEATURES, 0];
    let header_len = command.len();
    command.resize(header_len + blocks as usize * 32 * WORDS_PER_NAME, 0);
    // SAFETY: There is room for a name for every bit of every block.
    unsafe { ethtool(link, &mut command) }?;

    let mut names = Vec::new();
    for words in command.split_off(header_len).chunks(WORDS_PER_NAME) {
        let bytes = words.iter().flat_map(|word| word.to_ne_bytes());
        names.push(
            bytes
                .take_while(|byte| *byte != 0)
                .map(char::from)
                .collect(),
        );
    }
    Ok(NAMES.get_or_init(|| names))
}

/// # Safety
///
/// `command` must be large enough for all that the kernel reads and writes for it.
unsafe fn ethtool(link: &LinkName, command: &mut [u32]) -> nix::Result<libc::c_int> {
    let mut request = link.interface_request();
    request.ifr_ifru.ifru_data = command.as_mut_ptr().cast();

    let flags = SockFlag::SOCK_CLOEXEC;
    let fd = socket(AddressFamily::Inet, SockType::Datagram, flags, None)?;
    // SAFETY: The kernel uses one `ifreq`, and the command that it points to.
    Errno::result(unsafe { libc::ioctl(fd.as_raw_fd(), SIOCETHTOOL, &raw mut request) })
}

const SIOCETHTOOL: libc::Ioctl = 0x8946;
const ETHTOOL_GSTRINGS: u32 = 0x1b;
const ETHTOOL_GFEATURES: u32 = 0x3a;
const ETHTOOL_SFEATURES: u32 = 0x3b;
const ETH_SS_FEATURES: u32 = 4;
const WORDS_PER_NAME: usize = 8;
