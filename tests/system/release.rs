//! Compatibility with the released commit e0cc4cf: its stored data opens whole, and its nodes run beside current ones.

mod fixture;
mod upgrade;
mod workload;
