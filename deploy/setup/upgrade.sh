# shellcheck shell=bash
# Replaces this host's ZooKeeper with the release in $source, which may be older. All checks come before the first
# change. The change itself is a trial that systemd completes or undoes; see trial.sh.

# The release that this server has.
installed=''

check_installation() {
    read_installation
    [[ $(property zookeeper ExecStart) == *"$home/"* ]] ||
        fail "zookeeper.service does not run the release in $home; upgrade it the way that you installed it"
    [[ -L $home ]] || ! mountpoint -q "$home" ||
        fail "$home is a mount point, which cannot be renamed; mount that disk elsewhere, and make $home a link to it"
}

# await_trial SECONDS
await_trial() {
    wait_for "the trial" trial_is_over "$1" ||
        fail "the trial of a release has not ended; see \`journalctl --unit zookeeper\`, and repeat this command"
}

# An interrupted run may have left a release that waits for its trial, or a trial that systemd is still running.
settle_trial() {
    ! trial_is_over || return 0
    [[ ! $is_dry ]] || fail "an upgrade was interrupted; repeat it without --dry-run"
    say "finishing an interrupted upgrade"
    if exists "$home.next" && [[ ! $(property zookeeper Job) && $(property zookeeper ActiveState) == active ]]; then
        discard "$home.next"
    fi
    systemctl start --no-block zookeeper
    await_trial "$wait_seconds"
}

clean_up() {
    rm -rf "$home".{partial,discarded}
    [[ -d ${trial_settings%/*} ]] || return 0
    rm -f "$trial_settings"{,.partial}
    rmdir --ignore-fail-on-non-empty "${trial_settings%/*}"
    systemctl daemon-reload
}

# Whether the server serves with these very jars.
runs_release() {
    diff -rq "$source/lib" "$home/lib" &>/dev/null && serves 0 && [[ $(ask 0 2181 srvr) == *"version: $version"[-,]* ]]
}

# Going back on a stopped server takes nothing away, and must work if the newer release has broken the whole ensemble.
await_turn() {
    if is_older "$version" "$installed" && [[ $(property zookeeper ActiveState) =~ ^(inactive|failed)$ ]]; then
        return
    fi
    if [[ $is_dry ]]; then
        can_stop || fail "this server cannot be stopped now: $reason"
        return
    fi
    wait_for "the other servers" can_stop && return
    clean_up
    fail "this server cannot be stopped after $wait_seconds s, so nothing was changed: $reason"
}

# Takes the programs and their documents from the release. All else stays as it is, such as the settings in conf.
stage_release() {
    local path copy
    rm -rf "$home.partial"
    cp -a "$home/." "$home.partial"
    for path in "$source"/{bin,docs,lib,LICENSE.txt,NOTICE.txt,README*.md}; do
        [[ -e $path ]] || continue
        copy=$home.partial/${path##*/}
        rm -rf "$copy"
        cp -rL "$path" "$copy"
        chmod -R u=rwX,go=rX "$copy"
    done
    sync --file-system "$home.partial"
}

prepare_unit() {
    render_trial_settings >"$work/trial.conf"
    put "$work/trial.conf" "$trial_settings" 644
    sync --file-system "$trial_settings"
    systemctl daemon-reload
}

run_trial() {
    local staged
    staged="$(stat -c %i "$home.partial")"
    rename "$home.partial" "$home.next"
    systemctl restart --no-block zookeeper
    # The trial's own limit starts only after the old server has stopped.
    await_trial $((wait_seconds + 180))
    clean_up
    if [[ $(stat -c %i "$home") != "$staged" ]]; then
        wait_for "ZooKeeper $installed" own_server_serves ||
            fail "ZooKeeper $version did not serve, and $installed is back but does not serve either: $reason." \
                "See \`journalctl --unit zookeeper\` on each host"
        fail "ZooKeeper $version did not serve, so this host serves with $installed again; see" \
            "\`journalctl --unit zookeeper\`"
    fi
    say "ZooKeeper $version serves. To go back, run: bequest-setup --upgrade-zookeeper $home.old-$installed"
}

upgrade() {
    check_installation
    [[ -e $source ]] || fail "--upgrade-zookeeper ${source@Q} does not exist; download it as $maintenance shows"
    open_release
    settle_trial
    installed="$(version_in "$home")" || fail "$home needs exactly one lib/zookeeper-VERSION.jar; remove the others"
    if runs_release; then
        check_sasl
        [[ $is_dry ]] || clean_up
        say "ZooKeeper $version already serves"
        return
    fi
    check_sasl "$installed"
    check_java
    await_turn
    change "copy ZooKeeper $version beside $home" stage_release
    change "write $trial_settings" prepare_unit
    # The copy can take long, and another server may have stopped meanwhile.
    [[ $is_dry ]] || await_turn
    change "restart ZooKeeper, with $version instead of $installed" run_trial
}
