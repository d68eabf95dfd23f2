//! ZooKeeper survives a group when it is sized and configured as documented.

mod heap;
mod store;
mod timeouts;
mod zoo_cfg;

type TestResult<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;
