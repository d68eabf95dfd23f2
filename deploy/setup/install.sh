# shellcheck shell=bash
# Installs this host's files, and starts ZooKeeper.

# provide SOURCE TARGET: installs a file unless it exists.
provide() {
    if [[ ! -e $2 ]]; then
        change "write $2" put "$1" "$2" 644
    elif ! cmp -s "$1" "$2"; then
        say "keeping $2, which differs from this release's"
    fi
}

# strays USER DIRECTORY [ACTION...]: finds what belongs to another user. Only the directory itself may be a link.
strays() {
    PATH=/usr/bin:/bin find -H "$2" -ignore_readdir_race -name lost+found -prune -o ! -user "$1" "${@:3}"
}

# adopt USER DIRECTORY...: the files on a kept disk have the user IDs of the previous system. systemd would repair that
# only if the top directory had the wrong owner too.
adopt() {
    local dir
    getent passwd "$1" >/dev/null || return 0
    for dir in "${@:2}"; do
        [[ ! -d $dir || ! $(strays "$1" "$dir/" -print -quit) ]] ||
            change "give the files in $dir to the user $1" strays "$1" "$dir/" -execdir chown --no-dereference "$1:" {} +
    done
}

# The files that were kept may have come from another system too.
check_access() {
    local file files=("$config" "$launcher" "$home"/lib/*.jar)
    ! needs_secret || files+=("$server_key" "$server_ca")
    for file in "${files[@]}"; do
        setpriv --reuid zookeeper --regid zookeeper --init-groups test -r "$file" ||
            fail "the user zookeeper cannot read $file; run \`chmod -R a+rX $home\` for a jar, and otherwise" \
                "\`chgrp -R zookeeper ${config%/*} && chmod -R g+rX ${config%/*}\`"
    done
}

install_files() {
    local dir
    [[ -e $home ]] || change "install ZooKeeper in $home" copy_release
    getent group zookeeper >/dev/null || change "add the group zookeeper" groupadd --system zookeeper
    getent passwd zookeeper >/dev/null || change "add the user zookeeper" \
        useradd --system --gid zookeeper --home-dir $disks --shell /usr/sbin/nologin zookeeper
    ! needs_secret || install_credentials
    provide "$work/zoo.cfg" "$config"
    provide "$deploy/FastFailover.java" "$launcher"
    provide "$deploy/zookeeper.service" "$unit"
    for dir in "$disks"{,/data,/log,/data/version-2,/log/version-2}; do
        [[ -d $dir && $(stat -L -c %U "$dir") == zookeeper ]] ||
            change "give $dir to the user zookeeper" install -d -o zookeeper -g zookeeper -m 700 "$dir"
    done
    provide "$work/myid" "$disks/data/myid"
    adopt zookeeper "$disks"{,/data,/log,/data/version-2,/log/version-2}
    ((number == 1)) || adopt "$(property bequest User)" "$node_disk"{,/rocksdb}
    [[ $is_dry ]] || check_access
    if has_own_settings; then
        ! uses_secret || amend "$settings" node_credentials
        provide "$work/bequest.env" "$settings"
    elif ! cmp -s "$work/bequest.env" "$settings"; then
        change "write $settings" put "$work/bequest.env" "$settings" 600
    fi
    ! uses_secret || amend "$gateway_settings" gateway_credentials
    [[ ! $has_gateway ]] || provide "$work/gateway.env" "$gateway_settings"
    [[ $is_dry ]] || systemctl daemon-reload
}

# A server that is running would join a quorum without deleting `initialize`, which could later outlive its data.
allow_vote() {
    local file
    systemctl stop zookeeper
    # With `initialize`, ZooKeeper refuses the epoch -1 as older than its empty database.
    for file in "$disks"/data/version-2/{current,accepted}Epoch; do
        [[ ! -e $file || $(<"$file") != -1 ]] || rm "$file"
    done
    if [[ $has_group ]]; then touch "$permit"; else rm -f "$permit"; fi
    touch "$disks/log/initialize"
    sync --file-system "$disks/data"
}

# start UNIT: never restarts it. A port may have been taken while this host waited for the others.
start() {
    check_ports "$1"
    [[ $(property "$1" ActiveState) == active && $(property "$1" UnitFileState) == enabled ]] ||
        change "enable and start $1.service" systemctl --quiet enable --now "$1"
}

has_joined() {
    reason="the server on ${hosts[number]} is in no quorum"
    serves "$number"
}

start_zookeeper() {
    if [[ $may_vote ]]; then
        change "let this empty server vote, because all hosts are empty" allow_vote
    elif [[ -e $disks/log/initialize ]]; then
        change "delete $disks/log/initialize, which would let an empty server vote" rm -f "$disks/log/initialize"
    fi
    start zookeeper
    [[ $is_dry ]] || wait_for ZooKeeper has_joined ||
        fail "$reason after $wait_seconds s. See \`journalctl --unit zookeeper\` on each host, and check the ports. If two" \
            "hosts are lost, see \"Recover from the loss of two hosts\" in $guide"
    stop_answering
}
