//! The handle: reads and changes the tables of one network namespace.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use netlink_packet_core::NLM_F_ACK;
use nix::errno::Errno;
use nix::libc::{MSG_DONTWAIT, NETLINK_NETFILTER};

use super::batch::{Action, Batch, Op};
use super::error::NftError;
use super::messages::Request;
use super::observed::Observed;
use super::plan::{plan, plan_table_update, plan_update};
use super::ruleset::{Ruleset, TableKey};
use super::uapi::*;
use crate::netlink::{
    Attributes, ErrorReply, NLMSG_ERROR, RequestError, Socket, find_str, find_u32, messages,
    netfilter_header, put_request,
};
use crate::netns::NetNs;

/// The operations that [`Nft::reconcile`] applied.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Report {
    /// Their descriptions in order; empty if the tables were as desired.
    pub ops: Vec<String>,
    /// The tables that they changed.
    pub tables: BTreeSet<TableKey>,
}

impl Report {
    fn of(batch: &Batch) -> Self {
        let mut report = Self::default();
        report.add(batch);
        report
    }

    pub(super) fn add(&mut self, batch: &Batch) {
        for op in batch.ops() {
            self.ops.push(op.to_string());
            self.tables.insert(op.table.clone());
        }
    }
}

/// A handle to nf_tables in the network namespace in which it was opened, usable from any thread.
///
/// Calls block for microseconds to milliseconds. They need `CAP_NET_ADMIN` in the namespace.
///
/// ```no_run
/// use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Nft, Rule, Ruleset, TableKey, Verdict};
///
/// let mut desired = Ruleset::default();
/// let closed = Rule::new().when(Field::TcpDestination, 8080_u16).verdict(Verdict::Drop);
/// let input = Chain::base(BaseChain::filter(Hook::Input, 0)).rule(closed);
/// desired.table(TableKey::ip("guard")).chains.insert("input".into(), input);
///
/// let mut nft = Nft::open()?.with_owner("my-firewall");
/// println!("{:?}", nft.reconcile(&desired)?.ops);
/// assert!(nft.reconcile(&desired)?.ops.is_empty()); // nothing left to change
/// # Ok::<(), overlay_linux::nft::NftError>(())
/// ```
#[derive(Debug)]
pub struct Nft {
    pub(super) socket: Socket,
    owner: String,
    protect: bool,
    /// In bytes.
    read_limit: usize,
    /// The ruleset generation at which our tables were last known to be correct.
    pub(super) known_generation: Option<u32>,
}

impl Nft {
    /// Opens the namespace of the calling thread, as owner `overlay`.
    ///
    /// # Errors
    /// [`NftError::Io`], such as `EPROTONOSUPPORT` if the kernel has no nf_tables.
    pub fn open() -> Result<Self, NftError> {
        let socket = Socket::open(NETLINK_NETFILTER).map_err(|error| NftError::new(OPEN, error))?;
        socket
            .set_receive_buffer(RECEIVE_BUFFER_LEN)
            .map_err(|error| NftError::new(OPEN, error))?;

        Ok(Self {
            socket,
            owner: DEFAULT_OWNER.to_owned(),
            protect: false,
            read_limit: usize::MAX,
            known_generation: None,
        })
    }

    /// Opens another namespace, as owner `overlay` and [with a read limit](Self::with_read_limit).
    ///
    /// # Errors
    /// See [`Nft::open`] and [`NetNs::run`].
    pub fn open_in(netns: &NetNs) -> Result<Self, NftError> {
        crate::netns::visit(netns, Self::open)
            .map_err(|error| NftError::new("enter the network namespace", error))?
            .map(Self::with_read_limit)
    }

    /// Makes the handle safe to use in a namespace that someone else controls. It reads at most 2 MiB
    /// from one [`reconcile`](Self::reconcile) to the next, and then fails with [`NftError::TooMany`].
    #[must_use]
    pub const fn with_read_limit(mut self) -> Self {
        self.read_limit = READ_LIMIT;
        self.socket.limit_lists(READ_LIMIT);
        self
    }

    /// Sets the owner, 1 to 64 bytes. Tables of other owners are not changed.
    #[must_use]
    pub fn with_owner(mut self, owner: impl Into<String>) -> Self {
        self.owner = owner.into();
        self
    }

    /// Protects new tables for as long as this handle exists: other processes cannot change them,
    /// and `nft flush ruleset` skips them. The tables outlive the handle and can be taken over by
    /// the next one. Has no effect before Linux 6.9.
    #[must_use]
    pub const fn with_protection(mut self) -> Self {
        self.protect = true;
        self
    }

    /// Brings this owner's tables to the desired state, retrying if another process changes the
    /// ruleset concurrently.
    ///
    /// # Errors
    /// [`NftError::Plan`] if `desired` is invalid. See also [`observe`](Self::observe) and
    /// [`apply`](Self::apply).
    pub fn reconcile(&mut self, desired: &Ruleset) -> Result<Report, NftError> {
        self.reconcile_with(|| desired)
    }

    /// Like [`reconcile`](Self::reconcile), for rules that are derived from those of other programs.
    /// If these change after `desired` has begun to read them, either it is called again or
    /// [`is_unchanged`](Self::is_unchanged) returns `false` afterwards.
    ///
    /// # Errors
    /// See [`reconcile`](Self::reconcile).
    pub fn reconcile_with<R: Borrow<Ruleset>>(
        &mut self,
        mut desired: impl FnMut() -> R,
    ) -> Result<Report, NftError> {
        self.socket.limit_lists(self.read_limit);

        for _ in 0..MAX_ATTEMPTS {
            let observed = self.observe()?;
            let batch = plan(&observed, desired().borrow())?;
            match self.apply(&batch) {
                Ok(()) => return Ok(Report::of(&batch)),
                Err(NftError::Busy { .. }) => {}
                Err(NftError::Rejected {
                    errno: Errno::EOPNOTSUPP | Errno::EINVAL,
                    ..
                }) if self.protect => {
                    // Older kernels reject the table flags that protection needs, so retry without.
                    self.protect = false;
                }
                Err(error) => return Err(error),
            }
        }

        Err(NftError::Busy {
            operation: APPLY.to_owned(),
        })
    }

    /// Deletes this owner's tables and creates the desired ones in a single transaction, reading nothing but
    /// the names of the tables. This resets all counters, but works however much the tables contain.
    ///
    /// # Errors
    /// See [`reconcile`](Self::reconcile).
    pub fn replace(&mut self, desired: &Ruleset) -> Result<Report, NftError> {
        self.socket.limit_lists(self.read_limit);

        for _ in 0..MAX_ATTEMPTS {
            match self.try_replace(desired) {
                Err(NftError::Busy { .. }) => {}
                done => return done,
            }
        }

        Err(NftError::Busy {
            operation: APPLY.to_owned(),
        })
    }

    fn try_replace(&mut self, desired: &Ruleset) -> Result<Report, NftError> {
        let generation = Some(self.generation()?);
        let mut observed = self.table_names()?;

        let mut ops = Vec::new();
        for key in mem::take(&mut observed.tables).keys() {
            ops.push(Op::new(key, Action::DeleteTable));
        }
        ops.extend(plan(&observed, desired)?.ops);

        let batch = Batch { ops, generation };
        self.apply(&batch)?;
        Ok(Report::of(&batch))
    }

    /// Changes chains and set elements without reading the tables, so that the cost depends only on
    /// the size of the arguments.
    ///
    /// The two rulesets need only contain the elements and chains that may differ, and `from` must
    /// match what a previous call left in the kernel. Tables and sets are never created or deleted.
    ///
    /// # Errors
    /// [`NftError::Busy`] if anyone else has changed the ruleset since the last call, in which case
    /// you should fall back to [`reconcile`](Self::reconcile). See also [`apply`](Self::apply).
    pub fn update(&mut self, from: &Ruleset, to: &Ruleset) -> Result<Report, NftError> {
        self.apply_unless_changed(plan_update(from, to)?)
    }

    /// Like [`update`](Self::update), but also creates and deletes the tables and sets that only one of the
    /// rulesets has. It takes the [changes of fragments](super::Fragments::take_changes).
    ///
    /// # Errors
    /// See [`update`](Self::update).
    pub fn update_tables(&mut self, from: &Ruleset, to: &Ruleset) -> Result<Report, NftError> {
        let add_table = Action::AddTable {
            owner: self.owner.clone(),
            protected: self.protect,
        };
        self.apply_unless_changed(plan_table_update(from, to, &add_table)?)
    }

    fn apply_unless_changed(&mut self, ops: Vec<Op>) -> Result<Report, NftError> {
        let batch = Batch {
            ops,
            generation: self.known_generation,
        };

        // The kernel checks the generation, but only if we know one and have something to send.
        if (batch.is_empty() || batch.generation.is_none()) && !self.is_unchanged()? {
            return Err(NftError::Busy {
                operation: APPLY.to_owned(),
            });
        }

        self.apply(&batch)?;
        Ok(Report::of(&batch))
    }

    /// Whether the ruleset is untouched since this handle last changed or verified it.
    ///
    /// # Errors
    /// Fails if the ruleset generation cannot be read.
    pub fn is_unchanged(&mut self) -> Result<bool, NftError> {
        let present = self.generation()?;
        Ok(self.known_generation == Some(present))
    }

    /// Has the kernel check these new tables, like `nft --check`. Nothing is changed.
    ///
    /// # Errors
    /// See [`reconcile`](Self::reconcile).
    pub fn check(&mut self, tables: &Ruleset) -> Result<(), NftError> {
        let batch = plan(&Observed::empty(self.owner.clone()), tables)?;

        // The kernel rolls back a transaction that lacks its end.
        let transaction = self.unfinished_transaction(&batch.ops, None)?;
        self.send(&transaction)
    }

    /// Deletes all tables of this owner.
    ///
    /// # Errors
    /// See [`reconcile`](Self::reconcile).
    pub fn clear(&mut self) -> Result<Report, NftError> {
        self.replace(&Ruleset::default())
    }

    /// Reads the tables of this owner, and the names of the others.
    ///
    /// # Errors
    /// [`NftError::Busy`] if the ruleset keeps changing, or [`NftError::Rejected`] if the kernel
    /// rejects a dump.
    pub fn observe(&mut self) -> Result<Observed, NftError> {
        for _ in 0..MAX_ATTEMPTS {
            let generation = self.generation()?;
            // The dumps are consistent only if no transaction was committed between them.
            match self.tables() {
                Ok(mut observed) if self.generation()? == generation => {
                    observed.generation = Some(generation);
                    return Ok(observed);
                }
                // `ENOENT` means that a set was deleted between two dumps.
                Ok(_)
                | Err(
                    NftError::Busy { .. }
                    | NftError::Rejected {
                        errno: Errno::ENOENT,
                        ..
                    },
                ) => {}
                Err(error) => return Err(error),
            }
        }

        Err(NftError::Busy {
            operation: "read nf_tables".to_owned(),
        })
    }

    /// Applies a plan atomically.
    ///
    /// # Errors
    /// [`NftError::Busy`] if the ruleset has changed since it was observed, or
    /// [`NftError::Rejected`] with the first operation that the kernel rejected.
    pub fn apply(&mut self, batch: &Batch) -> Result<(), NftError> {
        // Reset this first, so that a failure leaves the kernel's state marked as unknown.
        self.known_generation = None;

        let mut generation = batch.generation;
        for ops in batch.transactions() {
            self.commit(ops, generation)?;

            // Each transaction increases the generation by one. The kernel skips 0.
            generation = generation.map(|generation| generation.wrapping_add(1).max(1));
        }

        self.known_generation = generation;
        Ok(())
    }

    /// Applies operations as one transaction, if the rules still have this generation.
    fn commit(&mut self, ops: &[Op], generation: Option<u32>) -> Result<(), NftError> {
        let mut transaction = self.unfinished_transaction(ops, generation)?;
        put_request(
            &mut transaction.bytes,
            NFNL_MSG_BATCH_END,
            0,
            self.socket.next_sequence(),
            &[&netfilter_header(0, SUBSYSTEM)],
        );
        self.send(&transaction)?;

        #[cfg(feature = "tracing")]
        for op in ops {
            tracing::debug!(%op, "nf_tables changed");
        }
        Ok(())
    }

    fn send(&mut self, transaction: &Transaction<'_>) -> Result<(), NftError> {
        // A transaction has to be sent as a single datagram.
        self.socket
            .set_send_buffer(transaction.bytes.len() + SEND_BUFFER_OVERHEAD)
            .map_err(|error| NftError::new(APPLY, error))?;
        self.socket
            .send(&transaction.bytes)
            .map_err(|error| NftError::new(APPLY, error))?;
        self.read_result(&transaction.ops)
    }

    /// Reads all replies to a transaction and returns the first error. `ops` maps sequence numbers
    /// to operations.
    fn read_result(&self, ops: &BTreeMap<u32, &Op>) -> Result<(), NftError> {
        let mut is_acknowledged = false;
        let mut first_error = None;
        let mut datagram = Vec::new();

        // The kernel processes the transaction synchronously in `send`, so every reply is already
        // queued.
        loop {
            match self.socket.receive(&mut datagram, MSG_DONTWAIT) {
                Ok(true) => {}
                Ok(false) => break,

                // One rejected table makes everything in it fail too, and so many errors can overflow
                // the receive buffer. Only the later ones are dropped, and we need just the first.
                Err(error) if error.raw_os_error() == Some(Errno::ENOBUFS as i32) => continue,
                Err(error) => return Err(NftError::new(APPLY, error)),
            }

            for message in messages(&datagram).filter(|message| message.kind == NLMSG_ERROR) {
                let Some(ErrorReply { errno, reason }) = ErrorReply::parse(message) else {
                    return Err(NftError::new(APPLY, RequestError::Malformed));
                };
                match errno {
                    None => is_acknowledged = true,
                    Some(errno) if first_error.is_none() => {
                        first_error = Some(rejection(
                            ops.get(&message.sequence).copied(),
                            errno,
                            reason,
                        ));
                    }
                    Some(_) => {}
                }
            }
        }

        match first_error {
            Some(error) => Err(error),
            None if is_acknowledged => Ok(()),
            None => Err(NftError::new(APPLY, RequestError::Malformed)),
        }
    }

    fn unfinished_transaction<'b>(
        &mut self,
        batch: &'b [Op],
        generation: Option<u32>,
    ) -> Result<Transaction<'b>, NftError> {
        let mut bytes = Vec::new();
        let mut ops = BTreeMap::new();
        let batch_header = netfilter_header(0, SUBSYSTEM);

        // With a generation, the kernel rejects the transaction if the rules have changed since.
        let mut begin = Attributes::default();
        if let Some(generation) = generation {
            begin.put_u32(NFNL_BATCH_GENID, generation);
        }
        let body = [&batch_header, begin.finish().unwrap_or_default()];
        let sequence = self.socket.next_sequence();
        put_request(&mut bytes, NFNL_MSG_BATCH_BEGIN, 0, sequence, &body);

        let mut set_id = 0;
        for (index, op) in batch.iter().enumerate() {
            let mut requests = op.requests(&mut set_id);

            // The kernel always reports errors. One acknowledgement is enough to show success.
            let is_last_op = index + 1 == batch.len();
            if is_last_op && let Some(last) = requests.last_mut() {
                last.flags |= NLM_F_ACK;
            }

            for request in &requests {
                let sequence = self.socket.next_sequence();
                ops.insert(sequence, op);
                append(&mut bytes, request, sequence).ok_or_else(|| NftError::TooLong {
                    operation: op.to_string(),
                })?;
            }
        }

        Ok(Transaction { bytes, ops })
    }

    /// Reads the ruleset generation, which every transaction in the namespace increments.
    pub(super) fn generation(&mut self) -> Result<u32, NftError> {
        let operation = "read the generation of nf_tables";
        let kind = (SUBSYSTEM << 8) | NFT_MSG_GETGEN;
        let header = netfilter_header(0, 0);

        let mut generation = None;
        self.socket
            .request(kind, 0, &[&header], |message| {
                if let Some((_, attributes)) = message.netfilter() {
                    generation = find_u32(attributes, NFTA_GEN_ID);
                }
            })
            .map_err(|error| NftError::new(operation, error))?;

        generation.ok_or_else(|| NftError::new(operation, RequestError::Malformed))
    }

    /// The names of all tables.
    pub(crate) fn table_names(&mut self) -> Result<Observed, NftError> {
        let mut observed = Observed {
            protect: self.protect,
            ..Observed::empty(self.owner.clone())
        };

        self.list(
            "list tables",
            NFT_MSG_GETTABLE,
            0,
            &Attributes::default(),
            |family, attributes| {
                observed.add_table(family, attributes);
            },
        )?;
        Ok(observed)
    }

    fn tables(&mut self) -> Result<Observed, NftError> {
        let mut observed = self.table_names()?;

        let tables: Vec<TableKey> = observed.owned().cloned().collect();
        for table in &tables {
            let family = table.family.number();

            // The attribute with the table's name has the same number in chains, rules and sets.
            let mut filter = Attributes::default();
            filter.put_str(NFTA_CHAIN_TABLE, &table.name);

            let lists: [(_, _, AddObject); 3] = [
                ("list chains", NFT_MSG_GETCHAIN, Observed::add_chain),
                ("list rules", NFT_MSG_GETRULE, Observed::add_rule),
                ("list sets", NFT_MSG_GETSET, Observed::add_set),
            ];
            for (operation, kind, add) in lists {
                self.list(operation, kind, family, &filter, |family, attributes| {
                    // The kernel does not apply the filter to every type of object.
                    if find_str(attributes, NFTA_CHAIN_TABLE).as_ref() == Some(&table.name) {
                        add(&mut observed, family, attributes);
                    }
                })?;
            }
        }

        // Elements can only be dumped one set at a time.
        for (table, set) in observed.named_sets() {
            let mut filter = Attributes::default();
            filter
                .put_str(NFTA_SET_ELEM_LIST_TABLE, &table.name)
                .put_str(NFTA_SET_ELEM_LIST_SET, &set);

            let family = table.family.number();
            self.list(
                "list elements",
                NFT_MSG_GETSETELEM,
                family,
                &filter,
                |family, attributes| {
                    observed.add_elements(family, attributes);
                },
            )?;
        }

        Ok(observed)
    }

    /// Lists objects and passes the family and the attributes of each to `each`.
    pub(crate) fn list(
        &mut self,
        operation: &'static str,
        kind: u16,
        family: u8,
        filter: &Attributes,
        mut each: impl FnMut(u8, &[u8]),
    ) -> Result<(), NftError> {
        let filter = filter.finish().ok_or_else(|| NftError::TooLong {
            operation: operation.to_owned(),
        })?;

        let body = [&netfilter_header(family, 0), filter];
        let listed = self.socket.list((SUBSYSTEM << 8) | kind, &body, |message| {
            if let Some((family, attributes)) = message.netfilter() {
                each(family, attributes);
            }
        });
        listed.map_err(|error| NftError::new(operation, error))
    }

    /// A [`list`](Self::list) in the calling thread's namespace that fails beyond `max_len` bytes. It has a socket of
    /// its own, so that the rest of a longer list need not be read.
    pub(crate) fn list_within(
        max_len: usize,
        kind: u16,
        family: u8,
        filter: &Attributes,
        mut each: impl FnMut(&[u8]),
    ) -> Result<(), NftError> {
        let mut nft = Self::open()?;
        nft.socket.limit_lists(max_len);
        nft.list("list elements", kind, family, filter, |_, object| {
            each(object)
        })
    }
}

/// Adds the object of a message to an observation. The second argument is its family.
type AddObject = fn(&mut Observed, u8, &[u8]);

/// The bytes of a transaction, and the operation of each message by its sequence number.
struct Transaction<'b> {
    bytes: Vec<u8>,
    ops: BTreeMap<u32, &'b Op>,
}

/// Appends a message to a transaction. Returns `None` if it is too long.
fn append(bytes: &mut Vec<u8>, request: &Request, sequence: u32) -> Option<()> {
    let kind = (SUBSYSTEM << 8) | request.kind;
    let header = netfilter_header(request.family, 0);
    let body = [&header, request.attributes.finish()?];
    put_request(bytes, kind, request.flags, sequence, &body)
}

/// The error of a transaction; `op` is `None` if the kernel rejected it as a whole.
fn rejection(op: Option<&Op>, errno: Errno, reason: String) -> NftError {
    // The generation in the transaction is not the current one.
    if errno == Errno::ERESTART {
        return NftError::Busy {
            operation: APPLY.to_owned(),
        };
    }

    NftError::Rejected {
        operation: op.map_or_else(|| APPLY.to_owned(), ToString::to_string),
        errno,
        reason,
    }
}

const OPEN: &str = "open nf_tables";
const DEFAULT_OWNER: &str = "overlay";
/// How errors describe a transaction as a whole.
const APPLY: &str = "change nf_tables";
/// How many times to try when racing with other changes to the ruleset.
pub(super) const MAX_ATTEMPTS: usize = 8;
/// About 5,000 rules, or 30,000 to 100,000 elements.
const READ_LIMIT: usize = 2 << 20;
/// Room for the errors of a large transaction.
const RECEIVE_BUFFER_LEN: usize = 4 << 20;
/// What the kernel needs in a send buffer besides the message.
const SEND_BUFFER_OVERHEAD: usize = 64 * 1024;
/// `NFNL_SUBSYS_NFTABLES`: the upper byte of each message type.
pub(super) const SUBSYSTEM: u16 = 10;
