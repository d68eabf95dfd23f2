//! What the port needs from etcd's server. Without that feature, no request is one of its calls.

#[cfg(not(feature = "etcd"))]
pub(super) use absent::{Connection, is_call};
#[cfg(feature = "etcd")]
pub(super) use bequest_etcd::{Connection, is_call};

/// Whether a call waits for a lock or an election, which can take any time.
pub(crate) fn waits_for_others(path: &str) -> bool {
    const ENDINGS: [&str; 4] = ["Lock/Lock", "Election/Campaign", "/lock/lock", "/election/campaign"];
    ENDINGS.iter().any(|ending| path.ends_with(ending)) && is_call(path)
}

#[cfg(not(feature = "etcd"))]
mod absent {
    #[derive(Clone, Default)]
    pub(crate) struct Connection(());

    impl Connection {
        pub(crate) async fn evicted(&self) {
            std::future::pending::<()>().await;
        }
    }

    pub(crate) fn is_call(_path: &str) -> bool {
        false
    }
}
