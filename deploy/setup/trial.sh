# shellcheck shell=bash
# Puts a new release of ZooKeeper on trial for one start of its unit. systemd runs `begin_trial` before each start and
# `end_trial` after it, so no jar is moved under a running server, and a trial ends even if bequest-setup is killed.
#
#   $home.next       A complete release, which the next start tries.
#   $home.fallback   The release from before the trial. It exists only until the new one has served.
#
# A start that finds the fallback follows a trial that has failed or was cut short, and goes back. Every step is one
# rename, so that rule also repairs a power loss between any two of them.

trial_settings=$unit.d/trial.conf

# exists PATH: $home may be the operator's symbolic link, which is moved like a directory.
exists() {
    [[ -e $1 || -L $1 ]]
}

# rename FROM TO
rename() {
    mv -T "$1" "$2"
    sync "${home%/*}"
}

# discard PATH: a crash never leaves a part of a release under that name.
discard() {
    rm -rf "$home.discarded"
    ! exists "$1" || rename "$1" "$home.discarded"
    rm -rf "$home.discarded"
}

# With "+", a command runs as root and may write to /opt. With "-", the server starts even if this program is removed.
render_trial_settings() {
    cat <<END
# bequest-setup --upgrade-zookeeper removes this file at its end. It has no effect without $home.next or
# $home.fallback.
[Service]
ExecStartPre=-+/bin/bash "$program" --begin-trial
ExecStartPost=-+/bin/bash "$program" --end-trial $wait_seconds
TimeoutStartSec=infinity
Restart=always
END
}

begin_trial() {
    if exists "$home.fallback"; then
        say "going back to the previous release, because the new one has not served"
        discard "$home.next"
        discard "$home"
        rename "$home.fallback" "$home"
    elif exists "$home.next"; then
        rename "$home" "$home.fallback"
        rename "$home.next" "$home"
    fi
}

# end_trial SECONDS: accepts the release once the server serves. Otherwise it ends the server, which systemd restarts.
end_trial() {
    local deadline=$((SECONDS + $1)) kept
    exists "$home.fallback" || return 0
    find_own_server
    until serves 0; do
        kill -0 "$MAINPID" 2>/dev/null || return 0
        if ((SECONDS >= deadline)); then
            say "the new release does not serve after $1 s"
            kill -KILL "$MAINPID"
            return
        fi
        sleep 0.2
    done
    kept=$home.old-$(version_in "$home.fallback")
    discard "$kept"
    rename "$home.fallback" "$kept"
}

trial_is_over() {
    reason="the new release does not serve yet"
    ! exists "$home.next" && ! exists "$home.fallback"
}
