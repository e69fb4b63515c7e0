//! The handle: reads and changes the tables of one network namespace.

pub(crate) mod lists;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use netlink_packet_core::NLM_F_ACK;
use nix::errno::Errno;
use nix::libc::{MSG_DONTWAIT, NETLINK_NETFILTER};

use self::lists::Kind;
use super::batch::{Action, Batch, Op};
use super::error::NftError;
use super::messages::Request;
use super::observed::Observed;
use super::plan::{plan, plan_table_update, plan_update};
use super::ruleset::{Ruleset, TableKey};
use super::uapi::*;
use super::watch::{ForeignChanges, Watch};
use crate::netlink::{
    Attributes, ErrorReply, NLMSG_ERROR, RequestError, Socket, find_u32, messages,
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
        report.add(batch.ops());
        report
    }

    pub(super) fn add(&mut self, ops: &[Op]) {
        for op in ops {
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
    /// The generation that the ruleset has if only we have changed it since our tables were read. `None` if
    /// their state is unknown.
    known_generation: Option<u32>,
    watch: Option<Watch>,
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
            watch: None,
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

    /// Follows the kernel's notifications, so that changes to other tables do not count against
    /// [`is_unchanged`](Self::is_unchanged). This takes a second socket, and the calling thread must be in the
    /// handle's namespace.
    ///
    /// # Errors
    /// [`NftError::Io`] if the subscription fails.
    pub fn with_watch(mut self) -> Result<Self, NftError> {
        let watch = self.socket.port().and_then(Watch::open);
        self.watch = Some(watch.map_err(|error| NftError::new(WATCH, error))?);
        Ok(self)
    }

    /// Brings this owner's tables to the desired state, however often other tables change. If another process
    /// changes these meanwhile, [`is_unchanged`](Self::is_unchanged) returns `false` afterwards.
    ///
    /// # Errors
    /// [`NftError::Plan`] if `desired` is invalid. See also [`observe`](Self::observe) and
    /// [`apply`](Self::apply).
    pub fn reconcile(&mut self, desired: &Ruleset) -> Result<Report, NftError> {
        self.read_and_apply(Self::observe, |observed| Ok(plan(&observed, desired)?.ops))
    }

    /// Deletes this owner's tables and creates the desired ones in a single transaction, reading nothing but
    /// the names of the tables. This resets all counters, but works however much the tables contain.
    ///
    /// # Errors
    /// See [`reconcile`](Self::reconcile).
    pub fn replace(&mut self, desired: &Ruleset) -> Result<Report, NftError> {
        self.read_and_apply(Self::table_names, |mut observed| {
            let mut ops = Vec::new();
            for key in mem::take(&mut observed.tables).keys() {
                ops.push(Op::new(key, Action::DeleteTable));
            }
            ops.extend(plan(&observed, desired)?.ops);
            Ok(ops)
        })
    }

    fn read_and_apply(
        &mut self,
        read: fn(&mut Self) -> Result<Observed, NftError>,
        plan: impl Fn(Observed) -> Result<Vec<Op>, NftError>,
    ) -> Result<Report, NftError> {
        self.socket.limit_lists(self.read_limit);

        let mut attempts = 0;
        loop {
            attempts += 1;
            self.known_generation = None;
            let generation = self.generation()?;
            if let Some(watch) = &mut self.watch {
                watch.start_reading(&self.owner, generation);
            }

            let outcome = read(self).and_then(|observed| {
                if let Some(watch) = &mut self.watch {
                    watch.finish_reading(&observed);
                }
                let batch = Batch {
                    ops: plan(observed)?,
                    generation: Some(generation),
                };
                self.apply(&batch).map(|()| Report::of(&batch))
            });

            match outcome {
                // Older kernels reject the table flags that protection needs, so retry without.
                Err(NftError::Rejected {
                    errno: Errno::EOPNOTSUPP | Errno::EINVAL,
                    ..
                }) if self.protect => self.protect = false,
                Err(error)
                    if error.may_be_conflict()
                        && attempts < MAX_ATTEMPTS
                        && self.generation()? != generation => {}
                outcome => return outcome,
            }
        }
    }

    /// Changes chains and set elements without reading the tables, so that the cost depends only on
    /// the size of the arguments.
    ///
    /// The two rulesets need only contain the elements and chains that may differ, and `from` must
    /// match what a previous call left in the kernel. Tables and sets are never created or deleted.
    ///
    /// # Errors
    /// [`NftError::Busy`] unless the tables are known to be [unchanged](Self::is_unchanged), in which case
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
        if !self.is_unchanged()? {
            return Err(NftError::Busy {
                operation: APPLY.to_owned(),
            });
        }

        let batch = Batch {
            ops,
            generation: self.known_generation,
        };
        self.apply(&batch)?;
        Ok(Report::of(&batch))
    }

    /// Whether this owner's tables are untouched since this handle last changed or verified them. Without a
    /// [watch](Self::with_watch), a change to any table counts.
    ///
    /// # Errors
    /// Fails if the ruleset generation cannot be read.
    pub fn is_unchanged(&mut self) -> Result<bool, NftError> {
        let Some(watch) = &mut self.watch else {
            let present = self.generation()?;
            return Ok(self.known_generation == Some(present));
        };

        watch.drain(&self.owner);
        Ok(self.known_generation.is_some() && !watch.are_touched)
    }

    /// What other programs have changed since the last [`take_foreign_changes`](Self::take_foreign_changes).
    /// Without a [watch](Self::with_watch), that could be anything.
    pub fn foreign_changes(&mut self) -> &ForeignChanges {
        static UNKNOWN: ForeignChanges = ForeignChanges::UNKNOWN;
        let Some(watch) = &mut self.watch else {
            return &UNKNOWN;
        };

        watch.drain(&self.owner);
        &watch.foreign
    }

    /// Returns the [`foreign_changes`](Self::foreign_changes), and starts to collect them anew.
    pub fn take_foreign_changes(&mut self) -> ForeignChanges {
        let Some(watch) = &mut self.watch else {
            return ForeignChanges::UNKNOWN;
        };

        watch.drain(&self.owner);
        mem::take(&mut watch.foreign)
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
    /// [`NftError::Rejected`] if the kernel rejects a dump, for example because one of these tables has just
    /// been deleted.
    pub fn observe(&mut self) -> Result<Observed, NftError> {
        let generation = Some(self.generation()?);
        let mut observed = Observed {
            generation,
            ..self.table_names()?
        };

        let tables: Vec<TableKey> = observed.owned().cloned().collect();
        for table in &tables {
            let lists: [(_, AddObject); 3] = [
                (Kind::Chain, Observed::add_chain),
                (Kind::Rule, Observed::add_rule),
                (Kind::Set, Observed::add_set),
            ];
            for (kind, add) in lists {
                for object in self.objects(kind, Some(table))? {
                    add(&mut observed, table.family.number(), &object.attributes);
                }
            }
        }

        // Elements can only be dumped one set at a time.
        for (table, set) in observed.named_sets() {
            self.list_elements(&table, &set, |elements| {
                observed.add_elements(table.family.number(), elements);
                Ok(())
            })?;
        }
        Ok(observed)
    }

    /// Applies a plan atomically.
    ///
    /// The kernel could check that the ruleset is still the observed one, but it does that for all tables together,
    /// so a busy program would keep us from ever changing ours. Instead, a change that has come in between shows in
    /// [`is_unchanged`](Self::is_unchanged), unless it makes an operation fail.
    ///
    /// # Errors
    /// [`NftError::Rejected`] with the first operation that the kernel rejected.
    pub fn apply(&mut self, batch: &Batch) -> Result<(), NftError> {
        self.known_generation = batch.generation;
        for ops in batch.transactions() {
            if let Err(error) = self.commit(ops, None) {
                self.known_generation = None;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Applies operations as one transaction. With a generation, the ruleset must still have that.
    pub(super) fn commit(&mut self, ops: &[Op], generation: Option<u32>) -> Result<(), NftError> {
        let mut transaction = self.unfinished_transaction(ops, generation)?;
        put_request(
            &mut transaction.bytes,
            NFNL_MSG_BATCH_END,
            0,
            self.socket.next_sequence(),
            &[&netfilter_header(0, SUBSYSTEM)],
        );
        if transaction.bytes.len() > MAX_WATCHED_LEN {
            self.send_unwatched(&transaction)?;
        } else {
            self.send(&transaction)?;
        }

        self.known_generation = self.known_generation.map(next_generation);
        if let Some(watch) = &mut self.watch {
            watch.add_own_tables(ops);
            watch.drain(&self.owner);
        }

        #[cfg(feature = "tracing")]
        for op in ops {
            tracing::debug!(%op, "nf_tables changed");
        }
        Ok(())
    }

    /// While someone listens, the kernel takes a page of memory to describe each rule and element of a transaction.
    fn send_unwatched(&mut self, transaction: &Transaction<'_>) -> Result<(), NftError> {
        let Some(mut watch) = self.watch.take() else {
            return self.send(transaction);
        };

        // After an error the watch is gone, and we go by the generation.
        let error = |error| NftError::new(WATCH, error);
        let mut expected = watch.pause(&self.owner).map_err(error)?;
        let sent = self.send(transaction);
        watch.resume().map_err(error)?;

        if sent.is_ok() {
            expected = expected.map(next_generation);
        }
        watch.catch_up(expected, self.generation()?);
        self.watch = Some(watch);
        sent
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

            for message in messages(&datagram) {
                let message = message.map_err(|error| NftError::new(APPLY, error))?;
                if message.kind != NLMSG_ERROR {
                    continue;
                }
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
                let (_, attributes) = message.netfilter()?;
                generation = find_u32(attributes, NFTA_GEN_ID);
                Ok(())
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

        for object in self.objects(Kind::Table, None)? {
            observed.add_table(object.table.family.number(), &object.attributes);
        }
        Ok(observed)
    }

    /// Opens a handle in the calling thread's namespace whose lists fail beyond `max_len` bytes together. The rest of
    /// a longer one is never read.
    pub(crate) fn open_within(max_len: usize) -> Result<Self, NftError> {
        let mut nft = Self::open()?;
        nft.socket.limit_lists(max_len);
        Ok(nft)
    }
}

/// Adds the object of a message to an observation. The second argument is its family.
type AddObject = fn(&mut Observed, u8, &[u8]);

/// The bytes of a transaction, and the operation of each message by its sequence number.
struct Transaction<'b> {
    bytes: Vec<u8>,
    ops: BTreeMap<u32, &'b Op>,
}

/// Each transaction increases the generation by one. The kernel skips 0.
fn next_generation(generation: u32) -> u32 {
    generation.wrapping_add(1).max(1)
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
const WATCH: &str = "follow the changes of nf_tables";
const DEFAULT_OWNER: &str = "overlay";
/// How errors describe a transaction as a whole.
const APPLY: &str = "change nf_tables";
/// How many times to try when another program is changing the same table.
pub(super) const MAX_ATTEMPTS: usize = 8;
/// About 5,000 rules, or 30,000 to 100,000 elements.
const READ_LIMIT: usize = 2 << 20;
/// About 100 rules or 1,000 elements.
const MAX_WATCHED_LEN: usize = 32 * 1024;
/// Room for the errors of a large transaction.
const RECEIVE_BUFFER_LEN: usize = 4 << 20;
/// What the kernel needs in a send buffer besides the message.
const SEND_BUFFER_OVERHEAD: usize = 64 * 1024;
/// `NFNL_SUBSYS_NFTABLES`: the upper byte of each message type.
pub(super) const SUBSYSTEM: u16 = 10;
