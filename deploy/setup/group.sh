# shellcheck shell=bash
# Finds or creates the group, and starts the node and the gateway.

# Leaves the group's status in $report, and fails if there is none.
read_group() {
    report="$(bequest status --group "$group" 2>&1)" || true
    reason=$report
    grep -q '^group name=' <<<"$report"
}

# Only a host that saw all hosts empty creates the group, and only with --new. An interrupted run leaves its permit, so
# the host's node must also never have run. The first host has no node that could show that.
find_group() {
    local heap
    ! read_group || return 0
    [[ $is_new && -e $permit && $report == *"no such cluster"* ]] || return 1
    [[ $number != 1 && ! -e $node_disk/rocksdb ]] || return 1
    heap="$(property zookeeper ExecStart | grep -oP ' -Xmx\K\w+' | tail -n 1)" ||
        fail "$unit sets no heap; add -Xmx4g to its ExecStart, and restart ZooKeeper"
    # The hosts race to do this. Creation is atomic, and changes no group that exists.
    reason="$(bequest init --voters 2,3 --api "$api" --zk-heap "${heap^^}" ${is_insecure:+--insecure} 2>&1)" || return 1
    say "$reason"
    read_group
}

await_group() {
    wait_for "the group" find_group ||
        fail "found no group after $wait_seconds s: $reason. If a run with --new was interrupted, repeat it on each host." \
            "If the cluster has had data, do not create a group: see docs/guides/operations.md#if-zookeeper-loses-data"
    rm -f "$permit"
    [[ $report =~ \ api=([^ ]+) ]] || fail "cannot read the group's API: $report"
    # A group without a label is of no kind until a node has joined it.
    local found=${BASH_REMATCH[1]/#unknown/kv}
    [[ ${api:-$found} == "$found" ]] || fail "the group has the API $found, which cannot be changed to $api; correct --api"
    [[ $number == 1 || $report == *" node=$number "* ]] ||
        fail "node $number is not a member of the group; add it with \`bequest member add\`, or pass --no-group"
}

# A cluster of release 0.1.8 has no record of whom it admits.
is_unrecorded() {
    [[ $(bequest access 2>&1) == unrecorded ]]
}

node_runs() {
    read_group || return
    reason="node $number is not live"
    grep -qE " node=$number .*live=true" <<<"$report"
}

start_group() {
    if [[ $is_dry ]]; then
        say "would wait for ZooKeeper and the group${is_new:+, and create the group if all hosts were empty}"
    else
        await_group
        [[ ! $is_insecure ]] || ! is_unrecorded || change "record the cluster as insecure" bequest access insecure
    fi
    ((number == 1)) || start bequest
    [[ ! $has_gateway ]] || start bequest-gateway
    [[ $is_dry || $number == 1 ]] || wait_for "the node" node_runs ||
        fail "$reason after $wait_seconds s; see \`journalctl --unit bequest\`, and check $settings"
}
