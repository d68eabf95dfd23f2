//! `bequest task` and `bequest worker`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bequest::etcd::recipes::{Assignment, Pool, TaskInfo};
use tokio::task::JoinSet;
use tracing::Instrument;

use super::connect::{connect, own_name};
use super::supervisor::{End, RestartDelay, Supervisor};
use crate::keys::Keys;
use crate::logging::print;
use crate::options::recipes::{InPool, Supervised, Task, Worker};
use crate::output::{Row, print_list};

/// Linux allows 128 KiB in one environment variable.
const VALUE_BYTES_MAX: usize = 64 << 10;

pub(super) async fn task(command: Task, keys: &Keys) -> Result<()> {
    match command {
        Task::Add { tasks, value, pool } => {
            let bytes = value.len();
            ensure!(
                bytes <= VALUE_BYTES_MAX,
                "--value is too long: bytes={bytes} limit={VALUE_BYTES_MAX}; pass a path"
            );
            let pool = open(pool, keys).await?;
            for task in tasks {
                let added = pool.add_task(&task, value.clone()).await.with_context(|| format!("cannot add {task}"))?;
                print(&if added {
                    format!("added task {task}")
                } else {
                    format!("task {task} exists; nothing changed")
                });
            }
        }
        Task::Remove { tasks, pool } => {
            let pool = open(pool, keys).await?;
            for task in tasks {
                let removed = pool.remove_task(&task).await.with_context(|| format!("cannot remove {task}"))?;
                print(&if removed {
                    format!("removed task {task}")
                } else {
                    format!("no task {task}; nothing changed")
                });
            }
        }
        Task::List { pool, format } => {
            print_list(
                "tasks",
                open(pool, keys).await?.placement().await?.tasks.into_iter().map(task_row),
                format.json,
            );
        }
    }
    Ok(())
}

pub(super) async fn worker(command: Worker, keys: &Keys) -> Result<()> {
    match command {
        Worker::Run { supervised, pool } => run(supervised, pool, keys).await,
        Worker::List { pool, format } => {
            let workers = open(pool, keys).await?.placement().await?.workers.into_iter();
            let rows = workers.map(|worker| Row(vec![("name", worker.name.into()), ("tasks", worker.tasks.into())]));
            print_list("workers", rows, format.json);
            Ok(())
        }
    }
}

async fn open(options: InPool, keys: &Keys) -> Result<Pool> {
    Ok(Pool::new(&connect(options.target, keys).await?, &options.pool)?)
}

fn task_row(task: TaskInfo) -> Row {
    let state = match task.worker {
        None => "waiting",
        Some(_) if task.is_stopping => "stopping",
        Some(_) => "assigned",
    };
    Row(vec![
        ("name", task.name.into()),
        ("state", state.into()),
        ("worker", task.worker.into()),
        ("token", task.token.map(|token| token.to_string()).into()),
        ("value", String::from_utf8_lossy(&task.value).into()),
    ])
}

async fn run(supervised: Supervised, pool: InPool, keys: &Keys) -> Result<()> {
    let supervisor = Arc::new(Supervisor::new(&supervised)?);
    let name = own_name(&supervised.presence);
    let join = async { anyhow::Ok(open(pool, keys).await?.join(&name, supervised.presence.ttl).await?) };
    let mut worker = tokio::select! {
        worker = Box::pin(join) => worker?,
        _ = supervisor.relay.shutdown() => return Ok(()),
    };
    tracing::info!(name, "worker joined");
    let mut tasks = JoinSet::new();
    let result = loop {
        tokio::select! {
            _ = supervisor.relay.shutdown() => break Ok(()),
            Some(_) = tasks.join_next() => {}
            assignment = worker.next() => match assignment {
                Ok(assignment) => {
                    let span = tracing::info_span!("task", name = assignment.task);
                    tasks.spawn(keep_running(supervisor.clone(), assignment).instrument(span));
                }
                Err(error) => break Err(error.into()),
            },
        }
    };
    // Leaving asks every task to stop. The lease is revoked after the last task has stopped.
    worker.leave_after(async { while tasks.join_next().await.is_some() {} }).await;
    result
}

async fn keep_running(supervisor: Arc<Supervisor>, Assignment { task, value, claim, .. }: Assignment) {
    let variables = [("BEQUEST_TASK", task.as_ref()), ("BEQUEST_TASK_VALUE", OsStr::from_bytes(&value))];
    let mut backoff = RestartDelay::new();
    loop {
        let started = Instant::now();
        let (end, _) = supervisor.run(&claim, &variables, std::future::pending::<()>()).await;
        if !matches!(end, End::Exited | End::Unguarded) {
            return;
        }
        let _ = tokio::time::timeout(backoff.after_run_since(started), claim.stopping(supervisor.grace)).await;
    }
}
