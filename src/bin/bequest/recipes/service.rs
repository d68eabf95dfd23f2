//! `bequest service`: registers, lists and watches instances.

use std::io::{self, ErrorKind};

use anyhow::{Context, Result};
use bequest::etcd::recipes::{Instance, MembershipEvent, Registry};

use super::connect::{connect, own_name};
use crate::keys::Keys;
use crate::logging::write_line;
use crate::options::recipes::{InService, Presence, Service};
use crate::output::{Row, print_list};
use crate::signals;

pub(super) async fn service(command: Service, keys: &Keys) -> Result<()> {
    match command {
        Service::Register { service, presence, value } => register(service, presence, value, keys).await,
        Service::List { service, format } => {
            print_list("instances", open(service, keys).await?.instances().await?.into_iter().map(row), format.json);
            Ok(())
        }
        Service::Watch { service, format } => watch(open(service, keys).await?, format.json).await,
    }
}

async fn open(options: InService, keys: &Keys) -> Result<Registry> {
    Ok(Registry::new(&connect(options.target, keys).await?, &options.service)?)
}

async fn register(service: InService, presence: Presence, value: String, keys: &Keys) -> Result<()> {
    let name = own_name(&presence);
    let mut shutdown = signals::shutdown()?;
    let register = async { anyhow::Ok(open(service, keys).await?.register(&name, value, presence.ttl).await?) };
    let registration = tokio::select! {
        registration = Box::pin(register) => registration?,
        () = &mut shutdown => return Ok(()),
    };
    tracing::info!(name, "instance registered");
    shutdown.await;
    registration.deregister().await;
    Ok(())
}

async fn watch(registry: Registry, as_json: bool) -> Result<()> {
    let mut membership = registry.watch();
    loop {
        let (event, instance) = match membership.next().await? {
            MembershipEvent::Joined(instance) => ("joined", instance),
            MembershipEvent::Updated(instance) => ("updated", instance),
            MembershipEvent::Left(instance) => ("left", instance),
            _ => continue,
        };
        let mut row = row(instance);
        row.prepend("event", event.into());
        match write_line(io::stdout(), &if as_json { row.json().to_string() } else { row.text() }) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            written => written.context("cannot write to stdout")?,
        }
    }
}

fn row(instance: Instance) -> Row {
    Row(vec![("name", instance.name.into()), ("value", String::from_utf8_lossy(&instance.value).into())])
}
