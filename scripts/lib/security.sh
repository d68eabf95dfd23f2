# shellcheck shell=bash disable=SC2016,SC2154 # The hosts expand their commands. scripts/checks/systemd has the rest.
# The part of scripts/checks/systemd that concerns the cluster's secret.

make_secret() {
    rm -f /run/shared/secret
    on 1 'bequest secret new --dedicated-ensemble --output /mnt/secret'
}

share_client_files() {
    on 2 'cp -rpT /etc/bequest/client /mnt/client'
}

check_wrong_paste() {
    local first third
    say "== a host with another secret names it, and the others wait"
    on 3 'bequest secret new --dedicated-ensemble --output other-secret'
    # Host 3 gives up as soon as it hears host 1, so host 1 must hear it first.
    on 3 'ip rule add ipproto 6 dport 2889 blackhole'
    refuses 1 'wrong secret: zoo3' "$new_cluster --wait 45" &
    first=$!
    refuses 3 'wrong secret: zoo1.*repeat this command' "$new_cluster --secret-file other-secret" &
    third=$!
    eventually on 1 "grep -q 'wrong secret: zoo3' output"
    on 3 'ip rule delete ipproto 6 dport 2889 blackhole'
    wait "$third"
    wait "$first"
    on 1,3 'test ! -e /etc/bequest/secret'
}

# Whether the cluster admits only those with credentials, and the secret is only where it belongs.
check_closed() {
    say "== the cluster is closed"
    on 1 '[[ $(bequest access --zk $ZK) == closed ]]; bequest doctor --zk $ZK >output; grep -E "^ok +acl" output'
    on 1 'unset CURL_HOME; for node in zoo{2,3}:8101; do
            if curl -fsS $node/kv/1; then exit 1; fi
            [[ $(curl -sS --cacert /etc/bequest/client/ca.pem -o /dev/null -w "%{http_code}" https://$node/kv/1) == 401 ]]
        done'
    on 1,2,3 '[[ $(bequest ask-zookeeper $HOST:2181 mntr) == *"zk_quorum_plaintext 0"* ]]
        exec 3<>/dev/tcp/$HOST/2181; echo srvr >&3; [[ $(timeout 5 cat <&3) != *Mode* ]]'
    on 1 '[[ $(stat -c %U:%a /etc/bequest/secret) == root:600 ]]'
    on 2,3 '[[ $(stat -c %U:%G:%a /etc/bequest/secret) == root:bequest:640 ]]; ! grep -sFf /etc/bequest/secret screen'
    on 1,2,3 'journalctl --output export >journal
        grep -rlsFf /etc/bequest/secret journal /etc /tmp /var/log /proc/[0-9]*/{cmdline,environ} >output || true
        [[ $(<output) == /etc/bequest/secret ]]
        as() { setpriv --reuid $1 --regid $(id -g $1) --clear-groups "${@:2}"; }
        for file in /etc/zookeeper/server.pem /etc/bequest/{secret,client/{curlrc,etcdctl.env,*token*}}; do
            as nobody test ! -r $file
        done
        nsenter --target $(systemctl show -P MainPID bequest-gateway) --mount test ! -s /etc/bequest/secret'
}

set_up_open_cluster() {
    local package=${BEQUEST_OLD_DEB:-} choice=--insecure
    [[ ! $package ]] || choice=''
    for host in 1 2 3 4; do boot "$host"; done
    together 1,2,3 "$guide_line $choice"
    on 4 'echo BEQUEST_ENDPOINTS=zoo2:8101,zoo3:8101 >/etc/bequest/gateway.env; systemctl enable --now bequest-gateway'
    on 4 'curl -fsS -X PUT -d kept zoo2:8101/kv/1'
}

# Neither needs a flag, or minds that the cluster's access may be unrecorded.
maintain_open_cluster() {
    unchanged 2 on 2 "$guide_line"
    on 2 "bequest-setup --upgrade-zookeeper $archive"
    discard 1
    boot 1
    follow 1 "Replace a host"
}

# take_step STEP HOSTS
take_step() {
    local n
    for n in ${2//,/ }; do
        on "$n" "unset BEQUEST_SECRET_FILE; STEP=$1 at-terminal '$(block maintenance "Close an open cluster")'
            grep 'has finished step $1' screen"
    done
}

# close_step STEP: the next step is refused until the last host has taken this one, which can be repeated.
close_step() {
    local next="bequest-setup --secure $(($1 + 1))"
    take_step "$1" 1,2
    (($1 == 5)) || unchanged 2 refuses 2 "has not finished step $1" "$next"
    take_step "$1" 3
    unchanged 3 take_step "$1" 3
}

begin_closing() {
    rm -f /run/shared/secret
    unchanged 2 refuses 2 'has not finished step 1' 'bequest-setup --secure 2'
    take_step 1 1
    on 2 'bequest secret new --dedicated-ensemble --output other-secret'
    unchanged 2 refuses 2 'wrong secret' 'bequest-setup --secure 1 --secret-file other-secret'
    close_step 1
}

move_client() {
    equip_client
    ln -s shared/client /run/credentials
    eventually has_called $(($(wc -l <"$calls") + 20))
    on 1 "count() { $(block maintenance "Close an open cluster" 2); }"'
        count >before; sleep 2; count | diff before -; grep " [1-9]" before'
}

check_new_secret() {
    local last
    say "== the secret is replaced"
    on 2 'cp -p /etc/bequest/secret old-secret; cp -rp /etc/bequest/client old-client; curl -fsS zoo2:8101/kv/kept >/mnt/last'
    last=$(</run/shared/last)
    unchanged 2 refuses 2 'zoo1 does not run --replace-secret' 'bequest-setup --replace-secret --secret-file other-secret --wait 5'
    rm /run/shared/secret
    guide=maintenance terminal=yes follow 1,2,3 "Replace the secret"
    check_closed
    refuses 2 'wrong secret' 'bequest status --zk $ZK --secret-file old-secret'
    on 2 'old=(--oauth2-bearer $(<old-client/read-write.token))
        [[ $(curl -sS "${old[@]}" -o /dev/null -w "%{http_code}" zoo2:8101/kv/1) == 401 ]]'
    equip_client
    eventually on 1,2,3,4 "[[ \$(curl -fsS 127.0.0.1:2379/kv/1) == kept && \$(curl -fsS 127.0.0.1:2379/kv/kept) == $last ]]"
}

check_security() {
    local step
    say "== an open cluster and a client's host"
    set_up_open_cluster
    start_client
    task "upgrade the nodes" upgrade_nodes
    directory=/mnt/newer task "upgrade the gateway" maintain 4 "Upgrade the nodes and gateways"
    task "repeat the setup, and replace a host" maintain_open_cluster
    task "close the cluster: step 1" begin_closing
    for step in 2 3 4; do task "close the cluster: step $step" close_step "$step"; done
    task "move the client" move_client
    task "close the cluster: step 5" close_step 5
    stop_client
    check_closed
    check_new_secret
}
