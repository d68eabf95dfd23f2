//! Real nodes in one process, on a real ZooKeeper. Tests with many groups use bare [`cores`] instead.

mod ageing;
mod changes;
mod client;
mod compat;
mod cores;
mod durable;
mod early_snapshots;
mod election;
mod etcd;
mod executors;
mod groups;
mod health;
mod level;
mod lives;
mod log_memory;
mod membership;
mod offload;
mod rate_cap;
mod refusals;
mod rejoin;
mod snapshot_speed;
mod spread;
mod store_admin;
mod store_status;
mod typed;
