//! Helpers for the programs that test and benchmark nodes: a data folder, signal handling, and text for reports.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tokio::signal::unix::{SignalKind, signal};

use crate::error::{Error, file_error};

const PRIVATE: u32 = 0o700;

/// Creates the private folder for a run's data. Returns its path, and whether it is a temporary folder for this run alone.
///
/// `given` must be empty or not exist yet, because a run begins with empty disks.
///
/// # Errors
/// If the folder cannot be created, or is not empty.
pub fn data_folder(program: &str, given: Option<&Path>) -> Result<(PathBuf, bool), Error> {
    if let Some(dir) = given {
        if std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(Error::NotEmpty { dir: dir.to_owned() });
        }
        std::fs::create_dir_all(dir).map_err(file_error("make (check --dir)", dir))?;
        // Only the owner can change the mode of an existing folder.
        let _ = std::fs::set_permissions(dir, Permissions::from_mode(PRIVATE));
        // The path must be absolute, because children have other working directories.
        return Ok((dir.canonicalize().map_err(file_error("find (check --dir)", dir))?, false));
    }
    let dir =
        tempfile::Builder::new().prefix(&format!("{program}-")).permissions(Permissions::from_mode(PRIVATE)).tempdir();
    let dir = dir.map_err(file_error("make a folder (name one by --dir) in", &std::env::temp_dir()))?;
    Ok((dir.keep(), true))
}

/// Completes when the program receives SIGINT or SIGTERM.
pub async fn interruption() {
    match signal(SignalKind::terminate()) {
        Ok(mut terminate) => tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
        },
        Err(_) => {
            // Without that handler, SIGTERM's default action ends this process.
            let _ = tokio::signal::ctrl_c().await;
        }
    }
}

/// The shell command that repeats this process's run: its own arguments, with the seed that it has used. Passwords
/// are masked.
#[must_use]
pub fn repeat_command(program: &str, seed: u64) -> String {
    let arguments = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
    command_with_seed(program, arguments, seed)
}

/// Leaves out `--dir`, because the earlier run has filled that folder.
fn command_with_seed(program: &str, mut arguments: impl Iterator<Item = String>, seed: u64) -> String {
    let mut words = vec![program.to_owned()];
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--" => break,
            "--seed" | "--dir" => drop(arguments.next()),
            _ if argument.starts_with("--seed=") || argument.starts_with("--dir=") => {}
            _ => words.push(argument),
        }
    }
    words.extend(["--seed".to_owned(), seed.to_string()]);
    let passed_on: Vec<String> = arguments.collect();
    if !passed_on.is_empty() {
        words.push("--".to_owned());
        words.extend(passed_on);
    }
    // Quoting can change a password's text, so the masking comes first.
    let masked: Vec<String> = words.iter().map(|word| crate::password::redact(word, [word.clone()])).collect();
    shlex::try_join(masked.iter().map(String::as_str)).expect("a process's arguments hold no NUL")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_that_repeats_a_run_keeps_every_option_but_the_folder() {
        let repeat = |arguments: &[&str]| command_with_seed("torture", arguments.iter().map(|it| (*it).to_owned()), 7);
        assert_eq!(repeat(&[]), "torture --seed 7");
        assert_eq!(repeat(&["--seed", "7", "--minutes", "4", "--dir=old"]), "torture --minutes 4 --seed 7");
        assert_eq!(
            repeat(&["--dir", "old", "--report", "my $report.html", "--seed=7", "--", "--dir", "x"]),
            "torture --report 'my $report.html' --seed 7 -- --dir x"
        );
    }

    #[test]
    fn the_command_that_repeats_a_run_has_no_password() {
        let arguments = ["--zk", "zk://demo:it's$ecret@host:1/a", "--", "--zk=zk://demo:hunter2@host:1/a"];
        assert_eq!(
            command_with_seed("rebirth", arguments.into_iter().map(str::to_owned), 7),
            "rebirth --zk 'zk://demo:***@host:1/a' --seed 7 -- '--zk=zk://demo:***@host:1/a'"
        );
    }

    #[test]
    fn a_folder_that_holds_something_is_left_alone() {
        let scratch = tempfile::tempdir().expect("a directory");
        let fresh = scratch.path().join("deep/fresh");
        let (dir, own) = data_folder("test", Some(&fresh)).expect("made");
        assert!(dir.is_dir() && !own, "{dir:?}");
        std::fs::write(dir.join("kept"), "x").expect("writable");
        let refused = data_folder("test", Some(&fresh)).expect_err("not empty").to_string();
        assert!(refused.contains("fresh") && refused.contains("--dir"), "{refused}");
    }
}
