//! TLS and authentication on real processes.

mod certificates;
mod clients;
mod embedded;
mod etcd;
mod files;
mod formats;
mod gateway;
mod kerberos;
mod monitoring;
mod peers;
mod raw;
mod setup;
mod zookeeper;
