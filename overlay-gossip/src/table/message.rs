//! The wire format of table messages, which are carried as memberlist user messages.
//!
//! ```text
//!   c7 'o' 'g' version=1 kind from:text …
//!   1 records   { network:text owner:text generation:int count:int { table:text key:text version:int phase:u8 value:bytes } }
//!   2 summary   { network:text hash:u64 }
//!   3 digest    is_complete:u8 { network:text count:int { owner:text generation:int count:int { bucket } } }
//!   bucket: number:int wants_reply:u8 records:int hash:u64
//!   text, bytes: length:int …      int: LEB128      { }: repeated, to the end or `count` times
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;

use super::bucket::Bucket;
use super::{Phase, StoredRecord, TableKey};
use crate::name::MAX_NAME_LEN;
use crate::wire::WireError;
use crate::{NetworkId, NodeName};

#[derive(Debug, Eq, PartialEq)]
pub(super) enum TableMessage {
    Records(Vec<RecordBatch>),
    /// Hashes of networks.
    Summary(Vec<(NetworkId, u64)>),
    Digest {
        /// The sender has no records of the owners that it leaves out.
        is_complete: bool,
        networks: BTreeMap<NetworkId, NetworkDigest>,
    },
}

/// Records of one owner in one network.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct RecordBatch {
    pub(super) network: NetworkId,
    pub(super) owner: NodeName,
    pub(super) generation: u64,
    pub(super) records: Vec<RecordUpdate>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct RecordUpdate {
    pub(super) table: String,
    pub(super) key: String,
    pub(super) version: u64,
    pub(super) phase: Phase,
    pub(super) value: Bytes,
}

/// Hashes of the records that a node holds for one network.
///
/// Digests are maps at every level, so that repeating an item in a request cannot inflate our reply.
#[derive(Debug, Default, Eq, PartialEq)]
pub(super) struct NetworkDigest {
    pub(super) owners: BTreeMap<NodeName, OwnerDigest>,
}

#[derive(Debug, Eq, PartialEq)]
pub(super) struct OwnerDigest {
    pub(super) generation: u64,
    pub(super) buckets: BTreeMap<Bucket, BucketDigest>,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct BucketDigest {
    /// `false` once the sender has sent its records of this bucket.
    pub(super) wants_reply: bool,
    /// The number of records, including tombstones.
    pub(super) records: u64,
    /// A hash of the live records, which is 0 if there are none.
    pub(super) hash: u64,
}

/// Whether a user message belongs to the tables.
pub(crate) fn is_table_message(body: &[u8]) -> bool {
    body.starts_with(MAGIC)
}

/// Parses a message and the name of its sender.
pub(super) fn parse(body: &[u8]) -> Result<(NodeName, TableMessage), WireError> {
    if body.len() > MAX_BODY_LEN {
        return Err(WireError::Limit);
    }

    let rest = body.strip_prefix(MAGIC).ok_or(WireError::UnknownType(0))?;
    let mut r = Reader {
        rest,
        memory: MAX_PARSED_BYTES,
    };
    let version = r.byte()?;
    if version != VERSION {
        return Err(WireError::UnknownType(version));
    }

    let kind = r.byte()?;
    let from = r.node_name()?;
    let message = match kind {
        RECORDS => TableMessage::Records(r.until_end(Reader::batch)?),
        SUMMARY => TableMessage::Summary(r.until_end(Reader::network_hash)?),
        DIGEST => {
            let is_complete = r.byte()? != 0;
            TableMessage::Digest {
                is_complete,
                networks: r.until_end(Reader::network_digest)?.into_iter().collect(),
            }
        }
        other => return Err(WireError::UnknownType(other)),
    };

    Ok((from, message))
}

pub(super) fn emit_summary<'a>(
    from: &NodeName,
    networks: impl Iterator<Item = (&'a NetworkId, u64)>,
) -> Vec<u8> {
    let mut out = header(SUMMARY, from);
    for (network, hash) in networks {
        put_bytes(&mut out, network.as_str().as_bytes());
        out.extend_from_slice(&hash.to_be_bytes());
    }
    out
}

pub(super) fn emit_digest(
    from: &NodeName,
    is_complete: bool,
    networks: &BTreeMap<NetworkId, NetworkDigest>,
) -> Vec<u8> {
    let mut out = header(DIGEST, from);
    out.push(u8::from(is_complete));
    for (network, digest) in networks {
        put_bytes(&mut out, network.as_str().as_bytes());
        put_int(&mut out, digest.owners.len() as u64);
        for (name, owner) in &digest.owners {
            put_bytes(&mut out, name.as_str().as_bytes());
            put_int(&mut out, owner.generation);
            put_int(&mut out, owner.buckets.len() as u64);
            for (bucket, digest) in &owner.buckets {
                put_int(&mut out, bucket.0);
                out.push(u8::from(digest.wants_reply));
                put_int(&mut out, digest.records);
                out.extend_from_slice(&digest.hash.to_be_bytes());
            }
        }
    }
    out
}

/// Packs records into as few messages of at most `max_len` bytes as possible.
#[derive(Debug)]
pub(super) struct RecordPacker<'a> {
    from: &'a NodeName,
    max_len: usize,
    finished: Vec<Bytes>,
    /// The message that is being written, without the open batch.
    message: Vec<u8>,
    batch: Option<OpenBatch>,
}

#[derive(Debug)]
struct OpenBatch {
    network: NetworkId,
    owner: NodeName,
    generation: u64,
    records: Vec<u8>,
    count: u64,
}

impl<'a> RecordPacker<'a> {
    pub(super) fn new(from: &'a NodeName, max_len: usize) -> Self {
        Self {
            from,
            max_len,
            finished: Vec::new(),
            message: header(RECORDS, from),
            batch: None,
        }
    }

    pub(super) fn push(
        &mut self,
        network: &NetworkId,
        owner: &NodeName,
        key: &TableKey,
        record: &StoredRecord,
    ) {
        let mut bytes =
            Vec::with_capacity(record.value.len() + key.key.len() + key.table.len() + 24);
        put_bytes(&mut bytes, key.table.as_bytes());
        put_bytes(&mut bytes, key.key.as_bytes());
        put_int(&mut bytes, record.version);
        bytes.push(record.phase.to_wire());
        put_bytes(&mut bytes, &record.value);

        // The batch header is only written when the batch is closed, so reserve room for its names and integers.
        let generation = record.generation;
        let batch_header_len = network.as_str().len() + owner.as_str().len() + 24;
        let open_len = self.batch.as_ref().map_or(0, |batch| batch.records.len());
        let is_full = self.message.len() + open_len + bytes.len() + batch_header_len > self.max_len;
        let fits_batch = self.batch.as_ref().is_some_and(|batch| {
            batch.network == *network && batch.owner == *owner && batch.generation == generation
        });
        if is_full || !fits_batch {
            self.close_batch();
        }
        // Never emit an empty message. A record that exceeds `max_len` on its own is sent in an oversized one.
        if is_full && self.has_closed_batches() {
            let full = std::mem::replace(&mut self.message, header(RECORDS, self.from));
            self.finished.push(full.into());
        }

        let batch = self.batch.get_or_insert_with(|| OpenBatch {
            network: network.clone(),
            owner: owner.clone(),
            generation,
            records: Vec::new(),
            count: 0,
        });
        batch.records.append(&mut bytes);
        batch.count += 1;
    }

    pub(super) fn finish(mut self) -> Vec<Bytes> {
        self.close_batch();
        if self.has_closed_batches() {
            self.finished.push(self.message.into());
        }
        self.finished
    }

    fn has_closed_batches(&self) -> bool {
        self.message.len() > header(RECORDS, self.from).len()
    }

    fn close_batch(&mut self) {
        if let Some(mut batch) = self.batch.take() {
            put_bytes(&mut self.message, batch.network.as_str().as_bytes());
            put_bytes(&mut self.message, batch.owner.as_str().as_bytes());
            put_int(&mut self.message, batch.generation);
            put_int(&mut self.message, batch.count);
            self.message.append(&mut batch.records);
        }
    }
}

fn header(kind: u8, from: &NodeName) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.push(VERSION);
    out.push(kind);
    put_bytes(&mut out, from.as_str().as_bytes());
    out
}

/// Appends an unsigned LEB128 integer: seven bits per byte, with the high bit set on all but the last.
fn put_int(out: &mut Vec<u8>, mut value: u64) {
    loop {
        let [low, ..] = value.to_le_bytes();
        value >>= 7;
        if value == 0 {
            out.push(low & 0x7f);
            return;
        }
        out.push(low | 0x80);
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_int(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

struct Reader<'a> {
    rest: &'a [u8],
    /// How much more memory the parsed message may take, apart from the contents of its names and values.
    memory: usize,
}

impl<'a> Reader<'a> {
    fn until_end<T>(
        &mut self,
        mut parse: impl FnMut(&mut Self) -> Result<T, WireError>,
    ) -> Result<Vec<T>, WireError> {
        let mut items = Vec::new();
        while !self.rest.is_empty() {
            items.push(parse(self)?);
        }
        Ok(items)
    }

    /// Accounts for an item, which can take a hundred times more memory than space on the wire.
    fn charge(&mut self, bytes: usize) -> Result<(), WireError> {
        self.memory = self.memory.checked_sub(bytes).ok_or(WireError::Limit)?;
        Ok(())
    }

    fn byte(&mut self) -> Result<u8, WireError> {
        let (&byte, rest) = self.rest.split_first().ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(byte)
    }

    /// Reads an unsigned LEB128 integer of at most nine bytes, which hold 63 bits.
    fn int(&mut self) -> Result<u64, WireError> {
        let mut value = 0u64;
        for shift in (0..63).step_by(7) {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(WireError::Malformed)
    }

    fn u64(&mut self) -> Result<u64, WireError> {
        let (bytes, rest) = self
            .rest
            .split_first_chunk::<8>()
            .ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(u64::from_be_bytes(*bytes))
    }

    fn bytes(&mut self) -> Result<&'a [u8], WireError> {
        let len = usize::try_from(self.int()?).map_err(|_| WireError::Truncated)?;
        let (bytes, rest) = self
            .rest
            .split_at_checked(len)
            .ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(bytes)
    }

    fn text(&mut self) -> Result<&'a str, WireError> {
        let text = std::str::from_utf8(self.bytes()?).map_err(|_| WireError::Malformed)?;
        if text.len() > MAX_NAME_LEN {
            Err(WireError::Limit)
        } else {
            Ok(text)
        }
    }

    fn node_name(&mut self) -> Result<NodeName, WireError> {
        NodeName::new(self.text()?).map_err(|_| WireError::Malformed)
    }

    fn network_id(&mut self) -> Result<NetworkId, WireError> {
        match self.text()? {
            "" => Ok(NetworkId::cluster()),
            name => NetworkId::new(name).map_err(|_| WireError::Malformed),
        }
    }

    fn network_hash(&mut self) -> Result<(NetworkId, u64), WireError> {
        self.charge(HASH_BYTES)?;
        Ok((self.network_id()?, self.u64()?))
    }

    fn batch(&mut self) -> Result<RecordBatch, WireError> {
        self.charge(LIST_BYTES)?;
        let network = self.network_id()?;
        let owner = self.node_name()?;
        let generation = self.int()?;
        let count = self.int()?;

        // The count is untrusted, so do not use it to preallocate.
        let mut records = Vec::new();
        for _ in 0..count {
            self.charge(RECORD_BYTES)?;
            records.push(RecordUpdate {
                table: self.text()?.to_owned(),
                key: self.text()?.to_owned(),
                version: self.int()?,
                phase: Phase::from_wire(self.byte()?).ok_or(WireError::Malformed)?,
                value: Bytes::copy_from_slice(self.bytes()?),
            });
        }

        Ok(RecordBatch {
            network,
            owner,
            generation,
            records,
        })
    }

    fn network_digest(&mut self) -> Result<(NetworkId, NetworkDigest), WireError> {
        self.charge(LIST_BYTES)?;
        let network = self.network_id()?;
        let mut owners = BTreeMap::new();
        for _ in 0..self.int()? {
            owners.insert(self.node_name()?, self.owner_digest()?);
        }
        Ok((network, NetworkDigest { owners }))
    }

    fn owner_digest(&mut self) -> Result<OwnerDigest, WireError> {
        self.charge(LIST_BYTES)?;
        let generation = self.int()?;
        let mut buckets = BTreeMap::new();
        for _ in 0..self.int()? {
            self.charge(HASH_BYTES)?;
            let bucket = Bucket(self.int()?);
            let digest = BucketDigest {
                wants_reply: self.byte()? != 0,
                records: self.int()?,
                hash: self.u64()?,
            };
            buckets.insert(bucket, digest);
        }
        Ok(OwnerDigest {
            generation,
            buckets,
        })
    }
}

/// These two bound the memory used for parsing. Well-behaved nodes stay below them.
const MAX_BODY_LEN: usize = 4 << 20;
const MAX_PARSED_BYTES: usize = 12 << 20;

/// The memory of a parsed batch or digest, without its items.
const LIST_BYTES: usize = 448;
const RECORD_BYTES: usize = 256;
const HASH_BYTES: usize = 80;

/// Distinguishes table messages from serf's, none of which start with these bytes.
const MAGIC: &[u8] = &[0xc7, b'o', b'g'];
const VERSION: u8 = 1;
const RECORDS: u8 = 1;
const SUMMARY: u8 = 2;
const DIGEST: u8 = 3;

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "tests need a moment to start from"
)]
mod tests {
    use std::time::Instant;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_messages_of_version_0_3_keep_their_meaning() {
        let (node, network) = (NodeName::new("a").unwrap(), NetworkId::new("n").unwrap());

        let phases = [Phase::Starting, Phase::Ready, Phase::Draining, Phase::Gone];
        for (phase, byte) in phases.into_iter().zip(0..) {
            let mut sample = b"\xc7og\x01\x01\x01a\x01n\x01a\x09\x01\x01t\x01k\xac\x02".to_vec();
            sample.extend([byte, 1, b'v']);
            let record = StoredRecord {
                generation: 9,
                version: 300,
                phase,
                value: Bytes::from_static(b"v"),
                changed_at: Instant::now(),
            };
            let mut packer = RecordPacker::new(&node, 200);
            packer.push(&network, &node, &TableKey::new("t", "k"), &record);
            assert_eq!(packer.finish(), [sample]);
        }

        let summary = emit_summary(&node, [(&network, 7)].into_iter());
        assert_eq!(summary, b"\xc7og\x01\x02\x01a\x01n\0\0\0\0\0\0\0\x07");

        let root = BucketDigest {
            wants_reply: true,
            records: 2,
            hash: 7,
        };
        let owner = OwnerDigest {
            generation: 9,
            buckets: [(Bucket::ROOT, root)].into(),
        };
        let owners = [(node.clone(), owner)].into();
        let digest = emit_digest(&node, true, &[(network, NetworkDigest { owners })].into());
        let sample = b"\xc7og\x01\x03\x01a\x01\x01n\x01\x01a\x09\x01\x01\x01\x02\0\0\0\0\0\0\0\x07";
        assert_eq!(digest, sample);
    }

    #[test]
    fn records_are_packed_into_messages_of_bounded_length() {
        let local_name = NodeName::new("me").unwrap();
        let network = NetworkId::new("n1").unwrap();
        let mut packer = RecordPacker::new(&local_name, 200);
        for i in 0..40u64 {
            let record = StoredRecord {
                generation: 9,
                version: i << 20,
                phase: Phase::Ready,
                value: Bytes::from_static(&[7; 10]),
                changed_at: Instant::now(),
            };
            packer.push(
                &network,
                &local_name,
                &TableKey::new("t", &format!("k{i}")),
                &record,
            );
        }

        let messages = packer.finish();
        assert!(messages.len() > 2 && messages.iter().all(|message| message.len() <= 200));

        let mut keys = Vec::new();
        for message in messages {
            let (from, TableMessage::Records(batches)) = parse(&message).unwrap() else {
                panic!()
            };
            assert_eq!(from, local_name);
            keys.extend(
                batches
                    .into_iter()
                    .flat_map(|batch| batch.records)
                    .map(|record| record.key),
            );
        }
        assert_eq!(keys, (0..40).map(|i| format!("k{i}")).collect::<Vec<_>>());
    }

    proptest! {
        #[test]
        fn parse_never_panics(mut bytes in proptest::collection::vec(any::<u8>(), 0..300), kind in 0u8..5) {
            let _ = parse(&bytes);
            let mut framed = MAGIC.to_vec();
            framed.extend_from_slice(&[VERSION, kind, 1, b'a']);
            framed.append(&mut bytes);
            let _ = parse(&framed);
        }
    }
}
