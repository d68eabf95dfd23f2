//! Store URLs and the store client.

mod location;
