//! `bequest init`: creates a group.

use anyhow::{Result, bail};
use bequest::Limits;
use bequest::admin::{Admin, BootstrapError, Bootstrapped, GroupBuilder, GroupInfo};
use bequest::security::ClusterAccess;
use bequest::unstable::with_limits_between;

use crate::keys::Keys;
use crate::limits::{self, Snapshots, as_flags};
use crate::logging::print;
use crate::options::{Api, Init};
use crate::store;

/// The heap that `zkServer.sh` uses unless `ZK_SERVER_HEAP` is set.
const DEFAULT_HEAP_MIB: u64 = 1000;

pub(crate) async fn init(options: Init, keys: &Keys) -> Result<()> {
    let group = &options.place.group;
    let store = options.snapshot_store.as_deref();
    let snapshots = Snapshots::of(store);
    let limits = limits::choose(&options.limits, snapshots.default_limits(), snapshots)?;
    let builder = describe(&options, limits)?;
    let admin = keys.admin(&options.place.cluster.zk).await?.insecure(options.access.insecure);
    // Scripts distinguish the outcomes by the first line.
    let heap_mib = match admin.create(builder).await {
        Ok(Bootstrapped::Created) => {
            print(&format!("group {group} is created, with nodes {:?}", options.voters.concat()));
            if built_in(&options).is_none() {
                let api = &options.api;
                print(&format!(
                    "Only a service with the API label {api} can join it. `bequest serve` runs kv or etcd."
                ));
            }
            let GroupInfo { limits, .. } = admin.group(group).await?;
            store::report_settings(store, &limits);
            snapshots.heap_mib(&limits)
        }
        Ok(Bootstrapped::AlreadyThere) => report_existing(&admin, &options).await?,
        Err(BootstrapError::OtherLimits { given, found: Some(found), .. }) => bail!(
            "group has other limits: name={group} given=\"{}\" found=\"{}\"; pass the existing ones, or change them \
             with `bequest group limits`. The existing group needs a ZooKeeper heap of {} MiB",
            as_flags(&given),
            as_flags(&found),
            existing_snapshots(&admin, group).await.heap_mib(&found)
        ),
        Err(BootstrapError::OtherApi { found, .. }) => bail!(
            "group has another API: name={group} given={} found={}; pass the existing one with --api, or choose another \
             --group. A group's API cannot change",
            options.api,
            found.as_deref().unwrap_or("kv or application (no label)")
        ),
        Err(error) => return Err(error.into()),
    };
    let heap_mib = limits::report_cluster(&admin, group, heap_mib, &options.limits).await;
    if options.limits.zk_heap.is_none() && heap_mib > DEFAULT_HEAP_MIB {
        print(&format!(
            "ZooKeeper's default heap is {DEFAULT_HEAP_MIB} MiB. Raise it, or create a smaller group with --zk-heap SIZE."
        ));
    }
    Ok(())
}

/// Returns the built-in API that `--api` names, or `None` for the label of a service that embeds the library.
fn built_in(options: &Init) -> Option<Api> {
    [Api::KeyValue, Api::Etcd].into_iter().find(|api| options.api.eq_ignore_ascii_case(api.name()))
}

/// Describes the group to create. The creation may lower those of `limits` that no flag has set.
fn describe(options: &Init, limits: Limits) -> Result<GroupBuilder> {
    let group = &options.place.group;
    let voters = options.voters.concat();
    let mut builder = match built_in(options) {
        Some(Api::KeyValue) => GroupBuilder::new(group, &voters),
        None if strsim::osa_distance(&options.api.to_lowercase(), Api::Etcd.name()) == 1 => {
            bail!("--api {:?} looks like a misspelt etcd; correct it, or use Admin::create for that label", options.api)
        }
        None => GroupBuilder::new(group, &voters).api(&options.api),
        Some(Api::Etcd) => {
            limits::check_for_etcd(&limits)?;
            bequest::etcd::group_builder(group, &voters)
        }
    };
    for (node, priority) in options.priorities.iter().flatten() {
        builder = builder.priority(*node, *priority);
    }
    if let Some(url) = &options.snapshot_store {
        builder = builder.snapshot_store(url);
    }
    let min = limits::given_or(&options.limits, &Limits::default());
    Ok(with_limits_between(builder.compression(options.compression), min, limits))
}

/// Returns where an existing group keeps its snapshots. It may have moved to a store that the options do not name.
async fn existing_snapshots(admin: &Admin, group: &str) -> Snapshots {
    Snapshots::of(admin.group(group).await.ok().and_then(|group| group.snapshot_store).as_deref())
}

/// Prints the settings, which may have changed since the group was created. Returns the heap that they need, in MiB.
async fn report_existing(admin: &Admin, Init { place, compression, access, .. }: &Init) -> Result<u64> {
    let GroupInfo { name, members, limits, snapshot_store, is_compressed, retirement, .. } =
        admin.group(&place.group).await?;
    print(&format!("group {name} is there already, with nodes {members:?}; nothing changed"));
    if let Some(cause) = retirement {
        print(&format!("It is retired: {cause}."));
    }
    if access.insecure && admin.access().await? != Some(ClusterAccess::Insecure) {
        print(
            "--insecure applies only to a new cluster. To admit everybody to this one, run `bequest access insecure`.",
        );
    }
    if is_compressed && !compression {
        print("It stays compressed.");
    }
    store::report(admin, &name, snapshot_store.as_deref(), &limits).await;
    Ok(Snapshots::of(snapshot_store.as_deref()).heap_mib(&limits))
}
