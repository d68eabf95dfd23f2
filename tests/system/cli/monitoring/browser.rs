//! Headless Chromium, controlled through its DevTools pipe. It exits when the pipe closes.

use std::process::Stdio;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::support::wait::{TIMEOUT, eventually};

const FLAGS: [&str; 11] = [
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

pub(super) struct Browser {
    process: Child,
    commands: ChildStdin,
    messages: BufReader<ChildStdout>,
    last_id: u64,
    session: Option<Value>,
    /// What the browser has logged about the page, such as violations of its content security policy.
    pub(super) log: Vec<Value>,
    _profile: TempDir,
}

impl Browser {
    pub(super) async fn start() -> Self {
        let profile = tempfile::tempdir().expect("a directory");
        // Chromium reads commands from descriptor 3, and writes to 4. As root it does not start with its sandbox.
        let mut process = Command::new("sh")
            .args(["-c", r#"exec chromium "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#, "sh"])
            .args(FLAGS)
            .args(rustix::process::geteuid().is_root().then_some("--no-sandbox"))
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("a shell");
        let (commands, messages) = process.stdin.take().zip(process.stdout.take().map(BufReader::new)).expect("pipes");
        let mut browser =
            Self { process, commands, messages, last_id: 0, session: None, log: Vec::new(), _profile: profile };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" })).await;
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        browser.session = Some(browser.call("Target.attachToTarget", attach).await["sessionId"].take());
        browser.call("Log.enable", json!({})).await;
        let screen = json!({ "width": 1200, "height": 860, "deviceScaleFactor": 1, "mobile": false });
        browser.call("Emulation.setDeviceMetricsOverride", screen).await;
        browser
    }

    pub(super) async fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url })).await;
        self.wait_for(&format!("location.href == {} && document.readyState == 'complete'", json!(url))).await;
    }

    pub(super) async fn evaluate(&mut self, expression: &str) -> Value {
        let parameters = json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        self.call("Runtime.evaluate", parameters).await["result"]["value"].take()
    }

    pub(super) async fn wait_for(&mut self, condition: &str) {
        eventually(condition, async || match self.evaluate(condition).await {
            Value::Bool(true) => Ok(()),
            _ => Err(self.evaluate("document.body.innerText").await),
        })
        .await;
    }

    /// Writes `target/tmp/{name}.png`.
    pub(super) async fn screenshot(&mut self, name: &str) {
        let image = self.call("Page.captureScreenshot", json!({})).await;
        let image = BASE64_STANDARD.decode(image["data"].as_str().expect("an image")).expect("base64");
        std::fs::write(format!("{}/{name}.png", env!("CARGO_TARGET_TMPDIR")), image).expect("a writable directory");
    }

    /// Waits for the exit, so that nothing writes to the profile while it is deleted.
    pub(super) async fn close(mut self) {
        drop(self.commands);
        tokio::time::timeout(TIMEOUT, self.process.wait()).await.expect("Chromium exits").expect("a status");
    }

    async fn call(&mut self, method: &str, parameters: Value) -> Value {
        self.last_id += 1;
        let mut command = json!({ "id": self.last_id, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            command["sessionId"] = session.clone();
        }
        let missing = "Chromium does not answer; install it with `scripts/install test`";
        self.commands.write_all(format!("{command}\0").as_bytes()).await.expect(missing);
        loop {
            let mut bytes = Vec::new();
            tokio::time::timeout(TIMEOUT, self.messages.read_until(0, &mut bytes))
                .await
                .expect(missing)
                .expect(missing);
            let mut message: Value = serde_json::from_slice(bytes.strip_suffix(b"\0").expect(missing)).expect("JSON");
            if message["id"] == self.last_id {
                return message["result"].take();
            } else if message["method"] == "Log.entryAdded" {
                self.log.push(message["params"]["entry"].take());
            }
        }
    }
}
