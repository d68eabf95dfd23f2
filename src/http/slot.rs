//! The client of routes that are served before the join.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use super::HttpError;

/// Passes the result of a join to routes that were set before it. Clones share the content.
///
/// `T` is a client of any kind, or your own type that holds one.
pub struct ClientSlot<T>(Arc<RwLock<Option<Arc<T>>>>);

impl<T> ClientSlot<T> {
    /// Returns an empty slot.
    pub fn new() -> Self {
        Self(Arc::default())
    }

    /// Gives `client` to all later requests. Call it after every join, because the clients of an earlier one keep failing.
    pub fn set(&self, client: T) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(client));
    }

    /// Returns the client that was set last.
    ///
    /// # Errors
    /// Status 503 while the slot is empty.
    pub fn get(&self) -> Result<Arc<T>, HttpError> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone().ok_or_else(HttpError::starting)
    }
}

impl<T> Default for ClientSlot<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Clone for ClientSlot<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> fmt::Debug for ClientSlot<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ClientSlot").field("is_set", &self.get().is_ok()).finish()
    }
}
