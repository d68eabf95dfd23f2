//! The backup file, and the creation of a group from one.

mod frame;
mod layout;
mod log;
mod metadata;
mod outline;
mod reader;
mod replacement;
mod restore;
mod tail;
mod upload;
mod writer;

pub use log::{IndexError, LogReader, format_indexes};
pub use metadata::{Marks, Metadata, Survivor};
pub use outline::{EtcdSource, Outline};
pub use reader::{FileError, FileReader, FileSummary, Item, Prefix, verify};
pub use replacement::{Conflict, Outlined};
pub use restore::{Plan, Random, Relation, RestoreError, Restored};
pub use writer::FileWriter;
