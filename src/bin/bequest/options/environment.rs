//! Environment variables that are empty, unknown or misspelt.

mod empty;

use std::collections::BTreeSet;

use bequest::unstable::endpoint::clean;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

const PREFIX: &str = "BEQUEST";
/// What `run` and `worker run` pass to a command, which may itself call this program.
const PASSED: [&str; 3] = ["BEQUEST_FENCING_TOKEN", "BEQUEST_TASK", "BEQUEST_TASK_VALUE"];

/// Makes `command` treat an empty variable as unset, and keeps the values of all variables out of its help.
pub(super) fn prepare(command: Command) -> Command {
    command.mut_subcommands(prepare).mut_args(|arg| {
        let value = arg.get_env().and_then(|name| std::env::var(name).ok());
        // An empty group name is an error, because the default could be some other service's group.
        if value.is_some_and(|value| clean(&value).is_empty()) && arg.get_id() != "group" {
            arg.env(None)
        } else {
            arg.hide_env_values(true)
        }
    })
}

/// Returns a warning for each setting that has no effect or is ambiguous.
///
/// # Errors
/// If it would be unsafe to continue without one of them.
pub(super) fn check(command: &Command, matches: &ArgMatches) -> Result<Vec<String>, clap::Error> {
    let (_, subcommand_matches) = innermost(command, matches);
    check_all_groups(subcommand_matches)?;
    let mut warnings = empty::check(command, matches)?;
    warnings.extend(check_names(command, matches)?);
    if let Some(warning) = super::cap::unit_warning(subcommand_matches) {
        warnings.push(warning);
    }
    Ok(warnings)
}

/// Refuses `--all-groups` together with the flag `--group`.
///
/// `--all-groups` overrides `BEQUEST_GROUP`. The conflict is not declared to clap, which would refuse the variable too.
fn check_all_groups(matches: &ArgMatches) -> Result<(), clap::Error> {
    let is_all = matches!(matches.try_get_one("all_groups"), Ok(Some(true)));
    if is_all && matches.value_source("group") == Some(ValueSource::CommandLine) {
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, "pass either --group or --all-groups\n"));
    }
    Ok(())
}

/// Returns a warning for each variable that looks like a setting and is not one.
///
/// # Errors
/// If a command would use a default in place of a misspelt variable, because it could change the wrong group. A node
/// starts unless that would give strangers access: the variable may belong to the operator's scripts, or to another release.
fn check_names(command: &Command, matches: &ArgMatches) -> Result<Vec<String>, clap::Error> {
    let unknown = unknown_variables(command);
    let subcommand = matches.subcommand_name().unwrap_or_default();
    let (inner, matches) = innermost(command, matches);
    let is_default =
        |arg: &&Arg| matches!(matches.value_source(arg.get_id().as_str()), None | Some(ValueSource::DefaultValue));
    for arg in inner.get_arguments().chain(command.get_arguments()).filter(is_default) {
        let Some(meant) = variable(arg) else { continue };
        let exposes = empty::exposure(subcommand, arg.get_id().as_str(), matches).is_some();
        let matters = exposes || (subcommand != "serve" && !arg.is_global_set());
        // Such as BEQUEST_HTTP_TOKEN_FILE for BEQUEST_HTTP_TOKENS.
        let extends = |name: &str| exposes && squash(name).starts_with(squash(meant).trim_end_matches('S'));
        let is_meant = |unknown: &&Unknown| matters && (is_typo(&unknown.name, meant) || extends(&unknown.name));
        if let Some(Unknown { name, .. }) = unknown.iter().find(is_meant) {
            let message = format!("unknown environment variable {name:?}; rename it to {meant}, or unset it\n");
            return Err(clap::Error::raw(ErrorKind::UnknownArgument, message));
        }
    }
    Ok(unknown.iter().map(Unknown::warning).collect())
}

/// Returns the innermost subcommand that was given, such as `add` in `member add`, with its matches.
pub(super) fn innermost<'a>(command: &'a Command, matches: &'a ArgMatches) -> (&'a Command, &'a ArgMatches) {
    let inner = matches.subcommand().and_then(|(name, matches)| Some((command.find_subcommand(name)?, matches)));
    match inner {
        Some((command, matches)) => innermost(command, matches),
        None => (command, matches),
    }
}

/// A variable that is set and has no effect.
pub(super) struct Unknown {
    name: String,
    similar: Option<String>,
}

impl Unknown {
    pub(super) fn warning(&self) -> String {
        let remedy = self.similar.as_ref().map_or("see --help".to_owned(), |known| format!("did you mean {known}?"));
        format!("ignoring unknown environment variable {:?}; {remedy}", self.name)
    }
}

pub(super) fn unknown_variables(command: &Command) -> Vec<Unknown> {
    let known: BTreeSet<&str> = all_arguments(command).filter_map(variable).chain(PASSED).collect();
    let names: BTreeSet<String> = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned()).collect();
    // Kubernetes defines NAME_SERVICE_* and NAME_PORT* for every service.
    let services: Vec<&str> = names.iter().filter_map(|name| name.strip_suffix("_SERVICE_HOST")).collect();
    let is_injected = |name: &str| {
        let mut suffixes = services.iter().filter_map(|service| name.strip_prefix(service));
        suffixes.any(|suffix| suffix.starts_with("_SERVICE_") || suffix.starts_with("_PORT"))
    };
    let unknown = |name: &String| {
        // A line such as `BEQUEST_ZK: zk://user:secret=@host` leaves a part of its value in the name.
        let name = name.split(':').next().unwrap_or_default().to_owned();
        let typo = known.iter().find(|known| is_typo(&name, known));
        let squashed = squash(&name);
        let contained = known.iter().filter(|known| squashed.contains(&squash(known)[PREFIX.len()..]));
        let similar = typo.or(contained.max_by_key(|known| known.len())).map(ToString::to_string);
        (typo.is_some() || squashed.starts_with(PREFIX)).then_some(Unknown { name, similar })
    };
    names.iter().filter(|name| !known.contains(name.as_str()) && !is_injected(name)).filter_map(unknown).collect()
}

pub(super) fn all_arguments(command: &Command) -> Box<dyn Iterator<Item = &Arg> + '_> {
    Box::new(command.get_arguments().chain(command.get_subcommands().flat_map(all_arguments)))
}

pub(super) fn variable(arg: &Arg) -> Option<&str> {
    arg.get_env()?.to_str()
}

/// Returns whether `name` differs from `known` only in case, punctuation and at most one other edit.
fn is_typo(name: &str, known: &str) -> bool {
    let name = squash(name);
    let known = squash(known);
    // Compare the lengths first. Each start compares every variable with every setting, and the edit distance is slow.
    let is_of_similar_length = name.len().abs_diff(known.len()) <= 1;
    is_of_similar_length && !name.starts_with("REQUEST") && strsim::osa_distance(&name, &known) <= 1
}

/// Reduces a name to its letters and digits, in upper case, and without a leading `export`.
fn squash(name: &str) -> String {
    let name = name.trim_start().trim_start_matches("export ");
    name.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_uppercase()).collect()
}
