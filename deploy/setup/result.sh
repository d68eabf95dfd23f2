# shellcheck shell=bash
# Checks that the cluster survives the loss of any host.

cluster_is_whole() {
    local n
    for n in 1 2 3; do
        reason="the server on ${hosts[n]} is in no quorum"
        serves "$n" || return
    done
    [[ $has_group ]] || return 0
    read_group || return
    reason="not every node is ready"
    [[ ! $report =~ live=false|no\ leader|problem ]]
}

# Prints the doctor's options for the running gateway, whose settings may differ from those in its file.
gateway_options() {
    local line listen=127.0.0.1:2379
    while IFS= read -r -d '' line; do
        case $line in
        BEQUEST_GATEWAY_LISTEN=?*) listen=${line#*=} ;;
        BEQUEST_ENDPOINTS=?*) say "--gateway-endpoints=${line#*=}" ;;
        BEQUEST_CACERT=?*) say "--cacert=${line#*=}" ;;
        BEQUEST_CERT=?*) say "--cert=${line#*=}" ;;
        BEQUEST_KEY=?*) say "--key=${line#*=}" ;;
        BEQUEST_TOKEN_FILE=?*) say "--token-file=${line#*=}" ;;
        esac
    done <"$proc/$(property bequest-gateway MainPID)/environ" || return
    sed -E 's#^(https?://)?(\*|0\.0\.0\.0)?:#127.0.0.1:#; s#^(https?://)?\[::\]:#[::1]:#; s#^#--gateway=#' <<<"$listen"
}

# Prints the first of the doctor's $findings that puts a failover in doubt. Without a group, only ZooKeeper counts.
first_risk() {
    local checks='server|ensemble|routes'
    [[ ! $has_group ]] || checks+='|members|links|standby|gateway'
    grep -m 1 -E "^((warning|error) +($checks)|unchecked ensemble)[ :]" <<<"$findings"
}

# Leaves the doctor's output in $findings.
survives_a_loss() {
    local name options=()
    findings=''
    for name in "${units[@]}"; do
        reason="$name.service does not run; see \`journalctl --unit $name\`"
        [[ $(property "$name" ActiveState) == active ]] || return
    done
    if [[ $has_gateway ]]; then
        gateway_options >"$work/options" 2>/dev/null || return
        mapfile -t options <"$work/options"
    fi
    findings="$(bequest doctor --group "$group" "${options[@]}" 2>&1)" || true
    reason="the doctor has failed"
    grep -q '^summary: ' <<<"$findings" || return
    reason="$(first_risk | sed -E 's/^\w+ +//')" || return 0
    return 1
}

# A cluster whose access is not recorded serves as it always has, so that error alone does not fail a repair.
check_errors() {
    [[ $findings != *"summary: error=0 "* ]] || return 0
    if [[ $findings != *"summary: error=1 "* ]] || ! grep -Eq '^error +access[ :]' <<<"$findings" || ! is_unrecorded; then
        fail "the doctor has found errors; apply their remedies"
    fi
    warn "the cluster admits everybody; see \"Close an open cluster\" in $maintenance, or run \`bequest access insecure\`"
}

check_result() {
    local status=0 patience=$((wait_seconds < 60 ? wait_seconds : 60))
    # The doctor reports whatever is still missing after this.
    wait_for "the cluster" cluster_is_whole || patience=0
    # Each run of the doctor reads all data, so it is repeated only until cached addresses must have expired.
    wait_for "the doctor" survives_a_loss $patience || status=1
    [[ ! $findings || (! $has_group && $status == 0) ]] || say "$findings"
    check_ports "${units[@]}"
    ((status == 0)) || fail "the cluster may not survive the loss of a host: $reason. Correct that, and repeat this command"
    [[ ! $has_group ]] || check_errors
}
