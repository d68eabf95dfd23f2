//! `bequest completions`: prints a shell's completion script.

use std::io::Write;
use std::process::ExitCode;

use clap::CommandFactory;
use clap_complete::Shell;

use crate::options::Options;

pub(crate) fn completions(shell: Shell) -> ExitCode {
    // Generate into a buffer, because the generator panics if a write fails, for example on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Options::command(), "bequest", &mut script);
    let _ = std::io::stdout().write_all(&script);
    ExitCode::SUCCESS
}
