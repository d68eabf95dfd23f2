//! The server's router over a real store, without a network or a replicated log.

mod barriers;
mod calls;
mod fixture;
mod gateway;
mod health;
mod limits;
mod locks;
mod pages;
mod renewals;
mod snapshots;
mod unread;
mod watches;
