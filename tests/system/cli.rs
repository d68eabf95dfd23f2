//! The programs, as a user meets them: real processes on a real ZooKeeper.

mod addresses;
mod admin;
mod all_groups;
mod backup;
mod busy;
mod conditional;
mod dev;
mod differential;
mod etcd;
mod forward;
mod health;
mod hosts;
mod interface;
mod leader;
mod logging;
mod monitoring;
mod placement;
mod quota;
mod rate_cap;
mod recipes;
mod refusals;
mod runbook;
mod security;
mod settings;
mod store_admin;
mod tutorial;
