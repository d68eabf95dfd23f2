//! Real nodes in one process, on a real ZooKeeper.

mod ageing;
mod changes;
mod client;
mod durable;
mod election;
mod etcd;
mod executors;
mod groups;
mod health;
mod hosting;
mod kind;
mod level;
mod lives;
mod log_memory;
mod membership;
mod refusals;
mod rejoin;
mod routes;
mod session_ids;
mod spread;
mod store_admin;
mod store_status;
mod typed;
