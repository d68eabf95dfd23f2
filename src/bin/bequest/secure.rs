//! `bequest secure`: restricts a cluster's znodes to the current ZooKeeper credentials.

use anyhow::Result;
use bequest::config::Address;

use crate::keys::Keys;
use crate::logging::print;
use crate::options::Secure;

pub(crate) async fn secure(options: Secure, keys: &Keys) -> Result<()> {
    let address: Address = options.cluster.zk.parse()?;
    let report = keys.admin(&options.cluster.zk).await?.secure(options.previous_credentials.as_deref()).await?;
    print(&format!("secured {address}: checked={} changed={}", report.checked, report.changed));
    if !report.nodes_with_other_credentials.is_empty() {
        print(&format!(
            "not finished: nodes {:?} still give other credentials access to new znodes; remove those credentials from \
             the nodes, then repeat this command",
            report.nodes_with_other_credentials
        ));
    }
    if report.is_root_shared {
        tracing::warn!(
            path = address.chroot,
            "the cluster's root has children of other applications, so its ACL was not changed; restrict it by hand"
        );
    }
    Ok(())
}
