//! `bequest access`: shows or records whom a cluster admits.

use anyhow::Result;

use crate::keys::Keys;
use crate::logging::print;
use crate::options::Access;

pub(crate) async fn access(Access { access, cluster }: Access, keys: &Keys) -> Result<()> {
    let admin = keys.admin(&cluster.zk).await?;
    let Some(access) = access else {
        print(&admin.access().await?.map_or_else(|| "unrecorded".to_owned(), |access| access.to_string()));
        return Ok(());
    };
    print(&if admin.set_access(access).await? {
        format!("recorded the cluster as {access}")
    } else {
        format!("the cluster is already recorded as {access}; nothing changed")
    });
    Ok(())
}
