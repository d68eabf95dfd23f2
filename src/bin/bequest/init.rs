//! `bequest init`: creates a group.

use anyhow::{bail, Result};
use bequest::admin::{Admin, BootstrapError, Bootstrapped, GroupBuilder, GroupInfo};
use bequest::unstable::with_limits_between;
use bequest::Limits;

use crate::limits::{self, as_flags, Snapshots};
use crate::logging::print;
use crate::options::{Api, Init, Level};
use crate::store;

/// The heap that `zkServer.sh` uses unless `ZK_SERVER_HEAP` is set.
const DEFAULT_HEAP_MIB: u64 = 1000;

pub(crate) async fn init(options: Init) -> Result<()> {
    let group = &options.place.group;
    let store = options.snapshot_store.as_deref();
    let snapshots = Snapshots::of(store);
    let limits = limits::choose(&options.limits, snapshots.default_limits(), snapshots)?;
    let builder = describe(&options, limits)?;
    let admin = Admin::connect(&options.place.cluster.zk).await?;
    // Scripts distinguish the outcomes by the first line.
    let heap_mib = match admin.create(builder).await {
        Ok(Bootstrapped::Created) => {
            print(&format!("group {group} is created, with nodes {:?}", options.voters.concat()));
            if built_in(&options).is_none() {
                let api = &options.api;
                print(&format!("Only a service with the API label {api} can join it. `bequest serve` runs kv or etcd."));
            }
            let GroupInfo { limits, is_compressed, .. } = admin.group(group).await?;
            if is_compressed {
                print("It is compressed, so nodes and tools of release 0.1.5 and earlier cannot read it.");
            } else if matches!(options.level, Level::Two) && options.compression {
                print("It is not compressed, because a member may run an older release. After upgrading, run `bequest group compress`.");
            }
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
    if let (Level::Two, Some(Api::Etcd)) = (options.level, built_in(options)) {
        limits::check_for_etcd(&limits)?;
    }
    let mut builder = match (options.level, built_in(options), &options.snapshot_store) {
        (Level::One, Some(Api::Etcd) | None, _) => {
            bail!("--api {} needs a group of level 2; omit --level 1", options.api)
        }
        (Level::One, _, Some(_)) => bail!("--snapshot-store needs a group of level 2; omit --level 1"),
        (Level::One, Some(Api::KeyValue), None) => GroupBuilder::new(group, &voters).level(1),
        (Level::Two, Some(Api::KeyValue), _) => GroupBuilder::new(group, &voters),
        (Level::Two, None, _) if strsim::osa_distance(&options.api.to_lowercase(), Api::Etcd.name()) == 1 => {
            bail!("--api {:?} looks like a misspelt etcd; correct it, or use Admin::create for that label", options.api)
        }
        (Level::Two, None, _) => GroupBuilder::new(group, &voters).api(&options.api),
        (Level::Two, Some(Api::Etcd), _) => bequest::etcd::group_builder(group, &voters),
    };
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
async fn report_existing(admin: &Admin, Init { place, level: wanted, compression, .. }: &Init) -> Result<u64> {
    let GroupInfo { name, members, level, limits, snapshot_store, is_compressed, .. } =
        admin.group(&place.group).await?;
    print(&format!("group {name} is there already, with nodes {members:?}; nothing changed"));
    match (wanted, level) {
        (Level::Two, 1) => print("It stays at level 1. To change its members or limits, run `bequest upgrade` first."),
        (Level::One, 2..) => print(&format!("It stays at level {level}. Nodes that only support level 1 cannot join.")),
        _ => {}
    }
    if is_compressed && !compression {
        print("It stays compressed. Release 0.1.5 and earlier cannot read it.");
    }
    store::report(admin, &name, snapshot_store.as_deref(), &limits).await;
    Ok(Snapshots::of(snapshot_store.as_deref()).heap_mib(&limits))
}
