//! Links to peers: tracks their state, and routes their messages to groups.
//!
//! One heartbeat per link covers all groups. Those of raft-rs go only to followers that may have missed a message.

use std::collections::BTreeSet;
use std::time::Duration;

use bequest_recovery::planted;
use bequest_recovery::record::Registration;
use bytes::Bytes;
use prost::Message as _;

use super::placement::Placement;
use super::replicas::Replicas;
use crate::replica::context::{Environment, FirstContact};
use crate::replica::group::{HolderNews, Replica};
use crate::replica::link_setup::LinkSetup;
use crate::replica::message::{Body, Envelope, FEATURES, Forward, GroupVersion, Heartbeat};
use crate::replica::{Effect, Incarnation, LinkEvent, NodeId, PeerEffect};

/// Dials a peer if its registration shows a new incarnation, or refuses it if that runs an outdated release.
pub(super) fn peer_registered(
    env: &mut Environment,
    replicas: &mut Replicas,
    peer: NodeId,
    registration: Registration,
) {
    let incarnation = Incarnation(registration.incarnation);
    let is_outdated = registration.is_outdated() && !planted!(OutdatedPeerIsLinked);
    let addresses = registration.addresses.unwrap_or_default();
    let state = env.facts.peers.entry(peer).or_default();
    if state.registered >= Some(incarnation) {
        return;
    }
    if is_outdated {
        state.outdated = Some(incarnation);
        env.effects.push(Effect::Peer(PeerEffect::Refuse { peer, incarnation }));
    } else {
        let address = addresses.peer.clone();
        env.effects.push(Effect::Peer(PeerEffect::Dial { peer, incarnation, address, key: registration.peer_key }));
    }
    state.addresses = Some(addresses);
    state.registered = Some(incarnation);
    if state.meet(incarnation) || state.is_outdated() {
        // An existing link leads to the previous incarnation, or has come up before the registration was read.
        state.link = None;
        replicas.each(env, Replica::check_leader);
    }
}

pub(super) fn event(
    env: &mut Environment,
    replicas: &mut Replicas,
    placement: &mut Placement,
    peer: NodeId,
    event: LinkEvent,
) {
    if let LinkEvent::Progress(progress) = event {
        // An attempt to connect may end after its peer has been forgotten.
        if let Some(state) = env.facts.peers.get_mut(&peer) {
            state.setup.progressed(env.now, progress);
        }
        return;
    }
    let state = env.facts.peers.entry(peer).or_default();
    match event {
        LinkEvent::Progress(_) => {}
        LinkEvent::Up { incarnation } => link_up(env, replicas, peer, incarnation),
        LinkEvent::Down => {
            state.link = None;
            replicas.touch_all();
        }
        LinkEvent::Refused => {
            state.link = None;
            state.setup.give_up();
            if state.first_contact == FirstContact::Pending {
                state.first_contact = FirstContact::Refused;
                replicas.each(env, Replica::check_leader);
                return;
            }
            // Count one refusal per handshake, or a firewall would make two live nodes depose each other forever.
            if !state.linked_since_refusal {
                return;
            }
            state.linked_since_refusal = false;
            let Some(incarnation) = state.known else { return };
            replicas.each(env, |replica, cx| replica.connection_refused(cx, peer, incarnation));
        }
        LinkEvent::Message(bytes) => receive(env, replicas, placement, peer, bytes),
    }
}

pub(super) fn send_heartbeats(env: &mut Environment, replicas: &mut Replicas, placement: &Placement) {
    env.facts.heartbeat_number += env.facts.heartbeat_interval(&env.config);
    for peer in env.facts.peers.values_mut() {
        let stall_has_changed = peer.echo.check(&env.config, env.facts.heartbeat_number);
        if stall_has_changed {
            replicas.touch_all();
        }
    }
    let cx = &mut env.context();
    let mut heartbeat = replicas.heartbeat(cx);
    let facts = cx.facts;
    // A needless failover would restart a large snapshot, and its chunks delay the answer to a challenge.
    // An upload that the rate cap paces takes long, but delays nothing.
    let is_loaded = cx.calls.uploads.any_heavy(cx.now) && cx.calls.cap.reached().is_none();
    // A leader that is reconnecting to ZooKeeper cannot answer a challenge at all.
    let answers_quickly = facts.connected && !is_loaded;
    let fast_timeout = if answers_quickly { facts.fast.timeout(cx.config, facts.groups) } else { None };
    heartbeat.fast_timeout_micros = fast_timeout.map(|timeout| timeout.as_micros() as u64);
    let latency = placement.latency().and_then(|latency| latency.best(cx));
    heartbeat.best_latency_micros = latency.map(|latency| latency.as_micros() as u64);
    heartbeat.number = Some(facts.heartbeat_number.as_micros() as u64);
    for (node, peer) in facts.peers.iter().filter(|(_, peer)| peer.link.is_some()) {
        cx.send(*node, Body::Heartbeat(Heartbeat { echo: peer.echo.received(), ..heartbeat.clone() }));
    }
}

fn link_up(env: &mut Environment, replicas: &mut Replicas, peer: NodeId, incarnation: Incarnation) {
    // I4: a queued heartbeat's commit index relies on what the previous incarnation acknowledged. It could make the new
    // one commit different entries.
    if !planted!(OldMessagesToANewLife) {
        replicas.each(env, |replica, cx| replica.drop_messages_to(cx, peer));
    }
    let state = env.facts.peers.entry(peer).or_default();
    state.meet(incarnation);
    if state.known != Some(incarnation) || state.is_outdated() {
        return;
    }
    state.link = Some(incarnation);
    state.heard = env.now;
    state.jitter.begin(env.now);
    state.echo.relinked(env.facts.heartbeat_number);
    state.linked_since_refusal = true;
    state.first_contact = FirstContact::Linked;
    state.setup.linked(env.now);
    state.has_spoken = false;
    state.unjoined = Default::default();
    env.facts.fast.relinked(peer);
    replicas.each(env, |replica, cx| replica.link_up(cx, peer, incarnation));
}

fn receive(env: &mut Environment, replicas: &mut Replicas, placement: &mut Placement, peer: NodeId, bytes: Bytes) {
    let (Ok(envelope), Some(own)) = (Envelope::decode(bytes), env.facts.incarnation()) else { return };
    let interval = env.facts.heartbeat_interval(&env.config);
    let Some(state) = env.facts.peers.get_mut(&peer) else { return };
    // I4: a delayed message from or to an earlier incarnation must never reach raft-rs.
    let sender = Incarnation(envelope.from);
    let is_stale = envelope.to != own.0 || state.known != Some(sender);
    if is_stale && !planted!(AnyIncarnationIsHeard) {
        return;
    }
    // A peer without the feature bits must not be heard even until its registration has been read: its digests differ.
    if state.is_outdated() || envelope.features & FEATURES != FEATURES {
        return;
    }
    state.heard = env.now;
    state.has_spoken = true;
    env.facts.fast.heard(env.now, &env.config, peer);
    match envelope.body {
        None | Some(Body::Forward(Forward { body: None, .. })) => {}
        Some(Body::Forward(Forward { group, body: Some(body) })) => {
            replicas.with_uuid(env, &group, |replica, cx| replica.forward_message(cx, peer, body));
        }
        Some(Body::Heartbeat(heartbeat)) => {
            state.setup = LinkSetup::default();
            state.fast_timeout = heartbeat.fast_timeout_micros.map(Duration::from_micros);
            let previous = state.echo.received();
            state.echo.receive(env.facts.heartbeat_number, heartbeat.number, heartbeat.echo);
            state.jitter.record_heartbeat(env.now, interval, env.config.election_timeout);
            placement.heartbeat(&mut env.context(), replicas, peer, &heartbeat, previous);
            for (ballot, news) in holder_news(&heartbeat) {
                replicas.with_uuid(env, &ballot.group, |replica, cx| replica.heartbeat(cx, peer, ballot.version, news));
            }
        }
        Some(Body::Raft(raft)) => {
            if let Some(group) = replicas.group_index().group(&raft.group) {
                replicas.notify(env, group, |replica, cx| replica.raft_message(cx, peer, &raft));
            }
        }
        Some(Body::Hello(hello)) => {
            for log in hello.groups {
                replicas.with_uuid(env, &log.group, |replica, cx| replica.peer_ready(cx, peer));
            }
            for log in hello.starting {
                replicas.with_uuid(env, &log.group, |replica, cx| replica.peer_is_cold(cx, peer, sender, log.last));
            }
        }
        Some(Body::TransferRequest(request)) => {
            replicas.with_uuid(env, &request.group, |replica, cx| replica.asked_to_lead(cx, peer, &request));
        }
        Some(Body::LeadRequest(request)) => placement.request(env, replicas, peer, &request),
        Some(Body::Fetch(ballot)) => {
            replicas.with_uuid(env, &ballot.group, |replica, cx| replica.asked_to_catch_up(cx, peer, ballot.version));
        }
        Some(Body::Report(report)) => {
            let replica = replicas.group_index().group(&report.group).and_then(|group| replicas.get(group));
            state.unjoined.received(env.now, &report, replica.is_some_and(|replica| !replica.is_stopped()));
            replicas.peer_report(env, peer, report);
        }
        Some(Body::Digests(digests)) => {
            replicas.with_uuid(env, &digests.group, |replica, cx| replica.peer_digests(cx, peer, &digests));
        }
        Some(Body::StoreCheck(check)) => {
            replicas.with_uuid(env, &check.group, |replica, cx| replica.store_check(cx, peer, &check));
        }
        Some(Body::StoreChecked(answer)) => {
            replicas.with_uuid(env, &answer.group, |replica, cx| replica.store_checked(cx, peer, &answer));
        }
    }
}

/// What a heartbeat says about each ballot that its sender holds.
fn holder_news(heartbeat: &Heartbeat) -> impl Iterator<Item = (&GroupVersion, HolderNews)> {
    let restoring = BTreeSet::from_iter(heartbeat.restoring.iter().map(|ballot| &ballot.group));
    let recovering = heartbeat.recovering.iter().map(move |ballot| {
        let news = if restoring.contains(&ballot.group) { HolderNews::Restoring } else { HolderNews::Recovering };
        (ballot, news)
    });
    heartbeat.leading.iter().map(|ballot| (ballot, HolderNews::Serving)).chain(recovering)
}
