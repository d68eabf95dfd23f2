//! Checks of the manual, the scripts and the documented API. Nothing here starts a node or a server.

mod blocks;
mod build_scripts;
mod faults;
mod readme;
mod setup;
mod surface;
