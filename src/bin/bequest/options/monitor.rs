//! Options of `status`, `doctor`, `drill` and `rebuild`.

use clap::Args;

use super::admin::{Format, MemberChange};
use super::place::{Cluster, Place};
use super::recipes::{EndpointList, endpoints};
use super::{ClientSecurity, values};

#[derive(Args)]
pub(crate) struct Inspect {
    #[command(flatten)]
    pub(crate) cluster: Cluster,
    /// Only this group [default: all groups]
    // A node's BEQUEST_GROUP must not hide the other groups.
    #[arg(long, value_name = "NAME", value_parser = values::text)]
    pub(crate) group: Option<String>,
    #[command(flatten)]
    pub(crate) format: Format,
}

#[derive(Args)]
pub(crate) struct Doctor {
    #[command(flatten)]
    pub(crate) inspect: Inspect,
    /// Exit with status 3 if there are warnings but no errors.
    #[arg(long)]
    pub(crate) strict: bool,
    /// How much to read from each group's snapshot store. Of more, only a sample is verified [default: 2GiB]
    #[arg(long, value_name = "SIZE", value_parser = values::size, env = "BEQUEST_STORE_READ_BYTES")]
    pub(crate) store_read_bytes: Option<u64>,
    /// Check that a request through this gateway reaches the group.
    #[arg(long, value_name = "HOST:PORT", value_parser = endpoint, requires = "group")]
    pub(crate) gateway: Option<String>,
    /// The gateway's --endpoints. Check that they lead to every node of the group, and nowhere else.
    #[arg(long, value_name = "HOST:PORT,...", value_parser = endpoints, requires = "group")]
    pub(crate) gateway_endpoints: Option<EndpointList>,
    #[command(flatten)]
    pub(crate) security: ClientSecurity,
}

fn endpoint(text: &str) -> Result<String, String> {
    let [endpoint] = endpoints(text)?.try_into().map_err(|_| "expected one HOST:PORT".to_owned())?;
    Ok(endpoint)
}

#[derive(Args)]
pub(crate) struct Drill {
    #[command(flatten)]
    pub(crate) place: Place,
    /// The follower that leads during the drill [default: the first healthy one]
    #[arg(long, value_name = "ID", value_parser = values::node_id)]
    pub(crate) to: Option<u64>,
    #[command(flatten)]
    pub(crate) format: Format,
    #[command(flatten)]
    pub(crate) security: ClientSecurity,
}

#[derive(Args)]
pub(crate) struct Rebuild {
    #[command(flatten)]
    pub(crate) member: MemberChange,
    #[command(flatten)]
    pub(crate) security: ClientSecurity,
}
