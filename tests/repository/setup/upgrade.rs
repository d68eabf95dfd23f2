//! `bequest-setup --upgrade-zookeeper` on a host in a temporary directory, with mocks for systemd and the servers.

use super::run;

/// A host with 3.9.5, and the release 3.9.6 in `new`. The mock of systemd runs the trial as the unit's settings say,
/// and starts the server again until a trial has ended. A release serves unless it has the file `lib/broken`.
const HOST: &str = r#"
    home=$PWD/opt/zookeeper config=zoo.cfg unit=unit settings=node.env proc=proc trial_settings=unit.d/trial.conf
    launcher=$PWD/FastFailover.java deploy=$parts/.. state=active arguments="-cp $home/lib/* $launcher zoo.cfg"
    mkdir -p opt/zookeeper/{lib,conf} new/{lib,conf} data
    touch unit node.env FastFailover.java opt/zookeeper/lib/zookeeper-3.9.5.jar new/lib/zookeeper-3.9.6.jar
    echo edited >opt/zookeeper/conf/logback.xml; echo shipped >new/conf/logback.xml
    echo 2 >data/myid; echo 3.9.5 >running; printf '%s\n' clientPort=2181 server.2=b:2888:3888 >zoo.cfg
    property() {
        case $2 in
        ExecStart) echo "{ argv[]=/usr/bin/java $arguments ; }" ;;
        Environment) echo "${environment:-}" ;;
        ActiveState) echo "$state" ;;
        MainPID) echo 7 ;;
        esac
    }
    boot() {
        [[ -e $trial_settings ]] || return 0
        begin_trial
        if [[ -e $home/lib/broken ]]; then : >running; else version_in "$home" >running; fi
        MAINPID=server end_trial 0
        trial_is_over || boot
    }
    systemctl() { [[ $1 != *start ]] || boot; }
    kill() { :; }; sync() { :; }; sleep() { SECONDS=$((SECONDS + 1000)); }
    ask() { [[ -s running ]] && echo "Zookeeper version: $(<running)-1a2b Mode: follower"; }
    bequest() { [[ $* == "can-stop b --only zookeeper" && ! -e obstacle ]] || { echo "c is down"; false; }; }
    run_check() { echo "tests ${*:2}" | sed "s|$deploy|SHIPPED|; s|$work|WORK|; s|$PWD/||g"; }
    java=/bin/true
    # Returns the command's status without switching `set -e` off for it.
    attempt() {
        work=$(mktemp -d -p "$PWD"); set +e
        (set -e; parse_options --upgrade-zookeeper "$@"; upgrade); status=$?
        set -e
    }
    show() { echo "status=${status:-0} serves=$(<running) has=$(version_in "$home") opt=$(ls opt | xargs)."; }
"#;
const UNCHANGED: &str = "serves=3.9.5 has=3.9.5 opt=zookeeper.";
const UPGRADED: &str = "status=0 serves=3.9.6 has=3.9.6 opt=zookeeper zookeeper.old-3.9.5.";

fn on_host(commands: &str) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    let (status, output) = run(dir.path(), &format!("{HOST}\n{commands}"), &[]);
    assert_eq!(status, 0, "{commands}: {output}");
    output
}

#[track_caller]
fn assert_prints(commands: &str, texts: &[&str]) {
    let output = on_host(commands);
    assert!(texts.iter().all(|text| output.contains(text)), "{commands}: expected {texts:?} in: {output}");
}

#[test]
fn an_upgrade_keeps_the_settings_and_the_old_release_and_can_be_repeated_in_both_directions() {
    for setup in [":", "mv opt/zookeeper real; ln -s ../real opt/zookeeper"] {
        let upgrade = format!("{setup}; attempt new; show; cat $home/conf/*; [[ ! -e unit.d ]]");
        assert_prints(&upgrade, &[UPGRADED, "\nedited\n"]);
        assert_prints(&format!("{upgrade}; attempt new"), &["3.9.6 already serves"]);
        let back = format!("{setup}; line=$(attempt new); attempt ${{line##* }}; attempt ${{line##* }}; show");
        assert_prints(&back, &["3.9.5 already serves", "status=0 serves=3.9.5 has=3.9.5"]);
    }
}

#[test]
fn a_release_that_does_not_serve_is_replaced_by_the_old_one() {
    assert_prints("touch new/lib/broken; attempt new; show", &["serves with 3.9.5 again", "status=1", UNCHANGED]);
}

#[test]
fn refusals_and_a_dry_run_change_nothing() {
    for (commands, message) in [
        ("touch obstacle; attempt new", "cannot be stopped after 600 s, so nothing was changed: c is down"),
        ("touch obstacle; attempt new --dry-run", "cannot be stopped now: c is down"),
        ("touch obstacle; state=inactive; attempt new", "cannot be stopped"),
        ("sync() { touch obstacle; }; attempt new", "cannot be stopped"),
        ("attempt new --dry-run", "would restart ZooKeeper, with 3.9.6 instead of 3.9.5"),
        ("attempt absent", "'absent' does not exist"),
        ("tar -czf new.tgz new; attempt new.tgz", "cannot verify"),
        ("mv new/lib/zookeeper-3.{9.6,10.0}.jar; attempt new", "is ZooKeeper 3.10.0"),
        ("run_check() { fail unfit; }; attempt new", "unfit"),
        ("rm $launcher; attempt new", "FastFailover.java, which does not exist"),
        ("rm unit; attempt new", "needs a host that was set up"),
        ("arguments='-cp /usr/share/java/zookeeper.jar'; attempt new", "does not run the release"),
        ("echo 4 >data/myid; attempt new", "no line server.4"),
    ] {
        assert_prints(&format!("{commands}; show; [[ ! -e unit.d ]]"), &[message, UNCHANGED]);
    }
}

#[test]
fn only_a_stopped_server_goes_back_without_the_others() {
    let back = "attempt new; touch obstacle; : >running; attempt $home.old-3.9.5; show";
    assert_prints(back, &["status=1 serves= has=3.9.6"]);
    assert_prints(&format!("state=inactive; {back}"), &["status=0 serves=3.9.5 has=3.9.5"]);
}

/// The command and the trial end before their Nth change of a file, as in a power loss. So does the next start.
#[test]
fn a_power_loss_at_any_step_leaves_a_whole_release_that_serves() {
    let crashes = r#"
        step() { echo >>steps; (($(wc -l <steps) != limit)) || exit 9; command "$@"; }
        mv() { step mv "$@"; }; cp() { step cp "$@"; }; rm() { step rm "$@"; }; rmdir() { step rmdir "$@"; }"#;
    for (setup, end) in [(":", UPGRADED), ("touch new/lib/broken", UNCHANGED)] {
        let steps = on_host(&format!("{setup}; {crashes}; limit=0; attempt new &>/dev/null; wc -l <steps"));
        let steps: u32 = steps.trim().parse().expect("a number");
        assert!(steps > 12, "{steps}");
        for step in 1..=steps {
            let commands = format!(
                "{setup}; {crashes}; limit={step}; attempt new; ((status == 9))
                limit=$((limit + 1 + limit % 5)); (boot) || true
                limit=0; boot; [[ -s running && $(version_in $home) == $(<running) && -e $home/conf/logback.xml ]]
                attempt new; show; [[ ! -e unit.d ]]"
            );
            assert_prints(&commands, &[end]);
        }
    }
}

#[test]
fn the_launcher_that_the_unit_starts_is_the_one_that_is_tested() {
    let compiled = "arguments=\"-cp $home/lib/* FastFailover zoo.cfg\"; touch $home/conf/FastFailover.class";
    for (setup, tested) in [
        (":", "tests FastFailover.java\n"),
        ("touch Own.java; arguments=\"-cp $home/lib/* $PWD/Own.java zoo.cfg\"", "tests Own.java\n"),
        (compiled, "tests SHIPPED/FastFailover.java WORK/classes\n"),
        ("arguments=\"-cp $home/lib/* org.apache.zookeeper.server.quorum.QuorumPeerMain zoo.cfg\"", "tests none\n"),
    ] {
        assert_prints(&format!("{setup}; attempt new; show"), &[tested, UPGRADED]);
    }
    let install = "work=work source=new number=1 hosts=('' a) addresses=('' b); check_zookeeper";
    assert_prints(&format!("rm -r unit opt $launcher; {install}"), &["tests SHIPPED/FastFailover.java\n"]);
    assert_prints(&format!("rm unit; {install}"), &["tests FastFailover.java\n"]);
}

#[test]
fn an_upgrade_that_would_lock_out_digest_md5_is_refused() {
    let files = r"printf '%s\n' 'Server {' ' org.apache.zookeeper.server.auth.DigestLoginModule required' >jaas
        echo 'Server { // DigestLoginModule' | tr '{' '\n' >kerberos; echo 'sasl a:b' >credentials
        option=-Djava.security.auth.login.config";
    let in_unit = "arguments=\"$option=jaas $arguments\"";
    for setup in [
        in_unit,
        "environment=\"JAVA_TOOL_OPTIONS=$option==file:jaas\"",
        "mkdir -p proc/7; printf 'java\\0%s\\0' $option=jaas >proc/7/cmdline",
        "echo BEQUEST_ZK_CREDENTIALS=credentials >node.env",
        &format!("{in_unit}; environment=-Dzookeeper.fips-mode=false; echo fips-mode=true >>zoo.cfg"),
    ] {
        let refused = format!("{files}; {setup}; attempt new; show");
        assert_prints(&refused, &["add the line fips-mode=false to zoo.cfg", UNCHANGED]);
        assert_prints(&format!("{refused}; echo fips-mode=false >>zoo.cfg; attempt new; show"), &[UPGRADED]);
    }
    for setup in ["arguments=\"$option=kerberos $arguments\"", &format!("{in_unit}' -Dzookeeper.fips-mode=false'")] {
        let output = on_host(&format!("{files}; {setup}; attempt new; show"));
        assert!(output.contains(UPGRADED) && !output.contains("DIGEST-MD5"), "{setup}: {output}");
    }
    // A server that already refuses those clients only gets a warning.
    let later = "attempt new; mv new/lib/zookeeper-3.9.{6,10}.jar";
    let commands = format!("{later}; {files}; {in_unit}; attempt new; show");
    assert_prints(&commands, &["warning: jaas uses SASL's DIGEST-MD5", "status=0 serves=3.9.10"]);
}
