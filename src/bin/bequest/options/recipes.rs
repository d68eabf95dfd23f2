//! Options of the coordination commands, which are clients of an etcd group.

use std::ffi::OsString;
use std::time::Duration;

use bequest::etcd::client::parse_endpoint;
use bequest::etcd::recipes::{check_name, check_ttl};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};

use super::ClientSecurity;
use super::admin::Format;
use super::time::duration;
use super::values;

#[derive(Subcommand)]
pub(crate) enum Recipe {
    /// Keep a command running on one of several hosts. It gets a fencing token in BEQUEST_FENCING_TOKEN.
    Run(Run),
    /// List the holder of a role, and the candidates that wait for it.
    Role(ListRole),
    /// Register, list or watch the instances of a service.
    #[command(subcommand)]
    Service(Service),
    /// Add, remove or list the tasks of a pool. The group spreads them over the pool's workers.
    #[command(subcommand)]
    Task(Task),
    /// Run or list the workers of a pool.
    #[command(subcommand)]
    Worker(Worker),
}

#[derive(Args)]
pub(crate) struct Run {
    /// Name of the role. One of the processes with this role runs its command.
    #[arg(long, value_name = "NAME", value_parser = name, env = "BEQUEST_ROLE")]
    pub(crate) role: String,
    /// Run the command once, and exit with its status: 128+N after signal N, or 75 if the role was lost meanwhile.
    #[arg(long)]
    pub(crate) once: bool,
    #[command(flatten)]
    pub(crate) supervised: Supervised,
    #[command(flatten)]
    pub(crate) target: Target,
}

#[derive(Args)]
pub(crate) struct ListRole {
    /// Name of the role.
    #[arg(long, value_name = "NAME", value_parser = name, env = "BEQUEST_ROLE")]
    pub(crate) role: String,
    #[command(flatten)]
    pub(crate) format: Format,
    #[command(flatten)]
    pub(crate) target: Target,
}

#[derive(Subcommand)]
pub(crate) enum Service {
    /// Register an instance and send its heartbeats, until SIGTERM or SIGINT.
    Register {
        #[command(flatten)]
        service: InService,
        #[command(flatten)]
        presence: Presence,
        /// Text to publish, such as the instance's address.
        #[arg(long, value_name = "TEXT", default_value = "")]
        value: String,
    },
    /// List the live instances.
    List {
        #[command(flatten)]
        service: InService,
        #[command(flatten)]
        format: Format,
    },
    /// Print the live instances, and then every change.
    Watch {
        #[command(flatten)]
        service: InService,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Subcommand)]
pub(crate) enum Task {
    /// Add tasks, or change their value, which restarts them. Safe to repeat.
    Add {
        /// Names of the tasks.
        #[arg(value_name = "TASK", required = true, value_parser = name)]
        tasks: Vec<String>,
        /// Text that the worker's command gets in BEQUEST_TASK_VALUE, at most 64 KiB.
        #[arg(long, value_name = "TEXT", default_value = "")]
        value: String,
        #[command(flatten)]
        pool: InPool,
    },
    /// Remove tasks, which their workers then stop. Safe to repeat.
    Remove {
        /// Names of the tasks.
        #[arg(value_name = "TASK", required = true, value_parser = name)]
        tasks: Vec<String>,
        #[command(flatten)]
        pool: InPool,
    },
    /// List the tasks with their workers and fencing tokens.
    List {
        #[command(flatten)]
        pool: InPool,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Subcommand)]
pub(crate) enum Worker {
    /// Keep a command running for each assigned task. It gets BEQUEST_TASK, BEQUEST_TASK_VALUE and
    /// BEQUEST_FENCING_TOKEN.
    Run {
        #[command(flatten)]
        supervised: Supervised,
        #[command(flatten)]
        pool: InPool,
    },
    /// List the live workers.
    List {
        #[command(flatten)]
        pool: InPool,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Args)]
pub(crate) struct InService {
    /// Name of the service.
    #[arg(long, value_name = "NAME", value_parser = name, env = "BEQUEST_SERVICE")]
    pub(crate) service: String,
    #[command(flatten)]
    pub(crate) target: Target,
}

#[derive(Args)]
pub(crate) struct InPool {
    /// Name of the pool.
    #[arg(long, value_name = "NAME", value_parser = name, env = "BEQUEST_POOL")]
    pub(crate) pool: String,
    #[command(flatten)]
    pub(crate) target: Target,
}

#[derive(Args)]
pub(crate) struct Presence {
    /// Name of this process in listings [default: HOSTNAME-PID]
    #[arg(long, value_name = "NAME", value_parser = name, env = "BEQUEST_NAME")]
    pub(crate) name: Option<String>,
    /// Time without a heartbeat after which this process counts as dead: whole seconds, at least 2s.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = ttl, env = "BEQUEST_TTL")]
    pub(crate) ttl: Duration,
}

#[derive(Args)]
pub(crate) struct Supervised {
    #[command(flatten)]
    pub(crate) presence: Presence,
    /// Time between SIGTERM and SIGKILL, at most half of --ttl [default: a fifth of --ttl]
    #[arg(long, value_name = "TIME", value_parser = duration, env = "BEQUEST_GRACE")]
    pub(crate) grace: Option<Duration>,
    /// The program and its arguments, after `--`. By default, it is started again whenever it exits.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Args)]
pub(crate) struct Target {
    #[command(flatten)]
    pub(crate) nodes: Nodes,
    #[command(flatten)]
    pub(crate) security: ClientSecurity,
}

/// How to find the group's nodes. A flag overrides the other's variable, which clap's conflicts cannot express.
pub(crate) enum Nodes {
    Endpoints(Vec<String>),
    ZooKeeper { zk: String, group: String },
}

#[derive(Args)]
struct NodeFlags {
    /// Client addresses of the nodes, such as node1:2379,node2:2379.
    #[arg(long, value_name = "HOST:PORT,...", value_parser = endpoints, env = "BEQUEST_ENDPOINTS")]
    endpoints: Option<EndpointList>,
    /// ZooKeeper address at which to look up the nodes, instead of --endpoints.
    #[arg(long, value_name = "URL", env = "BEQUEST_ZK", required_unless_present = "endpoints")]
    zk: Option<String>,
    /// Group name for --zk, case-sensitive.
    #[arg(long, value_name = "NAME", default_value = "kv", value_parser = values::text, env = "BEQUEST_GROUP")]
    group: String,
}

/// An alias, so that clap treats the list as one value.
pub(super) type EndpointList = Vec<String>;

impl FromArgMatches for Nodes {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let NodeFlags { endpoints, zk, group } = NodeFlags::from_arg_matches(matches)?;
        let is_flag = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        match (endpoints, zk) {
            (Some(endpoints), _) if !is_flag("zk") => Ok(Self::Endpoints(endpoints)),
            (_, Some(zk)) if !is_flag("endpoints") => Ok(Self::ZooKeeper { zk, group }),
            _ => Err(clap::Error::raw(ErrorKind::ArgumentConflict, "pass either --endpoints or --zk\n")),
        }
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for Nodes {
    fn augment_args(command: Command) -> Command {
        NodeFlags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        NodeFlags::augment_args_for_update(command)
    }
}

pub(super) fn endpoints(text: &str) -> Result<EndpointList, String> {
    let endpoint = |text: &str| parse_endpoint(text).map(|_| text.to_owned()).map_err(|error| error.to_string());
    values::text(text)?.split(',').map(str::trim).map(endpoint).collect()
}

fn name(text: &str) -> Result<String, String> {
    let name = bequest::unstable::endpoint::clean(text);
    if name.contains('/') && values::may_hold_password(name) {
        return Err("a name cannot contain a slash".to_owned());
    }
    check_name(name).map(|()| name.to_owned()).map_err(|error| error.to_string())
}

fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = duration(text)?;
    check_ttl(ttl).map_err(|error| error.to_string())?;
    Ok(ttl)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_separated_by_commas() {
        assert_eq!(endpoints("\"a:1, https://b:2\"\r"), Ok(vec!["a:1".to_owned(), "https://b:2".to_owned()]));
        for bad in ["", "a", "a:1,", "a:1;b:2"] {
            assert!(endpoints(bad).is_err_and(|message| message.contains("HOST:PORT")), "{bad}");
        }
    }

    #[test]
    fn a_misplaced_password_is_not_quoted() {
        let address = "zk://user:secret@a:1/p";
        assert!(endpoints(address).is_err_and(|message| !message.contains("secret")));
        assert!(name(address).is_err_and(|message| !message.contains("secret")));
    }
}
