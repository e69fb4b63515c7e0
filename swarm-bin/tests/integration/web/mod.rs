//! The web page: who may use it, and what it shows in a real browser.

mod access;
mod browser;
mod daemon_page;
mod demo_page;
mod dense;
mod findings;
mod logs;
mod map;
mod staleness;
