//! The commands of `bpf(2)`. Each attribute struct is the start of one variant of `union bpf_attr`.
#![cfg_attr(
    not(feature = "fast-path"),
    allow(dead_code, reason = "only the loader creates maps and programs")
)]

use std::{
    fs, io,
    os::fd::{AsRawFd, FromRawFd, OwnedFd},
};

use nix::{errno::Errno, libc};

use crate::netlink::text;

/// A map, which checks the length of every buffer that it passes to the kernel.
#[derive(Debug)]
pub(super) struct Map {
    pub(super) fd: OwnedFd,
    pub(super) name: String,
    key_len: usize,
    value_len: usize,
    /// The length that the kernel copies, which for a per-CPU map covers the values of all CPUs.
    buffer_len: usize,
}

#[derive(Clone, Copy, Default)]
#[repr(C)]
pub(super) struct MapDefinition {
    pub(super) kind: u32,
    pub(super) key_len: u32,
    pub(super) value_len: u32,
    pub(super) max_entries: u32,
    pub(super) flags: u32,
}

/// A program that the kernel has loaded.
#[derive(Debug)]
pub(super) struct Loaded {
    pub(super) fd: OwnedFd,
    pub(super) id: u32,
    pub(super) name: String,
    pub(super) map_ids: Vec<u32>,
}

/// A link's tcx hook, which Linux has had since 6.6.
#[derive(Clone, Copy)]
pub(super) struct Tcx {
    pub(super) link: u32,
    pub(super) is_egress: bool,
}

impl Map {
    pub(super) fn create(name: &str, definition: MapDefinition) -> io::Result<Self> {
        #[repr(C)]
        struct Create {
            definition: MapDefinition,
            unused: [u32; 2],
            name: [u8; NAME_LEN],
        }
        let mut attributes = Create {
            definition,
            unused: [0; 2],
            name: padded(name),
        };

        // SAFETY: The attributes hold no pointers, and the command returns a descriptor.
        Self::from_fd(unsafe { open(MAP_CREATE, &mut attributes) }?)
    }

    pub(super) fn by_id(id: u32) -> io::Result<Self> {
        // SAFETY: As above.
        Self::from_fd(unsafe { open(MAP_GET_FD_BY_ID, &mut [id]) }?)
    }

    fn from_fd(fd: OwnedFd) -> io::Result<Self> {
        #[derive(Default)]
        #[repr(C)]
        struct MapInfo {
            kind: u32,
            id: u32,
            key_len: u32,
            value_len: u32,
            unused: [u32; 2],
            name: [u8; NAME_LEN],
        }
        let mut info = MapInfo::default();
        // SAFETY: The struct holds only integers, and none is a pointer.
        unsafe { read_info(&fd, &mut info) }?;

        let buffer_len = match info.kind {
            HASH | ARRAY | DEVMAP => info.value_len as usize,
            PERCPU_ARRAY => (info.value_len as usize).next_multiple_of(8) * possible_cpus()?,
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        Ok(Self {
            fd,
            name: text(&info.name),
            key_len: info.key_len as usize,
            value_len: info.value_len as usize,
            buffer_len,
        })
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.access(MAP_LOOKUP_ELEM, Some(key), &[], self.buffer_len)
    }

    /// Sets a value. In a per-CPU map it goes to the first CPU, and the others get zeros.
    pub(super) fn insert(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if value.len() != self.value_len {
            return Err(io::Error::other(format!(
                "the values of the map {} have {} bytes, not {}",
                self.name,
                self.value_len,
                value.len()
            )));
        }

        self.access(MAP_UPDATE_ELEM, Some(key), value, self.buffer_len)?;
        Ok(())
    }

    pub(super) fn remove(&self, key: &[u8]) -> io::Result<()> {
        self.access(MAP_DELETE_ELEM, Some(key), &[], 0)?;
        Ok(())
    }

    pub(super) fn keys(&self) -> io::Result<Vec<Vec<u8>>> {
        let mut keys: Vec<Vec<u8>> = Vec::new();

        // The kernel starts over if another process deletes the current key.
        while keys.len() <= MAX_KEYS {
            let last = keys.last().map(Vec::as_slice);
            match self.access(MAP_GET_NEXT_KEY, last, &[], self.key_len)? {
                Some(key) => keys.push(key),
                None => return Ok(keys),
            }
        }
        Err(io::ErrorKind::Interrupted.into())
    }

    /// Runs a command on a buffer of `len` bytes that starts with `input`. Returns that buffer, or
    /// `None` if there is no such entry.
    fn access(
        &self,
        command: i32,
        key: Option<&[u8]>,
        input: &[u8],
        len: usize,
    ) -> io::Result<Option<Vec<u8>>> {
        #[repr(C)]
        struct Element {
            map: i32,
            padding: u32,
            key: u64,
            value: u64,
        }
        if key.is_some_and(|key| key.len() != self.key_len) {
            return Err(io::ErrorKind::InvalidInput.into());
        }

        let mut buffer = input.to_vec();
        buffer.resize(len, 0);
        let mut attributes = Element {
            map: self.fd.as_raw_fd(),
            padding: 0,
            key: key.map_or(0, |key| key.as_ptr() as u64),
            value: if len == 0 {
                0
            } else {
                buffer.as_mut_ptr() as u64
            },
        };

        // SAFETY: The key has the map's length, and the callers pass the length that their command uses.
        match unsafe { bpf(command, &mut attributes) } {
            Ok(_) => Ok(Some(buffer)),
            Err(Errno::ENOENT) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }
}

impl Loaded {
    /// Loads a tc classifier. If the verifier rejects it, the error has the end of its log.
    #[cfg(feature = "fast-path")]
    pub(super) fn new(
        name: &str,
        instructions: &[aya_obj::generated::bpf_insn],
        license: &std::ffi::CStr,
    ) -> io::Result<Self> {
        let error = match Self::load(name, instructions, license, None) {
            Ok(program) => return Ok(program),
            Err(error) => error,
        };

        // Logging slows the verifier down, so it is only worth a second attempt.
        let mut log = vec![0; LOG_LEN];
        Self::load(name, instructions, license, Some(&mut log)).map_err(|_| {
            let log = text(&log);
            let mut lines = Vec::from_iter(log.lines().rev().take(LOG_LINES));
            if lines.is_empty() {
                return error;
            }
            lines.reverse();
            io::Error::other(format!("{error}; the verifier says: {}", lines.join(" | ")))
        })
    }

    #[cfg(feature = "fast-path")]
    fn load(
        name: &str,
        instructions: &[aya_obj::generated::bpf_insn],
        license: &std::ffi::CStr,
        log: Option<&mut [u8]>,
    ) -> io::Result<Self> {
        #[repr(C)]
        struct Load {
            kind: u32,
            len: u32,
            instructions: u64,
            license: u64,
            log_level: u32,
            log_len: u32,
            log: u64,
            unused: u64,
            name: [u8; NAME_LEN],
        }
        let mut attributes = Load {
            kind: SCHED_CLS,
            len: len_of(instructions.len())?,
            instructions: instructions.as_ptr() as u64,
            license: license.as_ptr() as u64,
            log_level: log.is_some().into(),
            log_len: len_of(log.as_ref().map_or(0, |log| log.len()))?,
            log: log.map_or(0, |log| log.as_mut_ptr() as u64),
            unused: 0,
            name: padded(name),
        };

        // The verifier gives up whenever a signal is pending.
        for _ in 0..LOAD_ATTEMPTS {
            // SAFETY: The pointers are valid for their stated lengths, and the command returns a descriptor.
            match unsafe { open(PROG_LOAD, &mut attributes) } {
                Err(Errno::EAGAIN) => {}
                result => return Self::from_fd(result?),
            }
        }
        Err(Errno::EAGAIN.into())
    }

    pub(super) fn by_id(id: u32) -> io::Result<Self> {
        // SAFETY: The attributes hold no pointers, and the command returns a descriptor.
        Self::from_fd(unsafe { open(PROG_GET_FD_BY_ID, &mut [id]) }?)
    }

    fn from_fd(fd: OwnedFd) -> io::Result<Self> {
        #[derive(Default)]
        #[repr(C)]
        struct ProgramInfo {
            kind: u32,
            id: u32,
            unused: [u32; 11],
            map_count: u32,
            map_ids: u64,
            name: [u8; NAME_LEN],
        }
        let mut map_ids = vec![0_u32; MAX_IDS as usize];
        let mut info = ProgramInfo {
            map_count: MAX_IDS,
            map_ids: map_ids.as_mut_ptr() as u64,
            ..ProgramInfo::default()
        };
        // SAFETY: The struct holds only integers, and `map_ids` has room for `map_count` of them.
        unsafe { read_info(&fd, &mut info) }?;

        map_ids.truncate(info.map_count as usize);
        Ok(Self {
            fd,
            id: info.id,
            name: text(&info.name),
            map_ids,
        })
    }

    /// Runs the program on a frame in the calling thread's namespace, and returns its verdict.
    pub(super) fn run(&self, frame: &[u8]) -> io::Result<u32> {
        #[derive(Default)]
        #[repr(C)]
        struct Run {
            program: i32,
            verdict: u32,
            input_len: u32,
            output_len: u32,
            input: u64,
            unused: [u64; 7],
        }
        let mut attributes = Run {
            program: self.fd.as_raw_fd(),
            input_len: len_of(frame.len())?,
            input: frame.as_ptr() as u64,
            ..Run::default()
        };

        // SAFETY: The frame is valid for reading, and the struct covers all fields that the kernel writes.
        unsafe { bpf(PROG_TEST_RUN, &mut attributes) }?;
        Ok(attributes.verdict)
    }
}

impl Tcx {
    /// The ids of the attached programs in the order in which they run, or `None` if this kernel or
    /// this process cannot use tcx.
    pub(super) fn programs(self) -> Option<Vec<u32>> {
        self.query().ok()
    }

    pub(super) fn query(self) -> io::Result<Vec<u32>> {
        #[derive(Default)]
        #[repr(C)]
        struct Query {
            link: u32,
            hook: u32,
            flags: [u32; 2],
            ids: u64,
            count: u32,
            unused: [u32; 9],
        }
        let mut ids = vec![0_u32; MAX_IDS as usize];
        let mut attributes = Query {
            link: self.link,
            hook: self.number(),
            ids: ids.as_mut_ptr() as u64,
            count: MAX_IDS,
            ..Query::default()
        };

        // SAFETY: `ids` has room for `count` ids, and the struct covers all fields that the kernel writes.
        unsafe { bpf(PROG_QUERY, &mut attributes) }?;
        ids.truncate(attributes.count as usize);
        Ok(ids)
    }

    /// Attaches a program on the side of the host's stack: first on the way out, and last on the way
    /// in. It stays attached after this process has exited.
    pub(super) fn attach(self, program: &Loaded) -> io::Result<()> {
        let position = if self.is_egress { BEFORE } else { AFTER };
        self.change(PROG_ATTACH, program, position)
    }

    pub(super) fn detach(self, program: &Loaded) -> io::Result<()> {
        self.change(PROG_DETACH, program, 0)
    }

    fn change(self, command: i32, program: &Loaded, flags: u32) -> io::Result<()> {
        let fd = program.fd.as_raw_fd().cast_unsigned();
        // SAFETY: The attributes hold no pointers.
        unsafe { bpf(command, &mut [self.link, fd, self.number(), flags]) }?;
        Ok(())
    }

    const fn number(self) -> u32 {
        if self.is_egress {
            TCX_EGRESS
        } else {
            TCX_INGRESS
        }
    }
}

/// # Safety
///
/// Any bytes must be a valid `T`, and the pointers in `info` must be valid for their stated lengths.
unsafe fn read_info<T>(fd: &OwnedFd, info: &mut T) -> io::Result<()> {
    #[repr(C)]
    struct Request {
        fd: i32,
        len: u32,
        info: u64,
    }
    let mut attributes = Request {
        fd: fd.as_raw_fd(),
        len: len_of(size_of::<T>())?,
        info: std::ptr::from_mut(info) as u64,
    };

    // SAFETY: The kernel writes at most `len` bytes.
    unsafe { bpf(OBJ_GET_INFO_BY_FD, &mut attributes) }?;
    Ok(())
}

/// # Safety
///
/// As for [`bpf`], and the command must return a new descriptor.
unsafe fn open<T>(command: i32, attributes: &mut T) -> nix::Result<OwnedFd> {
    // SAFETY: The caller guarantees both.
    unsafe { Ok(OwnedFd::from_raw_fd(bpf(command, attributes)?)) }
}

/// # Safety
///
/// `attributes` must have the command's layout without implicit padding, must cover every field that
/// the command writes, and its pointers must be valid for what the command does with them.
unsafe fn bpf<T>(command: i32, attributes: &mut T) -> nix::Result<i32> {
    let attributes = std::ptr::from_mut(attributes);
    // SAFETY: The caller guarantees it.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, attributes, size_of::<T>()) };
    i32::try_from(Errno::result(result)?).map_err(|_| Errno::EOVERFLOW)
}

fn len_of(len: usize) -> nix::Result<u32> {
    u32::try_from(len).map_err(|_| Errno::E2BIG)
}

fn padded(name: &str) -> [u8; NAME_LEN] {
    debug_assert!(name.len() < NAME_LEN, "{name} is too long");
    std::array::from_fn(|index| name.as_bytes().get(index).copied().unwrap_or(0))
}

/// An upper bound on the number of CPUs for which the kernel keeps values, from a list such as `0-3`.
fn possible_cpus() -> io::Result<usize> {
    let list = fs::read_to_string("/sys/devices/system/cpu/possible")?;
    let last = list.trim().rsplit(['-', ',']).next().unwrap_or_default();
    Ok(last.parse::<usize>().map_err(io::Error::other)? + 1)
}

// `enum bpf_cmd`
const MAP_CREATE: i32 = 0;
const MAP_LOOKUP_ELEM: i32 = 1;
const MAP_UPDATE_ELEM: i32 = 2;
const MAP_DELETE_ELEM: i32 = 3;
const MAP_GET_NEXT_KEY: i32 = 4;
const PROG_LOAD: i32 = 5;
const PROG_ATTACH: i32 = 8;
const PROG_DETACH: i32 = 9;
const PROG_TEST_RUN: i32 = 10;
const PROG_GET_FD_BY_ID: i32 = 13;
const MAP_GET_FD_BY_ID: i32 = 14;
const OBJ_GET_INFO_BY_FD: i32 = 15;
const PROG_QUERY: i32 = 16;

// `enum bpf_map_type`
const HASH: u32 = 1;
const ARRAY: u32 = 2;
const PERCPU_ARRAY: u32 = 6;
const DEVMAP: u32 = 14;

const SCHED_CLS: u32 = 3;
const TCX_INGRESS: u32 = 46;
const TCX_EGRESS: u32 = 47;
const BEFORE: u32 = 1 << 3;
const AFTER: u32 = 1 << 4;

const NAME_LEN: usize = 16;
/// The kernel's limit on both the maps of a program and the programs at a hook.
const MAX_IDS: u32 = 64;
/// The size of our largest map.
const MAX_KEYS: usize = 65_536;
const LOAD_ATTEMPTS: u32 = 5;
/// Before Linux 6.4, a log that does not fit loses its end, which has the reason.
const LOG_LEN: usize = 8 << 20;
const LOG_LINES: usize = 6;
