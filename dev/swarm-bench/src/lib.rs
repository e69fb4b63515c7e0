//! `swarm-bin bench dataplane`: measures our data planes, Docker's and third-party ones on this
//! computer.
//!
//! ```text
//!  launch        the process that the user started; all others end with it
//!    └─ supervisor    first process of new PID, mount and network namespaces
//!        ├─ testbed: two nodes and two containers per layout, in their own namespaces (layout, testbed)
//!        │     container ─ eth0 ─┐ node ─ eth0 ═ underlay, MTU 1500 ═ eth0 ─ node ┌─ eth0 ─ container
//!        │       client          └─ data plane under test ═══════════════════════─┘          server
//!        ├─ rounds: each round runs every test in every testbed, with a client and a server process (measure, load)
//!        ├─ packet path: nanoseconds per packet in this process (micro)
//!        └─ report: median, minimum and maximum; ratios are computed within a round (report, rows, goals)
//! ```
//!
//! Three benchmarks start whole swarms: `swarm-bin bench mesh` measures published ports,
//! `swarm-bin bench managers` the managers, and `swarm-bin bench faults` what faults of managers
//! cost.
#![forbid(unsafe_code)]

mod args;
mod error;
mod faults;
mod goals;
mod launch;
mod layout;
mod load;
mod managers;
mod measure;
mod mesh;
mod micro;
mod process;
mod report;
mod rows;
mod supervisor;
mod swarms;
mod testbed;
mod tuning;
mod user_plane;

pub use args::{BenchCommand, DataplaneArgs};
pub use error::BenchError;
pub use faults::{FaultsArgs, FaultsRunArgs};
pub use load::LoadArgs;
pub use managers::{ManagersArgs, ManagersRunArgs};
pub use mesh::{MeshArgs, MeshRunArgs};
pub use supervisor::RunArgs;
pub use user_plane::UserPlaneArgs;
