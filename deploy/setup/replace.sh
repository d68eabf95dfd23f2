# shellcheck shell=bash
# Replaces the secret on all three hosts at once. It needs neither the old secret nor a quorum, so a run that was
# interrupted anywhere can be repeated. Servers with different secrets cannot connect, so at most one side has a quorum.

# Succeeds once every host has said that it has this new secret, or serves with it.
hosts_agree() {
    local n response
    reason=''
    for n in 1 2 3; do
        response="$(ask "$n" $answer_port)" || true
        case ${response#* } in
        "$(identity "$n")") ;;
        "$(fingerprint='' identity "$n")"*) note_other_secret "$n" "${response##*=}" ;;
        *) serves "$n" || reason+="${hosts[n]} does not run --replace-secret; " ;;
        esac
    done
    reason=${reason%; }
    [[ ! $reason ]]
}

servers_serve() {
    has_group='' cluster_is_whole
}

await_hosts() {
    start_answering
    wait_for "the other hosts" hosts_agree ||
        fail "cannot replace the secret: $reason. Nothing was changed; run this command on all three hosts at once"
}

replace_secret() {
    local name
    read_cluster
    ! has_own_ca || fail "$settings sets BEQUEST_ZK_CA, so the cluster has its own certificates; replace those yourself"
    ((tls_step == 4)) || fail "this host's ZooKeeper admits clients without a secret; see \"Close an open cluster\" in $maintenance"
    check_port $answer_port zookeeper
    if [[ $given_secret ]]; then use_given_secret; else require_terminal; fi
    obtain_secret new
    ! cmp -s "$secret" "$secret_file" || warn "this host already has that secret, so whoever knows it keeps access"
    change "wait until all hosts have the same new secret" await_hosts
    ! runs bequest || change "stop the node" systemctl stop bequest
    install_credentials
    for name in "${units[@]}"; do
        change "restart $name.service" systemctl restart "$name"
    done
    [[ ! $is_dry ]] || return 0
    wait_for ZooKeeper servers_serve ||
        fail "$reason after $wait_seconds s; see \`journalctl --unit zookeeper\`, and repeat this command on all three hosts"
    stop_answering
    check_result
    say "The secret is replaced. Give every client the new files in $clients."
}
