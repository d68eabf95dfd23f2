# shellcheck shell=bash disable=SC2016,SC2154 # The hosts expand their commands. scripts/checks/systemd has the rest.
# The part of scripts/checks/systemd that follows docs/guides/maintenance.md. A client on host 4 writes through that
# host's gateway throughout, and no task may fail one of its calls.

calls=$run/calls.log
failed_tasks=()
await_trial='timeout 100 bash -c "until test -e /opt/zookeeper.fallback; do sleep 0.05; done"'
hang='new java.util.concurrent.Semaphore(0).acquireUninterruptibly();'

# has_called COUNT: whether the last of at least so many calls has succeeded.
has_called() {
    (($(wc -l <"$calls") >= $1)) && [[ $(tail -n 1 "$calls") == ok* ]]
}

# task NAME FUNCTION...: counts the calls until the cluster is whole again.
task() {
    local first
    say "== $1"
    first=$(($(wc -l <"$calls") + 1))
    "${@:2}"
    on 1 'for host in zoo{1,2,3}; do bequest can-stop $host --zk $ZK --wait 2min; done'
    eventually has_called $(($(wc -l <"$calls") + 20))
    tail -n "+$first" "$calls" >"$run/task.log"
    awk -v name="$1" '$1 == "failed" { failed++ } $1 == "ok" && $2 > longest { longest = $2 }
        END { printf "%6d %6d %10d  %s\n", NR, failed, longest, name }' "$run/task.log" | tee -a "$run/tasks.log"
    if grep ^failed "$run/task.log" | sort | uniq -c; then failed_tasks+=("$1"); fi
}

# maintain HOSTS HEADING [NUMBER]: follows the guide on one host after the other, without a pause.
maintain() {
    local n
    for n in ${1//,/ }; do guide=maintenance follow "$n" "${@:2}"; done
}

# restarts HOSTS UNIT FUNCTION...: calls it, and fails unless the unit then has another process on each host.
restarts() {
    on "$1" "systemctl show -P MainPID $2 >old-pid"
    "${@:3}"
    on "$1" "[[ \$(systemctl show -P MainPID $2) != @(0|\$(<old-pid)) ]]"
}

reboot_hosts() {
    local n status
    for n in 1 2 3; do
        # The shutdown can end the shell that asked for it.
        maintain "$n" "Reboot a host" || (($? > 128))
        status=0
        wait "${containers[n]}" || status=$?
        ((status == 133)) || fail "host $n has exited with $status instead of rebooting"
        power_on "$n"
    done
}

# Each host gets a package with a higher version than the installed one.
upgrade_nodes() {
    rm -rf /run/newer
    dpkg-deb --raw-extract "$run"/package/*.deb /run/newer
    sed -i '/^Version:/s/$/+newer/' /run/newer/DEBIAN/control
    mkdir -p /run/shared/newer
    dpkg-deb --root-owner-group -Znone --build /run/newer /run/shared/newer >/dev/null
    directory=/mnt/newer restarts 2,3 bequest maintain 1,2,3 "Upgrade the nodes and gateways" 2
    on 1 '[[ $(systemctl is-active bequest) == inactive ]]; dpkg-query --show bequest | grep +newer'
}

move_leadership() {
    local leader n
    for n in 2 3 2; do
        maintain "$n" "Move the leadership"
        find_leader
        ((leader != n)) || fail "node $n still leads"
        # The client must have left that node, and then does not notice its pause.
        eventually has_called $(($(wc -l <"$calls") + 20))
        on "$n" 'systemctl kill --signal STOP bequest; sleep 5; systemctl kill --signal CONT bequest'
        on "$n" "bequest can-stop zoo$leader --zk \$ZK --wait 2min"
    done
}

# Sets $zookeeper_leader.
find_zookeeper_leader() {
    on 1 'bequest doctor --zk $ZK >output || true; grep -Po "zookeeper_leader server=zoo\K." output >/mnt/leader' &&
        zookeeper_leader=$(</run/shared/leader)
}

move_zookeeper_leader() {
    local zookeeper_leader former
    eventually find_zookeeper_leader
    former=$zookeeper_leader
    maintain "$former" "Move ZooKeeper's leader"
    eventually find_zookeeper_leader
    ((zookeeper_leader != former)) || fail "server $former still leads"
}

# runs HOSTS VERSION: their servers serve with it now.
runs() {
    on "$1" "bequest ask-zookeeper 127.0.0.1:2181 srvr >answer
        grep '^Zookeeper version: ${2}[-,]' answer; grep -E '^Mode: (leader|follower)' answer
        test -f /opt/zookeeper/lib/zookeeper-$2.jar"
}

is_tidy() {
    on "$1" '[[ -z $(find /opt /etc/systemd/system -maxdepth 1 -name "zookeeper.*" ! -name "*.old-*" ! -name "*.service") ]]'
}

# change_release HOSTS HEADING VERSION
change_release() {
    local n
    for n in ${1//,/ }; do
        on "$n" "$(block maintenance "$2" | sed "s/old-3\.9\.5/old-$old_version/")"
        runs "$n" "$3"
        is_tidy "$n"
    done
}

refuse_upgrades() {
    local jaas=/etc/systemd/system/zookeeper.service.d/jaas.conf
    on 2 "cp $archive altered.tar.gz; echo >>altered.tar.gz; cp $archive.sha512 altered.tar.gz.sha512"
    unchanged 2 refuses 2 'download both again' "bequest-setup --upgrade-zookeeper altered.tar.gz"
    unchanged 2 on 2 "$upgrade --dry-run"

    on 2 'sed -i.kept s/leaderIs/leaderWas/ /etc/zookeeper/FastFailover.java'
    unchanged 2 refuses 2 'private field Learner.leaderWas' "$upgrade"
    on 2 'mv /etc/zookeeper/FastFailover.java{.kept,}'

    on 3 'systemctl stop zookeeper'
    unchanged 2 refuses 2 'cannot be stopped' "$upgrade --wait 3"
    on 3 'systemctl start zookeeper'

    # Only the step to 3.9.6 or later locks clients out.
    [[ $old_version == 3.9.[45] && $new_version != 3.9.[45] ]] || return 0
    on 2 "echo 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_a=\"b\"; };' >/etc/zookeeper/jaas
        mkdir ${jaas%/*}
        printf '[Service]\nEnvironment=JDK_JAVA_OPTIONS=-Djava.security.auth.login.config=/etc/zookeeper/jaas\n' >$jaas"
    unchanged 2 refuses 2 'fips-mode=false' "$upgrade"
    on 2 "echo fips-mode=false >>/etc/zookeeper/zoo.cfg; $upgrade --dry-run; rm -r ${jaas%/*}; systemctl daemon-reload"
}

# break_new_release HOST ACTION: from now on, the host's launcher does this instead of starting the new release. It
# still passes the test, whose servers have other settings.
break_new_release() {
    on "$1" "sed -i.kept '/String version = /a if (version.equals(\"$new_version\") \&\& arguments[0].startsWith(\"/etc\")) { $2 }' \
        /etc/zookeeper/FastFailover.java"
}

repair_new_release() {
    on "$1" 'mv /etc/zookeeper/FastFailover.java{.kept,}'
}

# kill_at HOST PREFIX [COMMAND]: kills the upgrade and its children once it has announced that step, and the command ends.
kill_at() {
    on "$1" "exec 3< <(exec setsid $upgrade --wait 30 2>&1); grep -m 1 '^$2' <&3; ${3:-:}; kill -KILL -- -\$!
        flock /usr/share/bequest/deploy true"
}

try_broken_releases() {
    local action
    for action in 'exit("broken");' "$hang"; do
        break_new_release 1 "$action"
        refuses 1 "serves with $old_version again" "$upgrade --wait 30"
        runs 1 "$old_version"
        is_tidy 1
        kill_at 1 restart "$await_trial"
        eventually runs 1 "$old_version"
        repair_new_release 1
    done
}

interrupt_upgrades() {
    local step
    for step in testing copy write; do
        kill_at 2 "$step"
        runs 2 "$old_version"
    done
    kill_at 2 restart "$await_trial"
    eventually runs 2 "$new_version"
    change_release 2 "Upgrade ZooKeeper" "$new_version"

    say "-- the host loses power during a trial"
    break_new_release 1 "$hang"
    kill_at 1 restart "$await_trial"
    kill -KILL "${inits[1]}"
    wait "${containers[1]}" || true
    power_on 1
    eventually runs 1 "$old_version"
    repair_new_release 1
    change_release 1 "Upgrade ZooKeeper" "$new_version"

    say "-- a server that is down goes back"
    on 1 'systemctl stop zookeeper'
    change_release 1,2 "Go back" "$old_version"
}

# jar_version DIRECTORY
jar_version() {
    basename "$1"/lib/zookeeper-[0-9]*.jar .jar | cut -d - -f 2
}

check_zookeeper_upgrades() {
    local upgrade="bequest-setup --upgrade-zookeeper $archive" old_version new_version
    old_version="$(jar_version "$ZOOKEEPER_OLD_HOME")"
    new_version="$(jar_version "$ZOOKEEPER_HOME")"
    task "upgrade ZooKeeper from $old_version to $new_version" change_release 1,2,3 "Upgrade ZooKeeper" "$new_version"
    unchanged 3 change_release 3 "Upgrade ZooKeeper" "$new_version"
    task "go back to $old_version" change_release 1,2,3 "Go back" "$old_version"
    task "refuse upgrades of ZooKeeper" refuse_upgrades
    task "try releases that exit or hang" try_broken_releases
    task "interrupt upgrades of ZooKeeper" interrupt_upgrades
}

# Host 4 gets the clients' files, and its gateway uses them.
equip_client() {
    share_client_files
    on 4 'cp -rpT /mnt/client /etc/bequest/client'
    guide=clients follow 4 "The gateway" 2
}

# The client uses TLS from the moment when /run/credentials exists.
start_client() {
    eventually on 4 'curl -fsS -X PUT -d 0 127.0.0.1:2379/kv/kept'
    nsenter --target "${inits[4]}" --net scripts/lib/kept-writer /run/credentials >"$calls" &
    client=$!
    eventually has_called 1
    printf '%6s %6s %10s  %s\n' calls failed "longest ms" task >"$run/tasks.log"
}

stop_client() {
    kill "$client"
    rm /run/credentials
    cat "$run/tasks.log"
    ((${#failed_tasks[@]} == 0)) || fail "calls have failed during: ${failed_tasks[*]@Q}; see $calls"
}

check_maintenance() {
    say "== a new cluster and a client's host for the maintenance guide"
    set_up_cluster ${ZOOKEEPER_OLD_HOME:+--zookeeper /srv/old}
    boot 4
    equip_client
    ln -s shared/client /run/credentials
    start_client
    task "move the leadership" move_leadership
    task "upgrade the nodes" upgrade_nodes
    directory=/mnt/newer task "upgrade the gateway" \
        restarts 4 bequest-gateway maintain 4 "Upgrade the nodes and gateways"
    task "restart ZooKeeper" restarts 1,2,3 zookeeper maintain 1,2,3 "Restart ZooKeeper"
    task "move ZooKeeper's leader" move_zookeeper_leader
    task "reboot each host" reboot_hosts
    if [[ ${ZOOKEEPER_OLD_HOME:-} ]]; then
        check_zookeeper_upgrades
    else
        say "== not run: upgrades of ZooKeeper need ZOOKEEPER_OLD_HOME"
    fi
    stop_client
}
