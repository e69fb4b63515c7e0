//! The netlink messages of each operation.

use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL};

use super::batch::{Action, Op};
use super::fingerprint::Fingerprint;
use super::instruction::{Instruction, value_data, verdict_data};
use super::program::{AnonymousSet, EncodedData, EncodedElement, Program};
use super::ruleset::{BaseChain, Set, SetData};
use super::uapi::*;
use super::user_data::{
    TAG_COMMENT, TAG_DATA_INTERVAL, TAG_DATA_ORDER, TAG_FINGERPRINT, TAG_KEY_ORDER, TAG_OWNER,
    put_tag, table_comment,
};
use super::value::{Type, encoded_len};
use crate::netlink::Attributes;

/// A message of a transaction.
#[derive(Clone, Debug)]
pub(super) struct Request {
    /// The message type, without the subsystem byte.
    pub(super) kind: u16,
    pub(super) flags: u16,
    pub(super) family: u8,
    pub(super) attributes: Attributes,
}

impl Op {
    /// Encodes this operation. `set_id` is the batch's counter for numbering new sets.
    pub(super) fn requests(&self, set_id: &mut u32) -> Vec<Request> {
        match &self.action {
            Action::AddTable { owner, protected } => {
                let attributes = self.table_attributes(owner, *protected);
                vec![self.request(NFT_MSG_NEWTABLE, NLM_F_CREATE | NLM_F_EXCL, attributes)]
            }
            Action::ActivateTable { protected } => {
                let mut a = self.with_table(NFTA_TABLE_NAME);
                a.put_u32(NFTA_TABLE_FLAGS, table_flags(*protected));
                vec![self.request(NFT_MSG_NEWTABLE, 0, a)]
            }
            Action::DeleteTable => {
                vec![self.request(NFT_MSG_DELTABLE, 0, self.with_table(NFTA_TABLE_NAME))]
            }
            Action::AddChain { chain, base } => {
                let attributes = self.chain_attributes(chain, base.as_ref());
                vec![self.request(NFT_MSG_NEWCHAIN, NLM_F_CREATE | NLM_F_EXCL, attributes)]
            }
            // Without `NLM_F_EXCL`, a `NEW` message updates the existing object.
            Action::SetPolicy { chain, policy } => {
                let mut a = self.with_table(NFTA_CHAIN_TABLE);
                a.put_str(NFTA_CHAIN_NAME, chain)
                    .put_u32(NFTA_CHAIN_POLICY, policy.number());
                vec![self.request(NFT_MSG_NEWCHAIN, 0, a)]
            }
            Action::DeleteChain { chain } => {
                let mut a = self.with_table(NFTA_CHAIN_TABLE);
                a.put_str(NFTA_CHAIN_NAME, chain);
                vec![self.request(NFT_MSG_DELCHAIN, 0, a)]
            }
            // A deletion without a rule handle removes all rules of the chain.
            Action::FlushChain { chain } => {
                let mut a = self.with_table(NFTA_RULE_TABLE);
                a.put_str(NFTA_RULE_CHAIN, chain);
                vec![self.request(NFT_MSG_DELRULE, 0, a)]
            }
            Action::AddRule {
                chain,
                before,
                program,
                ..
            } => self.rule_requests(chain, *before, program, set_id),
            Action::DeleteRule { chain, handle } => {
                let mut a = self.with_table(NFTA_RULE_TABLE);
                a.put_str(NFTA_RULE_CHAIN, chain)
                    .put_u64(NFTA_RULE_HANDLE, *handle);
                vec![self.request(NFT_MSG_DELRULE, 0, a)]
            }
            Action::AddSet { set, definition } => {
                *set_id += 1;
                let attributes = self.set_attributes(set, definition, *set_id);
                vec![self.request(NFT_MSG_NEWSET, NLM_F_CREATE | NLM_F_EXCL, attributes)]
            }
            Action::DeleteSet { set } => {
                let mut a = self.with_table(NFTA_SET_TABLE);
                a.put_str(NFTA_SET_NAME, set);
                vec![self.request(NFT_MSG_DELSET, 0, a)]
            }
            Action::AddElements { set, elements } => self.add_element_requests(set, None, elements),
            Action::DeleteElements { set, keys } => {
                let entries = keys
                    .iter()
                    .map(|key| element_attributes(key, &EncodedData::Nothing));
                self.element_requests(NFT_MSG_DELSETELEM, 0, set, None, entries)
            }
        }
    }

    fn request(&self, kind: u16, flags: u16, attributes: Attributes) -> Request {
        Request {
            kind,
            flags,
            family: self.table.family.number(),
            attributes,
        }
    }

    /// Attributes that begin with the table's name.
    fn with_table(&self, kind: u16) -> Attributes {
        let mut attributes = Attributes::default();
        attributes.put_str(kind, &self.table.name);
        attributes
    }

    fn table_attributes(&self, owner: &str, protected: bool) -> Attributes {
        let mut tags = Vec::new();
        put_tag(&mut tags, TAG_COMMENT, table_comment(owner).as_bytes());
        put_tag(&mut tags, TAG_OWNER, owner.as_bytes());

        let mut a = self.with_table(NFTA_TABLE_NAME);
        a.put_u32(NFTA_TABLE_FLAGS, table_flags(protected))
            .put(NFTA_TABLE_USERDATA, &tags);
        a
    }

    fn chain_attributes(&self, chain: &str, base: Option<&BaseChain>) -> Attributes {
        let mut a = self.with_table(NFTA_CHAIN_TABLE);
        a.put_str(NFTA_CHAIN_NAME, chain);

        if let Some(base) = base {
            let mut hook = Attributes::default();
            hook.put_u32(NFTA_HOOK_HOOKNUM, base.hook.number(self.table.family));
            hook.put(NFTA_HOOK_PRIORITY, &base.priority.to_be_bytes());
            if let Some(device) = base.hook.device() {
                hook.put_str(NFTA_HOOK_DEV, device);
            }

            a.nest(NFTA_CHAIN_HOOK, &hook)
                .put_u32(NFTA_CHAIN_POLICY, base.policy.number());
            a.put_str(NFTA_CHAIN_TYPE, base.kind.name());
        }
        a
    }

    fn rule_requests(
        &self,
        chain: &str,
        before: Option<u64>,
        program: &Program,
        set_id: &mut u32,
    ) -> Vec<Request> {
        // The kernel chooses the names of anonymous sets, so the rule refers to them by their ids.
        let first_set = *set_id + 1;
        let mut requests = Vec::new();
        for set in &program.anonymous_sets {
            *set_id += 1;
            let attributes = self.anonymous_set_attributes(set, *set_id);
            requests.push(self.request(NFT_MSG_NEWSET, NLM_F_CREATE, attributes));
            requests.extend(self.add_element_requests(
                anonymous_name(set),
                Some(*set_id),
                &set.elements,
            ));
        }

        let mut a = self.with_table(NFTA_RULE_TABLE);
        a.put_str(NFTA_RULE_CHAIN, chain)
            .nest(NFTA_RULE_EXPRESSIONS, &instruction_list(program, first_set));
        if let Some(handle) = before {
            a.put_u64(NFTA_RULE_POSITION, handle);
        }
        a.put(NFTA_RULE_USERDATA, &rule_tags(program));

        // Without NLM_F_APPEND the rule is inserted before the given position.
        let flags = if before.is_some() {
            NLM_F_CREATE
        } else {
            NLM_F_CREATE | NLM_F_APPEND
        };
        requests.push(self.request(NFT_MSG_NEWRULE, flags, a));
        requests
    }

    fn set_attributes(&self, name: &str, set: &Set, id: u32) -> Attributes {
        let mut a = self.with_table(NFTA_SET_TABLE);
        a.put_str(NFTA_SET_NAME, name).put_u32(NFTA_SET_ID, id);
        let flags = set.timeout.map_or(0, |_| NFT_SET_TIMEOUT | NFT_SET_EVAL);
        put_types(&mut a, &set.key, &set.data, flags);

        if let Some(timeout) = set.timeout {
            // By default the kernel would wake up every second to look for expired elements.
            let millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
            a.put_u64(NFTA_SET_TIMEOUT, millis.into())
                .put_u32(NFTA_SET_GC_INTERVAL, millis / 4);
        }
        if let Some(size) = set.size {
            a.nest(
                NFTA_SET_DESC,
                Attributes::default().put_u32(NFTA_SET_DESC_SIZE, size),
            );
        }
        if set.has_counters {
            a.nest(
                NFTA_SET_EXPR,
                Attributes::default().put_str(NFTA_EXPR_NAME, "counter"),
            );
        }

        let mut tags = set_tags(&set.key, &set.data);
        put_tag(
            &mut tags,
            TAG_FINGERPRINT,
            &Fingerprint::of_definition(set).to_bytes(),
        );
        a.put(NFTA_SET_USERDATA, &tags);
        a
    }

    fn anonymous_set_attributes(&self, set: &AnonymousSet, id: u32) -> Attributes {
        // The size lets the kernel choose a suitable set implementation.
        let size = u32::try_from(set.elements.len()).unwrap_or(u32::MAX);
        let mut a = self.with_table(NFTA_SET_TABLE);
        a.put_str(NFTA_SET_NAME, anonymous_name(set))
            .put_u32(NFTA_SET_ID, id);
        put_types(
            &mut a,
            &set.key,
            &set.data,
            NFT_SET_ANONYMOUS | NFT_SET_CONSTANT,
        );

        a.nest(
            NFTA_SET_DESC,
            Attributes::default().put_u32(NFTA_SET_DESC_SIZE, size),
        );
        a.put(NFTA_SET_USERDATA, &set_tags(&set.key, &set.data));
        a
    }

    fn add_element_requests(
        &self,
        set: &str,
        id: Option<u32>,
        elements: &[EncodedElement],
    ) -> Vec<Request> {
        let entries = elements
            .iter()
            .map(|element| element_attributes(&element.key, &element.data));
        self.element_requests(
            NFT_MSG_NEWSETELEM,
            NLM_F_CREATE | NLM_F_EXCL,
            set,
            id,
            entries,
        )
    }

    /// Spreads the elements over several messages, because the list is a single attribute with a
    /// 16-bit length.
    fn element_requests(
        &self,
        kind: u16,
        flags: u16,
        set: &str,
        id: Option<u32>,
        entries: impl Iterator<Item = Attributes>,
    ) -> Vec<Request> {
        let mut lists = Vec::new();
        let mut list = Attributes::default();
        for entry in entries {
            if list.len() > 0 && list.len() + entry.len() > MAX_ELEMENT_LIST_LEN {
                lists.push(std::mem::take(&mut list));
            }
            list.nest(NFTA_LIST_ELEM, &entry);
        }
        if list.len() > 0 {
            lists.push(list);
        }

        let mut requests = Vec::new();
        for list in &lists {
            let mut a = self.with_table(NFTA_SET_ELEM_LIST_TABLE);
            a.put_str(NFTA_SET_ELEM_LIST_SET, set);
            if let Some(id) = id {
                a.put_u32(NFTA_SET_ELEM_LIST_SET_ID, id);
            }
            a.nest(NFTA_SET_ELEM_LIST_ELEMENTS, list);
            requests.push(self.request(kind, flags, a));
        }
        requests
    }
}

/// The instructions of a rule. `first_set` is the id of its first anonymous set.
fn instruction_list(program: &Program, first_set: u32) -> Attributes {
    let mut list = Attributes::default();
    for instruction in &program.instructions {
        let mut entry = Attributes::default();
        match instruction {
            Instruction::Plain { name, attributes } => {
                entry.put_str(NFTA_EXPR_NAME, name);
                entry.nest(NFTA_EXPR_DATA, attributes);
            }
            Instruction::LookupAnonymous { set, attributes } => {
                let id = first_set.saturating_add(u32::try_from(*set).unwrap_or(u32::MAX));
                let name = program.anonymous_sets.get(*set).map_or("", anonymous_name);

                let mut lookup = attributes.clone();
                lookup.put_str(NFTA_LOOKUP_SET, name);
                lookup.put_u32(NFTA_LOOKUP_SET_ID, id);

                entry.put_str(NFTA_EXPR_NAME, "lookup");
                entry.nest(NFTA_EXPR_DATA, &lookup);
            }
        }
        list.nest(NFTA_LIST_ELEM, &entry);
    }
    list
}

fn element_attributes(key: &[u8], data: &EncodedData) -> Attributes {
    let mut a = Attributes::default();
    a.nest(NFTA_SET_ELEM_KEY, &value_data(key));
    match data {
        EncodedData::Nothing => {}
        EncodedData::Value(value) => {
            a.nest(NFTA_SET_ELEM_DATA, &value_data(value));
        }
        EncodedData::Verdict(verdict) => {
            a.nest(NFTA_SET_ELEM_DATA, &verdict_data(verdict));
        }
    }
    a
}

/// With these flags only the socket that created the table can change it. The table outlives the
/// socket.
const fn table_flags(protected: bool) -> u32 {
    if protected {
        NFT_TABLE_F_OWNER | NFT_TABLE_F_PERSIST
    } else {
        0
    }
}

fn rule_tags(program: &Program) -> Vec<u8> {
    let mut tags = Vec::new();
    if let Some(comment) = &program.comment {
        put_tag(&mut tags, TAG_COMMENT, format!("{comment}\0").as_bytes());
    }
    put_tag(&mut tags, TAG_FINGERPRINT, &program.fingerprint.to_bytes());
    tags
}

/// The name of an anonymous set. The kernel replaces `%d` by a free number.
const fn anonymous_name(set: &AnonymousSet) -> &'static str {
    match set.data {
        SetData::Nothing => "__set%d",
        SetData::Values(_) | SetData::Verdicts => "__map%d",
    }
}

fn put_types(a: &mut Attributes, key: &[Type], data: &SetData, flags: u32) {
    let map = if *data == SetData::Nothing {
        0
    } else {
        NFT_SET_MAP
    };
    a.put_u32(NFTA_SET_KEY_TYPE, type_number(key))
        .put_u32(NFTA_SET_KEY_LEN, encoded_len(key));
    a.put_u32(NFTA_SET_FLAGS, flags | map);

    match data {
        SetData::Nothing => {}
        SetData::Values(types) => {
            a.put_u32(
                NFTA_SET_DATA_TYPE,
                type_number(interval_of(types).unwrap_or(types)),
            );
            a.put_u32(NFTA_SET_DATA_LEN, encoded_len(types));
        }
        SetData::Verdicts => {
            a.put_u32(NFTA_SET_DATA_TYPE, NFT_DATA_VERDICT)
                .put_u32(NFTA_SET_DATA_LEN, 0);
        }
    }
}

/// The types of a concatenation as `nft` encodes them: six bits each.
fn type_number(types: &[Type]) -> u32 {
    let is_concatenation = types.len() > 1;

    let mut number = 0;
    for ty in types {
        // `nft` treats integers as having no fixed length and crashes on one in a concatenation, so
        // declare it as a mark, which has the same size and byte order.
        let listed = if is_concatenation && *ty == Type::Integer {
            Type::Mark
        } else {
            *ty
        };
        number = (number << 6) | listed.number();
    }
    number
}

fn set_tags(key: &[Type], data: &SetData) -> Vec<u8> {
    let mut tags = Vec::new();
    put_tag(&mut tags, TAG_KEY_ORDER, &byte_order(key).to_ne_bytes());
    if let SetData::Values(types) = data {
        put_tag(&mut tags, TAG_DATA_ORDER, &byte_order(types).to_ne_bytes());
        if interval_of(types).is_some() {
            put_tag(&mut tags, TAG_DATA_INTERVAL, &1_u32.to_ne_bytes());
        }
    }
    tags
}

/// If the data is an address range with a port, returns the types of one bound. `nft` can only list
/// NAT to a range when it is declared this way.
fn interval_of(types: &[Type]) -> Option<&[Type]> {
    match types {
        [Type::Ipv4, Type::Port, Type::Ipv4, Type::Port]
        | [Type::Ipv6, Type::Port, Type::Ipv6, Type::Port] => types.get(..2),
        _ => None,
    }
}

/// The byte order as `nft` encodes it: 1 for host order, 2 for network order.
fn byte_order(types: &[Type]) -> u32 {
    match types {
        [ty] if ty.is_host_order() => 1,
        _ => 2,
    }
}

/// The maximum length of the elements in one message, in bytes; a quarter of what the attribute
/// could hold.
const MAX_ELEMENT_LIST_LEN: usize = 16 * 1024;
