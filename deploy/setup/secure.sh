# shellcheck shell=bash
# Takes one of the five steps that close a running cluster. A step asks the servers and nodes whether every host has
# finished the previous one, and asks this host's own whether it is done. So it keeps no record, and can be repeated.

steps=(''
    "ZooKeeper also accepts TLS"
    "the nodes use TLS, and admit clients with and without it"
    "ZooKeeper's servers and the gateways use TLS"
    "ZooKeeper refuses plaintext"
    "the nodes refuse clients without TLS and a token")

check_securable() {
    local key
    for key in BEQUEST_{ZK_CA,HTTP_CERT,HTTP_TOKENS}; do
        [[ ! $(setting "$settings" "$key") ]] ||
            fail "$settings sets $key, so the cluster has its own protection; complete that as docs/guides/security.md shows"
    done
    ((tls_step > 0)) || ! grep -Eq '^\s*(ssl|secureClientPort)' "$config" ||
        fail "$config has its own TLS settings; complete them as docs/reference/zookeeper.md#closed-ensembles shows"
    [[ $(property zookeeper ExecStart) == *" $launcher "* ]] ||
        fail "zookeeper.service does not start $launcher; see docs/reference/zookeeper.md#adding-the-launcher"
}

# too_early STEP HOST [CAUSE]
too_early() {
    fail "step $step must wait, because $2 has not finished step $1${3:+ ($3)}; run \`bequest-setup --secure $1\` there," \
        "and start any service that is down. Nothing was changed"
}

# gauges NUMBER: prints a server's metrics, if it serves over TLS.
gauges() {
    tls_step=4 ask "$1" 2181 mntr || true
}

# server_has NUMBER STEP: whether that server serves with the settings of step 1, 3 or 4, or with later ones.
server_has() {
    local proofs=([1]='zk_quorum_tls ' [3]='zk_quorum_tls 1' [4]='zk_quorum_plaintext 0')
    [[ $(gauges "$1") == *"${proofs[$2]}"* ]]
}

# require_servers STEP
require_servers() {
    local n
    for n in 1 2 3; do server_has "$n" "$1" || too_early "$1" "${hosts[n]}"; done
}

# With the secret, can-stop reaches the other hosts' nodes only over TLS.
nodes_use_tls() {
    local host
    for host in "${hosts[@]:1}"; do
        reason="$(bequest can-stop "$host" --only node 2>&1)" && continue
        [[ ! $reason =~ (node\ [0-9]+)[^$'\n']*does\ not\ use\ TLS ]] || too_early 2 "the host of ${BASH_REMATCH[1]}"
        return 1
    done
}

# Before step 3, some servers or nodes may lack TLS, and all of them admit plaintext.
may_restart() {
    local is_anonymous=''
    ((step > 2)) || is_anonymous=yes
    can_stop "$part"
}

# await_restart zookeeper|node
await_restart() {
    local part=$1
    wait_for "the other hosts" may_restart || fail "cannot restart this host's $part after $wait_seconds s: $reason"
}

own_server_has_step() {
    reason="the server on $own_host does not serve with the new settings"
    server_has 0 "$step"
}

# The launcher of an earlier release can hang with TLS, and does not report the steps.
replace_launcher() {
    [[ -e $launcher.before-tls ]] || cp -p "$launcher" "$launcher.before-tls"
    rewrite "$deploy/FastFailover.java" "$launcher"
}

secure_server() {
    ! own_server_has_step || return 0
    await_restart zookeeper
    if ((tls_step < step)); then
        cmp -s "$deploy/FastFailover.java" "$launcher" ||
            change "replace $launcher, and keep it as $launcher.before-tls" replace_launcher
        with_tls "$config" "$step" >"$work/zoo.cfg"
        change "write $config" rewrite "$work/zoo.cfg" "$config"
    fi
    change "restart ZooKeeper" systemctl restart zookeeper
    [[ $is_dry ]] || wait_for ZooKeeper own_server_has_step ||
        fail "$reason after $wait_seconds s; see \`journalctl --unit zookeeper\`, and repeat this command"
}

# process_has UNIT VARIABLE: whether the unit's running process was started with that setting.
process_has() {
    grep -qsz "^$2=." "$proc/$(property "$1" MainPID)/environ"
}

# Another host can be stopped only if this host's node serves.
own_node_serves() {
    local host
    for host in "${hosts[@]:1}"; do
        own_host=$host part=node may_restart || return
    done
}

restart_node() {
    change "restart the node" systemctl restart bequest
    [[ $is_dry ]] || wait_for "the node" own_node_serves ||
        fail "the nodes do not both serve after $wait_seconds s: $reason; see \`journalctl --unit bequest\`"
}

accept_tls() {
    local n
    obtain_secret new
    for n in 1 2 3; do [[ ! $secret ]] || refuse_wrong_secret "$n" "$(gauges "$n")"; done
    if ((tls_step == 0)); then
        source=$home
        version="$(version_in "$home")" || fail "$home needs exactly one lib/zookeeper-VERSION.jar; remove the others"
        run_check "this release's launcher" "$deploy/FastFailover.java"
    fi
    install_credentials
    secure_server
}

give_nodes_the_secret() {
    require_servers 1
    install_credentials
    if runs bequest && ! process_has bequest BEQUEST_SECRET_FILE; then
        await_restart node
        amend "$settings" node_credentials
        restart_node
    else
        amend "$settings" node_credentials
    fi
}

# The gateway comes first, so that the server's settings also prove that it is done.
dial_with_tls() {
    require_servers 1
    [[ $(setting "$settings" BEQUEST_SECRET_FILE) ]] || too_early 2 "$own_host"
    wait_for "the nodes" nodes_use_tls || fail "the nodes do not both serve after $wait_seconds s: $reason"
    install_credentials
    amend "$gateway_settings" gateway_credentials
    ! runs bequest-gateway || process_has bequest-gateway BEQUEST_CACERT ||
        change "restart the gateway" systemctl restart bequest-gateway
    secure_server
}

refuse_plaintext() {
    require_servers 3
    secure_server
}

drop_anonymous() {
    sed -E '/^\s*BEQUEST_ADMIT_ANONYMOUS\s*=/d' "$settings" >"$work/bequest.env"
    cmp -s "$work/bequest.env" "$settings" || change "write $settings" rewrite "$work/bequest.env" "$settings"
}

refuse_anonymous() {
    require_servers 4
    if runs bequest && process_has bequest BEQUEST_ADMIT_ANONYMOUS; then
        await_restart node
        drop_anonymous
        restart_node
    else
        drop_anonymous
    fi
}

say_next() {
    local refusal next="Once all three hosts have finished it, run \`bequest-setup --secure $((step + 1))\` on each"
    case $step in
    4) next="Once all three hosts have finished it, give every client the files in $clients. Then run"
        next+=" \`bequest-setup --secure 5\` on each host" ;;
    5) next="The cluster is closed"
        refusal="$(bequest access closed 2>&1)" || next="Run it on the other hosts. The cluster is not closed yet: $refusal" ;;
    esac
    say "This host has finished step $step. $next."
}

secure() {
    read_cluster
    check_securable
    [[ $step == 1 || -e $secret_file ]] || too_early 1 "$own_host"
    find_secret
    say "step $step of 5: ${steps[step]}"
    case $step in
    1) accept_tls ;;
    2) give_nodes_the_secret ;;
    3) dial_with_tls ;;
    4) refuse_plaintext ;;
    5) refuse_anonymous ;;
    esac
    [[ $is_dry ]] || say_next
}
