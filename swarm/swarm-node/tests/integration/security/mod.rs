//! Join tokens, certificates, and connections to managers: which peers are accepted, and the errors
//! of the others.

mod certificates;
mod connections;
mod enrollment;
mod frames;
mod support;
mod tokens;
