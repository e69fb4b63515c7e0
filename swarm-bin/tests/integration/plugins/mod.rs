//! The CNI and netavark plugins against real daemons, and the commands that their users need.

mod cni;
mod commands;
mod failures;
mod host;
mod install;
mod netavark;
mod replay;
