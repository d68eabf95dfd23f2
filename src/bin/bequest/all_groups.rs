//! `--all-groups`: runs a command for one group after another, and reports each of them.

use anyhow::{Error, Result, anyhow, ensure};
use bequest::admin::{Admin, AdminError, BootstrapError};
use bequest::backup::{BackupError, ExportError, RestoreError};
use tracing::Instrument;

use crate::logging::print;
use crate::output::{Row, print_list};

/// Returns the names of the cluster's groups. Fails if there are none, because a script would take a command that did
/// nothing for a success.
pub(crate) async fn names(admin: &Admin) -> Result<Vec<String>> {
    let names = admin.group_names().await?;
    ensure!(!names.is_empty(), "the cluster has no groups; check the ZooKeeper path");
    Ok(names)
}

/// Runs `action` for every group and prints a row for each. Then fails if `action` failed for any group.
///
/// `outcome` begins the summary line, as in "restored 3 of 4 groups".
pub(crate) async fn run(
    names: &[String],
    outcome: &str,
    is_json: bool,
    action: impl AsyncFn(&str) -> Result<Row>,
) -> Result<()> {
    let mut rows = Vec::new();
    let mut failed = Vec::new();
    let mut is_unreachable = false;
    for name in names {
        // Skip the remaining groups once ZooKeeper is unreachable, or each of them would wait for its own timeout.
        let result = if is_unreachable {
            Err(anyhow!("not attempted, because zookeeper did not answer"))
        } else {
            Box::pin(action(name)).instrument(tracing::warn_span!("group", name)).await
        };
        let row = match result {
            Ok(row) => row,
            Err(error) => {
                if is_no_answer(&error) {
                    is_unreachable = true;
                }
                failed.push(name);
                Row(vec![("name", name.as_str().into()), ("error", format!("{error:#}").into())])
            }
        };
        if is_json {
            rows.push(row);
        } else {
            print(&row.text());
        }
    }
    if is_json {
        print_list("groups", rows.into_iter(), true);
    } else {
        print(&format!("{outcome} {} of {} groups", names.len() - failed.len(), names.len()));
    }
    ensure!(
        failed.is_empty(),
        "{} of {} groups failed: first={}; fix the reported errors, then repeat the command",
        failed.len(),
        names.len(),
        failed[0]
    );
    Ok(())
}

fn is_no_answer(error: &Error) -> bool {
    matches!(error.downcast_ref(), Some(BackupError::Bootstrap(BootstrapError::NoAnswer { .. })))
        || matches!(admin_error(error), Some(AdminError::NoAnswer { .. }))
}

/// Returns the [`AdminError`] that `error` is or wraps.
pub(crate) fn admin_error(error: &Error) -> Option<&AdminError> {
    match error.downcast_ref() {
        Some(BackupError::Export(ExportError::Admin(cause)) | BackupError::Restore(RestoreError::Admin(cause))) => {
            Some(cause)
        }
        _ => error.downcast_ref(),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn only_an_unreachable_zookeeper_ends_the_attempts() {
        let tried = RefCell::new(String::new());
        let action = async |name: &str| {
            tried.borrow_mut().push_str(name);
            let cause = match name {
                "a" => AdminError::Restoring { name: name.to_owned() },
                "c" => AdminError::NoAnswer { address: String::new(), last: String::new() },
                _ => return Ok(Row(Vec::new())),
            };
            Err(BackupError::Export(cause.into()).into())
        };
        let error = run(&["a", "b", "c", "d"].map(String::from), "done", true, action).await.expect_err("failures");
        assert!(error.to_string().starts_with("3 of 4 groups failed: first=a;"), "{error}");
        assert_eq!(*tried.borrow(), "abc");
    }
}
