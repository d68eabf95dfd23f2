//! Signals to long-running commands, and `run --once`.

use bequest::etcd::client::prefix_end;
use bequest::etcd::proto::DeleteRangeRequest;
use bequest_harness::{Process, ProcessBuilder};
use rustix::process::{Pid, Signal, kill_process};

use super::Jobs;
use crate::support::program::check;
use crate::support::wait::{TIMEOUT, eventually, require};

/// Prints each signal, and then its process ID once it handles them.
///
/// The child starts before the traps. One that is forked later can lose a SIGTERM that arrives before its exec, and the
/// supervisor would then wait for the whole grace period.
const REPORTER: &str = r#"sleep 600 &
for s in HUP USR1 USR2 WINCH; do trap "echo got-$s" $s; done; trap 'echo got-TERM; exit 9' TERM
echo "ready $$ ."; until wait; do :; done"#;

impl Jobs {
    /// The test itself may run under `nohup`.
    fn script(&self, line: &str, name: &str, script: &str) -> ProcessBuilder {
        self.background(line, name).prefix(["env", "--default-signal=HUP"]).args(["--", "sh", "-c", script])
    }

    async fn reporter(&self, line: &str, name: &str) -> Process {
        let process = self.script(line, name, REPORTER).spawn().expect("the program starts");
        logged(&process, "ready ").await;
        process
    }
}

fn send(process: &Process, signal: Signal) {
    kill_process(Pid::from_raw(process.pid() as i32).expect("a process"), signal).expect("it runs");
}

async fn logged(process: &Process, text: &str) {
    process.wait_for_log(text, TIMEOUT).await.unwrap_or_else(|error| panic!("{error}"));
}

async fn exits_with(process: &Process, code: i32) {
    let status = tokio::time::timeout(TIMEOUT, process.wait()).await.expect("it exits");
    assert_eq!(status.code(), Some(code), "{}", process.log_tail());
}

#[tokio::test]
async fn a_supervisor_forwards_signals_suspends_with_its_command_and_shuts_down() {
    let jobs = Jobs::start().await;
    check(jobs.background("task add --pool p t", "add"), 0, "added").await;
    for (line, name) in [("run --role r --ttl 10min", "run"), ("worker run --pool p --ttl 10min", "worker")] {
        let supervisor = jobs.reporter(line, name).await;
        let pid =
            supervisor.log_tail().split("ready ").nth(1).and_then(|rest| rest.split(' ').next()).map(str::to_owned);
        let stat = format!("/proc/{}/stat", pid.expect("it was logged"));
        let is_stopped = async || std::fs::read_to_string(&stat).expect("the command runs").contains(") T ");
        send(&supervisor, Signal::TSTP);
        let states = async || require([supervisor.is_paused(), is_stopped().await], |stopped| *stopped == [true; 2]);
        eventually("the supervisor and its command to be suspended", states).await;
        send(&supervisor, Signal::CONT);
        for (signal, name) in
            [(Signal::HUP, "HUP"), (Signal::USR1, "USR1"), (Signal::USR2, "USR2"), (Signal::WINCH, "WINCH")]
        {
            send(&supervisor, signal);
            logged(&supervisor, &format!("got-{name}")).await;
        }
        assert!(!is_stopped().await);
        send(&supervisor, Signal::QUIT);
        exits_with(&supervisor, 0).await;
        logged(&supervisor, "got-TERM").await;
    }
    jobs.has_candidates("r", 0).await;

    let register = jobs.background("service register --service s --ttl 10min", "register").spawn().expect("starts");
    logged(&register, "instance registered").await;
    for process in [&register, jobs.cluster.nodes[0].process()] {
        [Signal::HUP, Signal::USR1, Signal::USR2, Signal::QUIT].into_iter().for_each(|signal| send(process, signal));
        exits_with(process, 0).await;
    }
    jobs.listed("service list --service s", |list| list["instances"] == serde_json::json!([])).await;
}

#[tokio::test]
async fn a_job_runs_once_and_the_exit_status_says_how_it_ended() {
    let jobs = Jobs::start().await;
    // With this TTL, a job gets the role in time only if the previous one has released it.
    let line = "run --role r --once --ttl 10min";
    for (script, code) in [("exit 0", 0), ("exit 7", 7), ("kill -KILL $$", 137)] {
        let output = check(jobs.script(line, "job", script), code, "command exited").await;
        assert_eq!(output.matches("command started").count(), 1, "{output}");
    }

    let holder = jobs.reporter(line, "holder").await;
    let waiting = jobs.script(line, "waiting", "exit 0").spawn().expect("the program starts");
    jobs.has_candidates("r", 2).await;
    send(&waiting, Signal::INT);
    exits_with(&waiting, 130).await;
    send(&holder, Signal::TERM);
    exits_with(&holder, 9).await;

    let deposed = jobs.reporter(line, "deposed").await;
    let roles =
        DeleteRangeRequest { key: "/bequest/".into(), range_end: prefix_end(b"/bequest/"), ..Default::default() };
    jobs.client().call(roles).await.expect("a deletion");
    exits_with(&deposed, 75).await;
}
