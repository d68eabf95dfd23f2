//! One `bequest serve` process.

use std::ops::{Deref, DerefMut};
use std::path::Path;

use bequest::OpenError;
use bequest_harness::client::Client;
use bequest_harness::{Node, Process};
use serde_json::Value;

use crate::support::http::{Answer, ask};
use crate::support::program::{BEQUEST, no_defect, refused};
use crate::support::wait::{TIMEOUT, eventually};

/// A [`Node`] with assertions. Its methods panic instead of returning errors.
pub(crate) struct Member(Node);

impl From<Node> for Member {
    fn from(node: Node) -> Self {
        let mut member = Self(node);
        member.set("LOG", "info");
        member
    }
}

impl Deref for Member {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.0
    }
}

impl DerefMut for Member {
    fn deref_mut(&mut self) -> &mut Node {
        &mut self.0
    }
}

impl Member {
    /// A stopped node on free loopback ports, with its data in `dir/ID`.
    pub(crate) fn new(id: u64, zk: &str, dir: &Path) -> Self {
        Node::new(Path::new(BEQUEST), id, zk, dir.join(id.to_string())).expect("free ports").into()
    }

    /// Sets the variable `BEQUEST_{name}` for the next start.
    pub(crate) fn set(&mut self, name: &str, value: impl AsRef<Path>) {
        self.environment.push((format!("BEQUEST_{name}"), value.as_ref().display().to_string()));
    }

    pub(crate) fn start(&mut self) {
        self.0.start().expect("the node starts");
    }

    /// Starts without early snapshots, which would trim the WAL before an audit has read it.
    pub(crate) fn start_audited(&mut self) {
        self.options.push("--early-snapshots=false".to_owned());
        self.start();
    }

    /// Runs the node until it exits with an error, and returns the output of that run.
    pub(crate) async fn refused(&self) -> String {
        refused(self.command()).await
    }

    /// Opens this node in the test's own process, to see a refusal as a user of the library does.
    pub(crate) async fn open(&self) -> Result<bequest::Node, OpenError> {
        let builder = bequest::Node::builder(self.id).zookeeper(&self.zk).listen(self.listen.to_string());
        Box::pin(builder.data_dir(&self.data_dir).open()).await
    }

    pub(crate) fn process(&self) -> &Process {
        self.0.process().expect("a started node")
    }

    pub(crate) async fn kill(&mut self) {
        self.0.kill().await.expect("a signal");
    }

    pub(crate) fn wipe(&self) {
        assert!(self.process.is_none(), "stop the node before wiping it");
        self.0.wipe().expect("the data directory is deleted");
    }

    /// The log of all incarnations.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// A client with the credentials that this node requires.
    pub(crate) fn client(&self) -> Client {
        Client::with_credentials(TIMEOUT, &self.credentials)
    }

    pub(crate) async fn keys(&self) -> Vec<String> {
        let listing = self.client().list(self.http, "", "", 1000, false).await.expect("a listing");
        listing.entries.into_iter().map(|item| item.key).collect()
    }

    /// Sends one plaintext request. Returns `None` without a response.
    pub(crate) async fn ask(&self, method: &str, path: &str, body: &[u8]) -> Option<Answer> {
        ask(self.http, method, path, body).await
    }

    /// The body of `/status`, or null without a response.
    pub(crate) async fn status(&self) -> Value {
        self.ask("GET", "/status", b"").await.map_or(Value::Null, |answer| answer.json())
    }

    pub(crate) async fn status_until(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        eventually(&format!("{what} on node {}", self.id), async || match self.status().await {
            status if wanted(&status) => Ok(status),
            status => Err(format!("{status}\n{}", self.log_tail())),
        })
        .await
    }

    /// Waits until a field of the status has `value`, and returns that status.
    pub(crate) async fn wait_for(&self, field: &str, value: &str) -> Value {
        self.status_until(&format!("{field}={value}"), |status| status[field] == *value).await
    }

    pub(crate) async fn wait_for_reason(&self, wanted: impl Fn(&str) -> bool) {
        self.status_until("another reason", |status| status["reason"].as_str().is_some_and(&wanted)).await;
    }

    pub(crate) async fn wait_for_applied(&self, index: u64) {
        self.status_until(&format!("applied={index}"), |status| status["applied"].as_u64() >= Some(index)).await;
    }

    /// Waits until [`Self::log`] has at least `count` occurrences of `text`.
    pub(crate) async fn wait_for_log(&self, text: &str, count: usize) {
        eventually(&format!("node {} to log {text:?} {count} times", self.id), async || match self.log() {
            log if log.matches(text).count() >= count => Ok(()),
            log => Err(log),
        })
        .await;
    }

    /// Waits until the running node has stopped its replica, and returns the cause.
    pub(crate) async fn stopped(&self) -> String {
        let status = self.wait_for("role", "stopped").await;
        no_defect(&self.log());
        status["stopped"].as_str().map(str::to_owned).unwrap_or_else(|| panic!("{status}"))
    }

    /// Waits until the replica has stopped or the process has exited. Returns the cause or the log.
    pub(crate) async fn stopped_or_exited(&self) -> String {
        let has_ended = |status: &Value| status["stopped"].is_string() || !self.process().is_running();
        self.status_until("a stop", has_ended).await["stopped"].as_str().map_or_else(|| self.log(), str::to_owned)
    }

    /// Waits until the process has exited with an error, and returns the log.
    pub(crate) async fn failed(&self) -> String {
        let exit = tokio::time::timeout(TIMEOUT, self.process().wait()).await;
        let log = self.log();
        assert_eq!(exit.ok().and_then(|status| status.code()), Some(1), "{log}");
        log
    }
}
