# shellcheck shell=bash
# Decides whether an empty ZooKeeper server may start, and whether it may vote.

# A server that has never been in a quorum has at most an empty snapshot. Its epoch is 0 if it was allowed to vote, and
# otherwise -1.
server_has_data() {
    local file
    for file in "$disks"/{data,log}/version-2/{log,snapshot}.*; do
        [[ ! -e $file || $file == */snapshot.0 ]] || return 0
    done
    file=$disks/data/version-2/currentEpoch
    [[ -e $file && ! $(<"$file") =~ ^(0|-1)$ ]]
}

has_data() {
    server_has_data || [[ -e $node_disk/rocksdb ]]
}

# identity NUMBER: what that host must have been told, for all three to set up the same cluster. The fingerprint comes
# last, so that a difference in it alone can be named.
identity() {
    say "host=$1 hosts=${hosts[1]},${hosts[2]},${hosts[3]} api=${api:-none}${task:+ task=$task} secret=$fingerprint"
}

# answer IDENTITY: looks at the disks for each question, because a stored answer could outlive the first write.
answer() {
    if has_data; then say "data $1"; else say "empty $1"; fi
}

# Only --new and --replace-secret answer, with different identities. So "empty" also means that the host's operator has
# called the cluster new.
start_answering() {
    local listen=$answer_port
    [[ ${addresses[number]} == 127.* ]] || listen="$(endpoint $answer_port)"
    setpriv --pdeathsig KILL systemd-socket-activate --listen "$listen" --accept --inetd \
        "$program" --answer "$(identity "$number")" &>/dev/null 9<&- &
    responder=$!
}

stop_answering() {
    [[ ! $responder ]] || { kill "$responder" && wait "$responder"; } 2>/dev/null || true
    responder=''
}

# Whether the ensemble serves. With the hosts in another order, this server would take the ID of another.
has_quorum() {
    local n response status=1
    for n in 1 2 3; do
        response="$(ask "$n" 2181 srvr)" || true
        refuse_wrong_secret "$n" "$response"
        [[ $response =~ Mode:\ (leader|follower) ]] || continue
        [[ ! $(ask "$n" 2181 conf) =~ serverId=([0-9]+) || ${BASH_REMATCH[1]} == "$n" ]] ||
            fail "${hosts[n]} is server ${BASH_REMATCH[1]}, but number $n in --hosts; list the hosts in their original order"
        status=0
    done
    return $status
}

# Prints "new" if the first host may make the secret, and otherwise "existing". A server that listens already has one.
cluster_age() {
    local n
    for n in 1 2 3; do
        # shellcheck disable=SC2016 # Expanded by the inner shell.
        if [[ ! $is_new ]] || timeout 3 bash -c ': <>"/dev/tcp/$0/2181"' "${addresses[n]}" 2>/dev/null; then
            say existing
            return
        fi
    done
    say new
}

# Succeeds once an empty server may start. If a quorum exists, it copies the data and does not vote. It may vote only if
# every host says that it is empty: silence can hide the only copy of the data, which two empty servers would outvote.
may_start() {
    local n response
    ! has_quorum || return 0
    reason="ZooKeeper has no quorum"
    [[ $is_new ]] || return 1
    reason=''
    for n in 1 2 3; do
        response="$(ask "$n" $answer_port)" || true
        case $response in
        "empty $(identity "$n")") ;;
        data\ *) reason+="${hosts[n]} has data; " ;;
        "empty $(fingerprint='' identity "$n")"?*) note_other_secret "$n" "${response##*=}" ;;
        empty\ *) reason+="${hosts[n]} was given ${response#* } instead of $(identity "$n"); " ;;
        *) reason+="${hosts[n]} does not answer on port $answer_port, so it may have data; " ;;
        esac
    done
    reason=${reason%; }
    [[ ! $reason ]] && may_vote=yes
}

# A server with a snapshot votes without the file `initialize`, so it needs no decision.
ask_hosts() {
    local snapshots=("$disks"/data/version-2/snapshot.*)
    [[ $is_dry || ! $is_new ]] || start_answering
    [[ ! -e ${snapshots[0]} ]] || return 0
    if [[ $is_dry ]]; then
        has_quorum || say "would wait until ZooKeeper has a quorum${is_new:+, or all hosts say that they are empty}"
        return
    fi
    wait_for "the other hosts" may_start ||
        fail "cannot start an empty server: $reason. Nothing was changed. If the cluster is new, run the same line with" \
            "--new on all three hosts at once. If it has ever had data, both other servers must run; if one is lost too," \
            "see \"Recover from the loss of two hosts\" in $guide"
    [[ $may_vote ]] || say "ZooKeeper has a quorum, so this host joins it"
}
