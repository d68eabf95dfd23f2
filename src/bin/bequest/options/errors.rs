//! Usage errors. Clap quotes the input that it rejects, and that may be a misplaced ZooKeeper address with a password.

use std::borrow::Cow;
use std::error::Error as _;
use std::ffi::OsString;

use bequest::config::StoreLocationError;
use bequest::monitor::Printable;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};

use super::environment::{Unknown, all_arguments, unknown_variables, variable};
use super::values::may_hold_password;

/// Removes possible passwords from `error`, makes control characters visible, and names the variables involved.
pub(super) fn explain(mut error: Error, arguments: &[OsString], command: &Command) -> Error {
    let arguments: Vec<Cow<'_, str>> = arguments.iter().skip(1).map(|argument| argument.to_string_lossy()).collect();
    let mut tips = Vec::new();
    if error.kind() == ErrorKind::MissingRequiredArgument {
        tips.extend(unknown_variables(command).iter().map(Unknown::warning));
    }
    if let Some(name) = source_variable(&error, &arguments, command) {
        tips.push(format!("the value comes from {name}"));
    }
    let quoted = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    if let Some(ContextValue::String(input)) = error.get(quoted) {
        let shown = if error.source().is_some_and(|cause| cause.is::<StoreLocationError>()) {
            // The URL of a store may hold a key or a signature. The cause quotes what is safe.
            "***".to_owned()
        } else if may_hold_password(input) || is_in_split_password(input, &arguments) {
            tips.push("the input is hidden, as it may contain a password; pass the address as --zk 'URL'".to_owned());
            "***".to_owned()
        } else {
            // A usage error has several lines, so its printer could not tell a line break of the input from its own.
            Printable(input).to_string()
        };
        error.insert(quoted, ContextValue::String(shown));
    }
    if !tips.is_empty() {
        // This replaces clap's own tips, which may quote the input too.
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips.into_iter().map(StyledStr::from).collect()));
    }
    error
}

/// Returns whether `input` may be a piece of an address that the shell split at a blank, or clap at an `=`.
fn is_in_split_password(input: &str, arguments: &[Cow<'_, str>]) -> bool {
    let Some(end) = arguments.iter().rposition(|argument| argument.contains('@')) else { return false };
    // A password lies between a colon and the last `@`.
    let Some(start) = arguments[..=end].iter().position(|argument| argument.contains(':')) else { return false };
    let follows_colon = arguments[start + 1..=end].iter().any(|argument| argument.starts_with(input));
    let holds_colon = input.contains(':') && arguments[start].contains(input);
    !input.is_empty() && (follows_colon || holds_colon)
}

/// Returns the variable that supplied a rejected value, unless a flag did.
fn source_variable<'a>(error: &Error, arguments: &[Cow<'_, str>], command: &'a Command) -> Option<&'a str> {
    error.get(ContextKind::InvalidValue)?;
    let ContextValue::String(usage) = error.get(ContextKind::InvalidArg)? else { return None };
    let flag = usage.split(' ').next()?;
    if arguments.iter().any(|argument| argument.split('=').next() == Some(flag)) {
        return None;
    }
    all_arguments(command).find(|arg| arg.get_long() == flag.strip_prefix("--")).and_then(variable)
}
