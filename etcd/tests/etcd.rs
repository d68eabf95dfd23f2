//! etcd's API in one process. These tests need neither ZooKeeper nor etcd.

mod router;
mod store;
