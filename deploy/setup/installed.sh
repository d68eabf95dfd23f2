# shellcheck shell=bash
# Reads the facts of a host that is already set up, for the tasks that take no --hosts.

# listed_host NUMBER: prints that server's name in zoo.cfg.
listed_host() {
    [[ $(setting "$config" "server.$1") =~ ^(\[[^]]+\]|[^:]+): ]] && say "${BASH_REMATCH[1]}"
}

# Sets $number, $own_host and $tls_step.
read_installation() {
    local file
    for file in "$unit" "$config" "$settings" "$disks/data/myid"; do
        [[ -e $file ]] || fail "$file does not exist; $task needs a host that was set up as in $guide"
    done
    # The checks must see the unit that the restart will use.
    [[ $(property zookeeper NeedDaemonReload) != yes ]] || change "reload systemd's units" systemctl daemon-reload
    find_own_server
    [[ $tls_step == 4 || $(setting "$config" clientPort) == 2181 ]] ||
        fail "$config has neither secureClientPort=2181 nor clientPort=2181, which this command needs; add one"
    number="$(tr -cd 0-9 <"$disks/data/myid")"
    own_host="$(listed_host "$number")" ||
        fail "$config has no line server.$number for the ID in $disks/data/myid; correct one of them"
}

# Makes this host's server number 0, for `ask` and `serves`.
find_own_server() {
    local address key=clientPortAddress
    read_tls_step
    ((tls_step < 4)) || key=secureClientPortAddress
    address="$(setting "$config" $key)"
    addresses[0]=${address:-127.0.0.1}
}

# Sets what the options of a setup would: $hosts, $addresses, $units, $group, $has_group and $has_gateway.
read_cluster() {
    local n name
    read_installation
    [[ ! $(listed_host 4) ]] || fail "$config lists more than three servers; see docs/reference/zookeeper.md#closed-ensembles"
    for n in 1 2 3; do
        hosts[n]="$(listed_host "$n")" || fail "$config has no line server.$n; $task needs the three hosts of $guide"
        addresses[n]="$(resolve "${hosts[n]}")" || fail "${hosts[n]} does not resolve; add it to DNS or /etc/hosts"
    done
    units=(zookeeper)
    for name in bequest bequest-gateway; do
        [[ $(property "$name" UnitFileState) != enabled && $(property "$name" ActiveState) != active ]] || units+=("$name")
    done
    ! runs bequest-gateway || has_gateway=yes
    runs bequest || has_group=''
    group="$(setting "$settings" BEQUEST_GROUP)" group=${group:-kv}
}

# runs UNIT: whether this host is meant to run it.
runs() {
    [[ " ${units[*]} " == *" $1 "* ]]
}

own_server_serves() {
    reason="the server on $own_host is in no quorum"
    serves 0
}

# can_stop [PART]: the part is zookeeper or node.
can_stop() {
    reason="$(bequest can-stop "$own_host" --only "${1:-zookeeper}" 2>&1)"
}
