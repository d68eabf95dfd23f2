//! The callers that wait for the core. The core knows each of them only by a token.

use std::collections::HashMap;

use bytes::Bytes;

use super::call::{MembersAnswer, RebuildAnswer};
use crate::driver::apply::{ProposeAnswer, ReadAnswer};
use crate::error::{GroupError, ProposeError, ReadError};
use crate::replica::{Answer, GroupNumber, MemberLink, Now, Token};

/// Dropping this closes the channels of all callers that are still waiting.
#[derive(Default)]
pub(super) struct Callers {
    waiters: HashMap<Token, Waiter, ahash::RandomState>,
    rebuilds: HashMap<Token, RebuildAnswer>,
    /// These are answered at the end of the current turn, so they need no token.
    member_requests: Vec<(GroupNumber, MembersAnswer)>,
    tokens: u64,
}

enum Waiter {
    Propose(GroupNumber, ProposeAnswer, Now),
    Read(GroupNumber, Bytes, ReadAnswer),
}

impl Callers {
    pub(super) fn add_proposal(&mut self, group: GroupNumber, answer: ProposeAnswer, since: Now) -> Token {
        let token = self.next_token();
        self.waiters.insert(token, Waiter::Propose(group, answer, since));
        token
    }

    pub(super) fn add_read(&mut self, group: GroupNumber, query: Bytes, answer: ReadAnswer) -> Token {
        let token = self.next_token();
        self.waiters.insert(token, Waiter::Read(group, query, answer));
        token
    }

    pub(super) fn add_rebuild(&mut self, answer: RebuildAnswer) -> Token {
        let token = self.next_token();
        self.rebuilds.insert(token, answer);
        token
    }

    pub(super) fn add_member_request(&mut self, group: GroupNumber, answer: MembersAnswer) {
        self.member_requests.push((group, answer));
    }

    fn next_token(&mut self) -> Token {
        self.tokens += 1;
        Token(self.tokens)
    }

    /// Returns a proposal's channel and the time at which it arrived.
    pub(super) fn take_proposal(&mut self, token: Token) -> Option<(ProposeAnswer, Now)> {
        let Waiter::Propose(_, answer, since) = self.waiters.remove(&token)? else { return None };
        Some((answer, since))
    }

    pub(super) fn take_read(&mut self, token: Token) -> Option<(Bytes, ReadAnswer)> {
        let Waiter::Read(_, query, answer) = self.waiters.remove(&token)? else { return None };
        Some((query, answer))
    }

    /// Answers a caller, unless it has been cancelled.
    pub(super) fn answer(&mut self, token: Token, answer: Answer) {
        match answer {
            Answer::ProposalFailed(error) => {
                if let Some((caller, _)) = self.take_proposal(token) {
                    caller.fail(error);
                }
            }
            Answer::ReadFailed(error) => {
                if let Some((_, caller)) = self.take_read(token) {
                    drop(caller.send(Err(error)));
                }
            }
            Answer::Rebuilt(result) => {
                if let Some(caller) = self.rebuilds.remove(&token) {
                    drop(caller.send(result));
                }
            }
        }
    }

    /// Answers the requests of this turn. `members_of` has the latest status of a hosted group.
    pub(super) fn answer_member_requests(&mut self, members_of: impl Fn(GroupNumber) -> Vec<MemberLink>) {
        for (group, answer) in self.member_requests.drain(..) {
            drop(answer.send(members_of(group)));
        }
    }

    /// Fails the proposals and reads of a group that has stopped.
    pub(super) fn group_stopped(&mut self, stopped: GroupNumber, error: &GroupError) {
        let of_group = |_: &Token, waiter: &mut Waiter| match waiter {
            Waiter::Propose(group, ..) | Waiter::Read(group, ..) => *group == stopped,
        };
        for (_, waiter) in self.waiters.extract_if(of_group) {
            match waiter {
                // Another node may still commit a pending proposal, so its outcome is unknown.
                Waiter::Propose(_, answer, _) => answer.fail(ProposeError::Unknown),
                Waiter::Read(_, _, answer) => drop(answer.send(Err(ReadError::Stopped(error.clone())))),
            }
        }
    }
}
