//! Compatibility with the releases: the stored data of each opens whole, and nodes of the last run beside current ones.

mod archive;
mod embedded;
mod served;
mod upgrade;
