//! The clients that observe a fault.

use std::future::Future;
use std::time::Duration;

use anyhow::Result;

use super::results::Outage;
use crate::load::balanced::Balanced;
use crate::load::writers::{Window, Writers};

/// How long the writers are observed before a fault, and after their recovery. It also keeps a silent leader away long
/// enough that its return does not lengthen the fast timers.
const WATCH: Duration = Duration::from_millis(300);

pub(super) enum Clients {
    Direct(Writers),
    Balanced(Balanced),
}

impl Clients {
    pub(super) async fn observe(self, fault: impl Future<Output = Result<()>>) -> Result<Outage> {
        let (mut window, mut outage) = (Window::open(fault).await?, Outage::default());
        match self {
            Self::Direct(writers) => {
                window.extend(&writers, WATCH).await?;
                (outage.downtime, outage.before) = (writers.downtime(window).await?, writers.baseline(window, WATCH));
            }
            Self::Balanced(clients) => outage.balanced = clients.impacts(window, WATCH).await?,
        }
        Ok(outage)
    }
}
