//! `bequest move`.

use anyhow::{Context, Result};
use bequest::Admin;
use bequest::backup::{MoveJob, Moved};

use super::until_signal;
use crate::all_groups;
use crate::keys::Keys;
use crate::logging::print;
use crate::options::Move;
use crate::output::Row;

pub(crate) async fn move_group(options: Move, keys: &Keys) -> Result<()> {
    let Move { place, to, format, .. } = &options;
    let work = async {
        let from = keys.admin(&place.cluster.zk).await?;
        let to = keys.admin(to).await.context("cannot use --to")?.insecure(options.access.insecure);
        if options.all_groups {
            let action = async |name: &str| Ok(describe(&run(&options, name, &from, &to).await?));
            return all_groups::run(&all_groups::names(&from).await?, "moved", format.json, action).await;
        }
        let moved = run(&options, &place.group, &from, &to).await?;
        let row = describe(&moved);
        if format.json {
            print(&row.json().to_string());
        } else if moved.was_complete {
            print(&format!("already moved; nothing changed: {}", row.text()));
        } else {
            print(&format!("moved: {}", row.text()));
            print("The old group is retired. Start the nodes with the new address, once all their groups have moved.");
        }
        Ok(())
    };
    until_signal(work, "repeat the command to finish the move").await
}

async fn run(options: &Move, name: &str, from: &Admin, to: &Admin) -> Result<Moved> {
    let mut job = MoveJob::new(name)
        .epoch(options.epoch)
        .zk_bytes_per_second(options.cap.zk_bytes_per_second)
        .zk_transactions_per_second(options.cap.zk_transactions_per_second);
    if let Some(url) = &options.snapshot_store {
        job = job.snapshot_store(url);
    }
    Ok(job.run(from, to).await?)
}

fn describe(Moved { group, epoch, was_complete, .. }: &Moved) -> Row {
    Row(vec![
        ("name", group.name.clone().into()),
        ("members", group.members.clone().into()),
        ("epoch", (*epoch).into()),
        ("uuid", group.uuid.to_string().into()),
        ("snapshot_store", group.snapshot_store.clone().into()),
        ("changed", (!was_complete).into()),
    ])
}
