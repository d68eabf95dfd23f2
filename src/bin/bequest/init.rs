//! `bequest init`: chooses a group's limits and creates it.

use anyhow::{bail, ensure, Result};
use bequest::{zookeeper_heap_bytes, BootstrapError, Bootstrapped, Limits};

use crate::logging::print;
use crate::options::{format_size, Init};

/// What `zkServer.sh` uses unless `ZK_SERVER_HEAP` is set.
const DEFAULT_HEAP_MIB: u64 = 1000;

pub(crate) async fn init(options: Init) -> Result<()> {
    let limits = limits(&options)?;
    let (group, voters) = (&options.place.group, options.voters.concat());
    let outcome = match bequest::bootstrap(&options.place.zk, group, &voters, limits.clone()).await {
        Err(BootstrapError::OtherLimits { found: Some(found), .. }) => bail!(
            "group has other limits: name={group} given=\"{}\" found=\"{}\"; limits cannot be changed, so pass the \
             existing ones or choose another group name. The existing group needs a ZooKeeper heap of {} MiB",
            as_flags(&limits),
            as_flags(&found),
            heap_mib(&found)
        ),
        outcome => outcome?,
    };
    // Scripts distinguish the outcomes by this line.
    print(&match outcome {
        Bootstrapped::Created => format!("group {group} is created, with nodes {voters:?}"),
        Bootstrapped::AlreadyThere => format!("group {group} is there already, with nodes {voters:?}; nothing changed"),
    });
    let heap = heap_mib(&limits);
    print(&format!("limits: {}", as_flags(&limits)));
    print(&format!("ZooKeeper heap: every server needs {heap} MiB for this group (-Xmx{heap}m)"));
    if options.zk_heap.is_none() && heap > DEFAULT_HEAP_MIB {
        print(&format!(
            "ZooKeeper's default heap is {DEFAULT_HEAP_MIB} MiB. Raise it, or create a smaller group with --zk-heap SIZE."
        ));
    }
    Ok(())
}

/// Takes each limit from its flag, else from the heap size, else from the defaults.
fn limits(options: &Init) -> Result<Limits> {
    let base = options.zk_heap.map_or(Ok(bequest::default_limits()), bequest::limits_for_zookeeper_heap)?;
    let limits = Limits {
        wal_bytes: options.wal_bytes.unwrap_or(base.wal_bytes),
        wal_segments: options.wal_segments.unwrap_or(base.wal_segments),
        state_bytes: options.state_bytes.unwrap_or(base.state_bytes),
    };
    if let Some(heap) = options.zk_heap {
        ensure!(
            zookeeper_heap_bytes(&limits) <= heap,
            "limits do not fit in --zk-heap {}: {} need {} MiB; raise the heap or lower a limit. These fit: {}",
            format_size(heap),
            as_flags(&limits),
            heap_mib(&limits),
            as_flags(&base)
        );
    }
    Ok(limits)
}

fn heap_mib(limits: &Limits) -> u64 {
    zookeeper_heap_bytes(limits).div_ceil(1 << 20)
}

fn as_flags(limits: &Limits) -> String {
    let (state, wal) = (format_size(limits.state_bytes), format_size(limits.wal_bytes));
    format!("--state-bytes {state} --wal-bytes {wal} --wal-segments {}", limits.wal_segments)
}
