//! Judges whether a ZooKeeper ensemble keeps serving without some of its servers.
//!
//! A server counts only if it has committed a transaction, which it cannot do before it has caught up with its leader.

use std::collections::BTreeMap;

use bequest_recovery::address::{Address, Server};

use super::facts::Listing;
use super::peers;
use super::server::{Answers, connect_all};
use crate::ops::admin::AdminError;
use crate::security::ClusterAddress;

/// What the servers in an address have answered.
#[derive(Debug)]
pub struct Ensemble {
    servers: Vec<(Server, Result<Answers, String>)>,
}

/// Where a server that serves takes clients.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientEndpoint {
    /// The address at which it has answered.
    pub address: String,
    /// The names and addresses on which it listens, in lower case.
    pub hosts: Vec<String>,
    /// Its ports for clients.
    pub ports: Vec<u64>,
}

/// A server that the ensemble lists.
#[derive(Default)]
struct Member<'a> {
    /// The names and addresses of its host.
    hosts: Vec<String>,
    votes: bool,
    /// Its name in the address and its answers, if it serves.
    serving: Option<(String, &'a Answers)>,
}

impl Ensemble {
    /// Asks each server in the address, and no other.
    ///
    /// # Errors
    /// If the address is malformed.
    pub async fn ask(cluster: &ClusterAddress) -> Result<Self, AdminError> {
        let address: Address = cluster.address.parse()?;
        let attempts = connect_all(&address, &cluster.credentials).await;
        let answers = attempts.into_iter().map(|attempt| attempt.map(|reached| reached.answers));
        Ok(Self { servers: address.servers.iter().cloned().zip(answers).collect() })
    }

    /// Returns why no server can be used, or `None` if one serves.
    pub fn outage(&self) -> Option<String> {
        self.serving().next().is_none().then(|| format!("no ZooKeeper server serves: {}", self.failures()))
    }

    /// Returns the names and addresses of each server's host. A server can appear twice.
    pub fn hosts(&self) -> Vec<Vec<String>> {
        let listed = self.servers.iter().map(|(server, _)| vec![server.host.clone()]);
        self.members().into_values().map(|member| member.hosts).chain(listed).collect()
    }

    /// Returns why the servers that `stops` selects by their [hosts](Self::hosts) must not be stopped now.
    pub fn obstacles(&self, stops: impl Fn(&[String]) -> bool) -> Vec<String> {
        let members = self.members();
        if members.is_empty() {
            return vec![self.lack_of_members()];
        }
        if !self.hosts().iter().any(|hosts| stops(hosts)) {
            return Vec::new();
        }
        if let Some(reason) = self.why_votes_cannot_be_counted() {
            return vec![reason];
        }
        let voters = members.values().filter(|member| member.votes).count();
        let others = BTreeMap::from_iter(members.iter().filter(|(_, member)| member.votes && !stops(&member.hosts)));
        let missing = others.iter().filter(|(_, member)| member.serving.is_none());
        let mut obstacles = Vec::from_iter(missing.map(|(id, member)| self.absence(**id, member)));
        let left = Vec::from_iter(others.values().filter_map(|member| member.serving.clone()));
        let needed = voters / 2 + 1;
        if left.len() < needed {
            let left = left.len();
            let remedy = if others.len() < needed { "; too few voters are known to be on other hosts" } else { "" };
            obstacles
                .push(format!("ZooKeeper would lose its quorum: voters={voters} needed={needed} left={left}{remedy}"));
        }
        obstacles.extend(self.lag(&left));
        let risks = peers::among(&left, &others.keys().map(|id| **id).collect());
        obstacles.extend(risks.iter().map(|risk| {
            let server = risk.server.as_ref().map(|name| format!(" server {name}")).unwrap_or_default();
            format!("ZooKeeper{server}: {}; {}", risk.message, risk.remedy.as_deref().unwrap_or_default())
        }));
        obstacles
    }

    /// Returns the members that serve, except those that `stops` selects by their [hosts](Self::hosts).
    pub fn remaining(&self, stops: impl Fn(&[String]) -> bool) -> Vec<ClientEndpoint> {
        let members = self.members();
        let left = Vec::from_iter(members.iter().filter(|(_, member)| !stops(&member.hosts)));
        let witnesses = Vec::from_iter(left.iter().filter_map(|(_, member)| Some(member.serving.as_ref()?.1)));
        let endpoint = |(server, answers): (&Server, &Answers)| {
            let id = identify(server, answers, &members)?;
            let (_, member) = left.iter().find(|(other, _)| **other == id)?;
            // A server of another ensemble can have the same ID.
            if member.serving.as_ref()?.1.members() != answers.members() {
                return None;
            }
            let mut hosts = vec![server.host.to_lowercase()];
            match answers.conf.client_host(id).or_else(|| answers.config.as_ref()?.client_host(id)) {
                Some(bound) => hosts.push(bound.to_lowercase()),
                None => {
                    let listings = witnesses.iter().filter_map(|witness| witness.members().remove(&id));
                    for listing in listings.map(Listing::parse) {
                        hosts.extend(listing.hosts().map(str::to_lowercase));
                    }
                }
            }
            let configured = ["clientPort", "secureClientPort"].map(|name| answers.conf.number(name));
            let ports = configured.into_iter().flatten().chain([server.port.into()]).collect();
            Some(ClientEndpoint { address: server.to_string(), hosts, ports })
        };
        self.serving().filter_map(endpoint).collect()
    }

    fn serving(&self) -> impl Iterator<Item = (&Server, &Answers)> {
        self.servers.iter().filter_map(|(server, answers)| Some((server, answers.as_ref().ok()?)))
    }

    fn failures(&self) -> String {
        let failures =
            self.servers.iter().filter_map(|(server, found)| Some(format!("{server} ({})", found.as_ref().err()?)));
        Vec::from_iter(failures).join(", ")
    }

    /// Returns every server that any server lists, by ID.
    fn members(&self) -> BTreeMap<u64, Member<'_>> {
        let mut members = BTreeMap::<u64, Member<'_>>::new();
        for (id, entry) in self.serving().flat_map(|(_, answers)| answers.members()) {
            let listing = Listing::parse(entry);
            let member = members.entry(id).or_default();
            if listing.votes {
                member.votes = true;
            }
            member.hosts.extend(listing.hosts().map(str::to_lowercase));
        }
        for (server, answers) in self.serving() {
            if let Some(member) = identify(server, answers, &members).and_then(|id| members.get_mut(&id)) {
                member.hosts.push(server.host.to_lowercase());
                member.serving = Some((server.to_string(), answers));
            }
        }
        if members.is_empty() {
            let standalone = self.serving().filter(|(_, answers)| is_standalone(answers));
            for (id, (server, answers)) in (0..).zip(standalone) {
                let serving = Some((server.to_string(), answers));
                members.insert(id, Member { hosts: vec![server.host.clone()], votes: true, serving });
            }
        }
        members
    }

    fn lack_of_members(&self) -> String {
        let remedy = "allow reading /zookeeper/config, or add conf to 4lw.commands.whitelist";
        self.outage().unwrap_or_else(|| format!("cannot read the members of the ZooKeeper ensemble; {remedy}"))
    }

    /// Returns why counting the voters would prove nothing.
    fn why_votes_cannot_be_counted(&self) -> Option<String> {
        let answers = Vec::from_iter(self.serving().map(|(_, answers)| answers));
        if super::rules::are_independent(&answers) {
            return Some("more than one ZooKeeper server leads; list each server of one ensemble once".to_owned());
        }
        if answers.iter().any(|answers| answers.has_quorum_groups()) {
            return Some("ZooKeeper has hierarchical quorums, which are not judged; check them yourself".to_owned());
        }
        None
    }

    /// Explains why a member is not known to serve.
    fn absence(&self, id: u64, member: &Member<'_>) -> String {
        let host = member.hosts.first().map(|host| format!(" on {host}")).unwrap_or_default();
        let failures = self.failures();
        if failures.is_empty() {
            return format!(
                "ZooKeeper server.{id}{host} is not among the servers that answered; list every server in --zk, and \
                 add conf to their 4lw.commands.whitelist"
            );
        }
        format!("ZooKeeper server.{id}{host} does not serve: {failures}; start it, and wait until it has joined")
    }

    /// Returns an obstacle if the leader counts fewer synced followers than there are among `left`.
    ///
    /// The leader drops a follower that does not acknowledge, and that follower may notice it only later.
    fn lag(&self, left: &[(String, &Answers)]) -> Option<String> {
        let synced = self.serving().find_map(|(_, answers)| answers.mntr.number("zk_synced_followers"))?;
        let followers = left.iter().filter(|(_, answers)| answers.mode() == Some("follower")).count() as u64;
        (synced < followers).then(|| {
            format!("only {synced} of {followers} ZooKeeper followers are in sync with their leader; wait for them")
        })
    }
}

/// Returns a server's ID. Without `conf`, that is known only if exactly one member is listed with its host.
fn identify(server: &Server, answers: &Answers, members: &BTreeMap<u64, Member<'_>>) -> Option<u64> {
    if let Some(id) = answers.conf.number("serverId") {
        return Some(id);
    }
    let host = server.host.to_lowercase();
    let on_host = Vec::from_iter(members.iter().filter(|(_, member)| member.hosts.contains(&host)));
    match on_host[..] {
        [(id, _)] => Some(*id),
        _ => None,
    }
}

fn is_standalone(answers: &Answers) -> bool {
    answers.mode().map_or(answers.config.is_some(), |mode| mode == "standalone")
}

#[cfg(test)]
mod tests;
