//! Identities of nodes: join tokens, the cluster's certificate authority, TLS configurations.
//!
//! ```text
//!   join token ── digest ──▶ does this manager belong to the right cluster?   (rpc::enrollment)
//!              ── secret ──▶ may the node join, and in which role?            (JoinToken::matches, on a manager)
//!
//!   NodeKey ── csr ──▶ RootCa::sign_csr ── certificate ──▶ NodeIdentity ──▶ tls::server_config, client_config
//!                        CN node id, OU role, O cluster id      └──▶ store::save, store::load
//! ```
//!
//! Every later connection is authenticated in both directions with node certificates of the same
//! cluster. The role in the certificate decides what a peer may do ([`PeerIdentity::require`]).

#[cfg(feature = "manager")]
pub mod ca;
mod data_key;
pub mod identity;
mod node_key;
#[cfg(feature = "unstable")]
pub mod pem_files;
mod sealer;
pub mod store;
pub mod tls;
pub mod token;
mod unlock_key;

#[cfg(feature = "manager")]
pub use ca::{NodeCertificate, RootCa, Validity};
pub(crate) use data_key::DataKey;
#[cfg(feature = "manager")]
pub(crate) use data_key::DataKeyError;
#[cfg(feature = "manager")]
pub use identity::RoleError;
pub use identity::{CertRole, IdentityError, NodeIdentity, PeerIdentity, tls_info};
pub use node_key::{CaError, NodeKey};
pub use tls::TlsError;
#[cfg(feature = "unstable")]
pub use token::TokenError;
pub use token::{CaDigest, JoinToken};
#[cfg(feature = "manager")]
pub use unlock_key::UnlockKey;
#[cfg(feature = "unstable")]
pub use unlock_key::UnlockKeyError;
