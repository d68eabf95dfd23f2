//! Security settings that are empty, as a template leaves them when its own variable is missing.

use std::ffi::OsStr;

use bequest::config::Address;
use bequest::unstable::endpoint::clean;
use clap::error::ErrorKind;
use clap::{ArgMatches, Command, Error};

use super::{innermost, variable};

/// Each security option by its ID, and what happens without it.
const OPTIONS: [(&[&str], &str); 14] = [
    (&["secret_file"], "nothing is derived from a secret"),
    (&["http_names"], "the client port has no further names"),
    (&["admit_anonymous"], "clients without TLS or credentials are not admitted beside others"),
    (&["http_tokens"], "the client port accepts no token"),
    (&["http_client_ca"], "the client port accepts no client certificate"),
    (&["http_cert", "http_key"], "the client port is not encrypted"),
    (&["peer_cert", "peer_key", "peer_ca"], "peers use the keys that they register"),
    (&["zk_credentials", "previous_credentials"], "no credentials are read from a file"),
    (&["zk_kerberos"], "Kerberos is used only if ZooKeeper requires it"),
    (&["zk_follow_reconfig"], "servers that replace the configured ones are dialled"),
    (&["zk_ca"], "connections to ZooKeeper are not encrypted"),
    (&["cacert"], "connections to the nodes are not encrypted"),
    (&["zk_cert", "zk_key", "cert", "key"], "no client certificate is presented"),
    (&["token_file"], "no token is sent"),
];

/// Returns a warning for each security variable of the command that is empty, and for each one that `dev` ignores.
///
/// # Errors
/// If a flag is empty, or an empty variable would give strangers access.
pub(super) fn check(root: &Command, matches: &ArgMatches) -> Result<Vec<String>, Error> {
    let subcommand = matches.subcommand_name().unwrap_or_default();
    if subcommand == "dev" {
        return Ok(ignored_by_dev(root));
    }
    let (command, matches) = innermost(root, matches);
    let refuse = |message: String| Err(Error::raw(ErrorKind::InvalidValue, message + "\n"));
    let mut warnings = Vec::new();
    for arg in command.get_arguments().chain(root.get_arguments()) {
        let id = arg.get_id().as_str();
        let Some(effect) = effect_of_omitting(id) else { continue };
        let kind = match id {
            "zk_kerberos" => "a service name",
            "zk_follow_reconfig" | "admit_anonymous" => "true or false",
            "http_names" => "a list of names",
            _ => "a file",
        };
        let empty_variable = variable(arg).filter(|name| std::env::var_os(name).is_some_and(|value| is_empty(&value)));
        match (value(matches, id), empty_variable) {
            (Some(value), _) if is_empty(value) => {
                return refuse(format!("--{} is empty; pass {kind}, or omit the flag", id.replace('_', "-")));
            }
            (None, Some(name)) => match exposure(subcommand, id, matches) {
                Some(exposure) => {
                    return refuse(format!(
                        "{name} is empty, so {exposure}; set it to {kind}, or unset it to accept that"
                    ));
                }
                None => warnings.push(format!("{name} is empty, so {effect}; set it to {kind}, or unset it")),
            },
            _ => {}
        }
    }
    Ok(warnings)
}

/// Returns the access that strangers get if the option `id` is omitted, or `None` if omitting it only deserves a
/// warning.
pub(super) fn exposure(subcommand: &str, id: &str, matches: &ArgMatches) -> Option<&'static str> {
    let lacks = |id| value(matches, id).is_none();
    let address = || value(matches, "zk")?.to_str()?.parse::<Address>().ok();
    match id {
        "secret_file" if ["init", "serve", "restore"].contains(&subcommand) => {
            Some("the cluster's secret would not be used")
        }
        _ if !lacks("secret_file") => None,
        "http_tokens" | "http_client_ca" if lacks("http_tokens") && lacks("http_client_ca") => {
            Some("anyone who reaches the client port could read and write")
        }
        "zk_credentials" | "zk_kerberos" if ["init", "serve", "restore"].contains(&subcommand) => {
            let is_anonymous = lacks("zk_credentials") && lacks("zk_kerberos") && address()?.credentials.is_none();
            is_anonymous.then_some("anyone who reaches ZooKeeper could change new znodes")
        }
        _ => None,
    }
}

fn ignored_by_dev(root: &Command) -> Vec<String> {
    let serve_arguments = root.find_subcommand("serve").into_iter().flat_map(Command::get_arguments);
    let arguments = serve_arguments.chain(root.get_arguments());
    let names = arguments.filter(|arg| effect_of_omitting(arg.get_id().as_str()).is_some()).filter_map(variable);
    let names = names.filter(|name| std::env::var_os(name).is_some());
    names.map(|name| format!("ignoring {name}: this cluster is on loopback, without TLS or authentication")).collect()
}

fn effect_of_omitting(id: &str) -> Option<&'static str> {
    OPTIONS.iter().find(|(ids, _)| ids.contains(&id)).map(|(_, effect)| *effect)
}

fn value<'a>(matches: &'a ArgMatches, id: &str) -> Option<&'a OsStr> {
    matches.try_get_raw(id).ok()??.next()
}

fn is_empty(value: &OsStr) -> bool {
    value.to_str().is_some_and(|text| clean(text).is_empty())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::super::all_arguments;
    use super::*;
    use crate::options::Options;

    #[test]
    fn every_security_option_is_listed() {
        let command = Options::command();
        let is_security =
            |arg: &&clap::Arg| arg.get_help_heading().is_some_and(|heading| heading.ends_with("security"));
        let ids: Vec<_> = all_arguments(&command).filter(is_security).map(|arg| arg.get_id().as_str()).collect();
        assert!(ids.len() >= 15 && ids.iter().all(|id| effect_of_omitting(id).is_some()), "{ids:?}");
    }
}
