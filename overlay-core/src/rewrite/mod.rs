//! Changes IP addresses, ports and TCP segment sizes in a frame, and updates its checksums.
//!
//! ```text
//!   client ─▶ [10.0.0.9:40000 → 10.0.0.2:80]  ──── translate ────▶ [10.0.0.9:40000 → 10.0.0.7:8080] ─▶ backend
//!   client ◀─ [10.0.0.2:80 → 10.0.0.9:40000]  ◀─── translate ───── [10.0.0.7:8080 → 10.0.0.9:40000] ◀─ backend
//!   client ◀─ [ICMP error about the first]  ◀─ translate_icmp_error ─ [ICMP error about the second] ◀─ router
//! ```
//!
//! Checksums are updated, not computed again ([RFC 1624]): a damaged packet stays recognisable as
//! damaged, and the cost does not depend on the length of the payload.
//!
//! [RFC 1624]: https://www.rfc-editor.org/rfc/rfc1624

mod icmp_error;
mod mss;
mod packet;
mod translate;
mod translation;

pub use icmp_error::translate_icmp_error;
pub use mss::clamp_mss;
pub use translate::translate;
pub use translation::{TranslateError, Translation};
