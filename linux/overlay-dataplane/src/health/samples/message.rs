//! The control messages of a survey.
//!
//! They share their first byte with the path MTU probes, so the same rules admit them.
//!
//! ```text
//!   0x01 │ kind │ flag │ 5 zero bytes │ survey id (4 bytes) │ body
//! ```

use crate::{Vni, kernel::probe_rules::PATH_MTU_FLAGS};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Message {
    /// Only a full survey is worth the cost of reading the kernel's error counters.
    Open {
        vni: Vni,
        is_full: bool,
    },
    Ready {
        has_network: bool,
    },
    /// A query can overtake samples that take a slower path, so it is only final after a delay.
    Query {
        is_final: bool,
    },
    /// Asks for a report without sending any samples, to learn how much real traffic has arrived.
    Count,
    /// `arrived` has one bit per sample. `received` is the running total of real traffic, if the
    /// kernel has that counter.
    Report {
        is_final: bool,
        arrived: u128,
        checksum_errors: u32,
        received: Option<u64>,
    },
}

impl Message {
    /// Returns the survey's id and the message.
    pub(super) fn parse(payload: &[u8]) -> Option<(u32, Self)> {
        let (header, body) = payload.split_first_chunk::<12>()?;
        let [PATH_MTU_FLAGS, kind, flag, _, _, _, _, _, id @ ..] = *header else {
            return None;
        };

        let flag = flag != 0;
        let message = match kind {
            OPEN => Self::Open {
                vni: Vni::from_be_bytes(*body.first_chunk()?),
                is_full: flag,
            },
            READY => Self::Ready { has_network: flag },
            QUERY => Self::Query { is_final: flag },
            COUNT => Self::Count,
            REPORT => {
                let (arrived, rest) = body.split_first_chunk()?;
                let (checksum_errors, rest) = rest.split_first_chunk()?;
                Self::Report {
                    is_final: flag,
                    arrived: u128::from_be_bytes(*arrived),
                    checksum_errors: u32::from_be_bytes(*checksum_errors),
                    received: rest.first_chunk().copied().map(u64::from_be_bytes),
                }
            }
            _ => return None,
        };
        Some((u32::from_be_bytes(id), message))
    }

    pub(super) fn emit(self, id: u32) -> Vec<u8> {
        let (kind, flag, body) = match self {
            Self::Open { vni, is_full } => (OPEN, is_full, vni.to_be_bytes().to_vec()),
            Self::Ready { has_network } => (READY, has_network, Vec::new()),
            Self::Query { is_final } => (QUERY, is_final, Vec::new()),
            Self::Count => (COUNT, false, Vec::new()),
            Self::Report {
                is_final,
                arrived,
                checksum_errors,
                received,
            } => {
                let mut body = arrived.to_be_bytes().to_vec();
                body.extend(checksum_errors.to_be_bytes());
                body.extend(received.into_iter().flat_map(u64::to_be_bytes));
                (REPORT, is_final, body)
            }
        };

        let mut payload = vec![PATH_MTU_FLAGS, kind, flag.into(), 0, 0, 0, 0, 0];
        payload.extend(id.to_be_bytes());
        payload.extend(body);
        payload
    }
}

// Kinds 1 and 2 belong to path MTU discovery.
const OPEN: u8 = 3;
const READY: u8 = 4;
const QUERY: u8 = 5;
const REPORT: u8 = 6;
const COUNT: u8 = 7;
