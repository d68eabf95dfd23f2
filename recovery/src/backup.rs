//! The backup file, and the creation of a group from one.

mod frame;
mod layout;
mod log;
mod metadata;
mod reader;
mod restore;
mod tail;
mod upload;
mod writer;

pub use log::{format_indexes, IndexError, LogReader};
pub use metadata::{Marks, Metadata, Survivor};
pub use reader::{verify, FileError, FileReader, FileSummary, Item, Prefix};
pub use restore::{Plan, Random, RestoreError, Restored};
pub use writer::FileWriter;
