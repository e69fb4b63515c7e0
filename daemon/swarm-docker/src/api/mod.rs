//! The swarm part of the API, which this node handles without the container engine.
//!
//! [`version`] and [`extract`] parse a request, [`schema`] and [`validate`] check it, one of the
//! [`handlers`] executes it with the state in [`app`], and [`view`] builds the response.

pub(crate) mod app;
pub(crate) mod error;
pub(crate) mod events;
pub(crate) mod extract;
pub(crate) mod filters;
pub(crate) mod handlers;
pub(crate) mod json;
mod own_image;
pub(crate) mod schema;
pub(crate) mod validate;
pub(crate) mod version;
pub mod view;
