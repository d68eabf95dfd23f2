//! TLS and authentication on real processes.

mod access;
mod certificates;
mod clients;
mod embedded;
mod etcd;
mod files;
mod formats;
mod gateway;
mod kerberos;
mod monitoring;
mod moving;
mod pages;
mod peers;
mod private;
mod raw;
mod revocation;
mod secret;
mod setup;
mod zookeeper;
