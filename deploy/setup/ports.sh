# shellcheck shell=bash
# Checks that no other program holds a port that a unit needs.

# ports UNIT: prints each port that the unit needs, according to the files that it will have.
ports() {
    local file values=()
    case $1 in
    zookeeper)
        if [[ -e $config ]]; then file=$config; else file=$work/zoo.cfg; fi
        [[ ! $(setting "$file" "server.$number") =~ :([0-9]+):([0-9]+) ]] || values=("${BASH_REMATCH[@]:1}")
        values+=("$(setting "$file" clientPort)" "$(setting "$file" secureClientPort)" "$(setting "$file" hostProbePort)")
        [[ ! $is_new ]] || values+=("$answer_port")
        ;;
    bequest)
        if has_own_settings; then file=$settings; else file=$work/bequest.env; fi
        values=("$(setting "$file" BEQUEST_LISTEN)" "$(setting "$file" BEQUEST_HTTP)")
        ;;
    bequest-gateway)
        [[ ! -e $gateway_settings ]] || values=("$(setting "$gateway_settings" BEQUEST_GATEWAY_LISTEN)")
        values=("${values[0]:-2379}")
        ;;
    esac
    printf '%s\n' "${values[@]}" | sed -En 's|^(.*:)?0*([1-9][0-9]{0,4})/?$|\2|p'
}

# listeners PORT: prints the inode of each socket that listens on it, on any address.
listeners() {
    awk -v port="$(printf ':%04X$' "$1")" '$4 == "0A" && $2 ~ port { print $10 }' "$proc"/net/tcp*
}

# holders INODE: prints the ID of each process that has this socket.
holders() {
    { find "$proc"/[0-9]*/fd -lname "socket:\[$1\]" 2>/dev/null || true; } | awk -F / '{ print $(NF - 2) }' | uniq
}

# check_port PORT UNIT: fails if anything but that unit listens on the port. A unit that cannot get its port keeps
# trying, so it would take the port, and the other program's clients, as soon as that program restarts.
check_port() {
    local inode pids holder remedy="stop that program for good, or use another host"
    # This command itself listens there for a while.
    [[ $1 != "$answer_port" || ! $responder ]] || return 0
    for inode in $(listeners "$1"); do
        mapfile -t pids < <(holders "$inode")
        [[ " ${pids[*]} " != *" $(property "$2" MainPID) "* ]] || continue
        holder="another program"
        [[ ! ${pids[0]:-} ]] || holder="process ${pids[0]} ($(tr -cd '[:print:]' <"$proc/${pids[0]}/comm"))" || true
        # The unit may just have restarted.
        [[ $'\n'$(listeners "$1")$'\n' == *$'\n'$inode$'\n'* ]] || continue
        [[ $2 != bequest-gateway ]] || remedy="stop that program for good, omit --gateway, or put the lines \
$(head -n 1 "$work/gateway.env") and BEQUEST_GATEWAY_LISTEN=127.0.0.1:PORT with a free port into $gateway_settings"
        [[ $(property "$2" UnitFileState) != enabled ]] ||
            remedy+=". Until then, keep the unit from taking the port with \`systemctl disable --now $2\`"
        fail "$holder listens on port $1, which $2.service needs; $remedy"
    done
}

# check_ports UNIT...
check_ports() {
    local name port
    for name; do
        for port in $(ports "$name"); do check_port "$port" "$name"; done
    done
}
