//! The backup file, and the creation of a group from one.

mod frame;
mod layout;
mod metadata;
mod reader;
mod restore;
mod upload;
mod writer;

pub use metadata::{Metadata, Survivor};
pub use reader::{verify, FileError, FileReader, FileSummary, Item, Prefix};
pub use restore::{Plan, Random, RestoreError, Restored};
pub use writer::FileWriter;
