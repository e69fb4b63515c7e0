//! The web page: who may use it, and what it shows in a real browser.

mod access;
mod browser;
mod demo_page;
mod map;
