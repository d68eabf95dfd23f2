# shellcheck shell=bash
# Checks this host's system, names, files and disks, and renders its settings.

check_system() {
    local dir name
    ((EUID == 0)) || fail "this needs root; run it with sudo"
    [[ -d /run/systemd/system ]] || fail "systemd is not running; see \"Other systems\" in $guide"
    [[ -f $deploy/zoo.cfg ]] || fail "cannot find $deploy; run the bequest-setup that the package has installed"
    for name in ${has_group:+bequest} ${has_gateway:+bequest-gateway}; do
        [[ $task || $(property "$name" LoadState) == loaded ]] ||
            fail "systemd cannot load $name.service; install it as docs/guides/operations.md#installing shows"
    done
    # An unmounted disk looks like an empty one.
    for dir in $disks $disks/data $disks/log $node_disk; do
        ! findmnt --fstab --mountpoint "$dir" >/dev/null || mountpoint -q "$dir" ||
            fail "/etc/fstab lists $dir, but it is not mounted; mount it"
    done
}

# resolve NAME: prints the address that Java would choose, which prefers IPv4.
resolve() {
    { getent ahostsv4 "$1" || getent ahosts "$1"; } | awk 'NR == 1 { print $1 }'
}

check_names() {
    local n address own
    own="$(hostname -I)"
    for n in 1 2 3; do
        address="$(resolve "${hosts[n]}")" || fail "${hosts[n]} does not resolve; add it to DNS or /etc/hosts"
        [[ ! $address =~ ^(127\.|0\.|::1?$) ]] ||
            fail "${hosts[n]} resolves to $address, which other hosts cannot reach; correct it in /etc/hosts or DNS"
        [[ " ${addresses[*]} " != *" $address "* ]] || fail "two hosts have the address $address; list three hosts"
        addresses[n]=$address
        [[ " $own " == *" $address "* ]] || continue
        [[ ! $number ]] || fail "${hosts[number]} and ${hosts[n]} are both this host; list three hosts"
        number=$n
    done
    [[ $number ]] || fail "this host has the addresses ${own% }, but --hosts resolves to ${addresses[*]}; correct the" \
        "list, DNS or /etc/hosts"
}

# endpoint PORT: this host's address with a port.
endpoint() {
    if [[ ${addresses[number]} == *:* ]]; then say "[${addresses[number]}]:$1"; else say "${addresses[number]}:$1"; fi
}

# Writes this host's versions of the shipped files to $work.
render_files() {
    local n endpoints=('' "${hosts[1]}:8101" "${hosts[2]}:8101" "${hosts[3]}:8101")
    cp "$deploy/zoo.cfg" "$work"
    ((tls_step == 0)) || with_tls "$deploy/zoo.cfg" "$tls_step" >"$work/zoo.cfg"
    for n in 1 2 3; do sed -i "s/^server\.$n=[^:]*/server.$n=${hosts[n]}/" "$work/zoo.cfg"; done
    sed -e "s|^\(BEQUEST_ZK=zk://\)[^/]*|\1${hosts[1]}:2181,${hosts[2]}:2181,${hosts[3]}:2181|" \
        -e "s|^\(BEQUEST_NODE=\).*|\1$number|" \
        -e "s|^\(BEQUEST_LISTEN=\).*|\1$(endpoint 7101)|" \
        -e "s|^\(BEQUEST_HTTP=\).*|\1$(endpoint 8101)|" "$deploy/bequest.env" >"$work/bequest.env"
    # This host's own name may later resolve to a loopback address, on which its node does not listen.
    endpoints[number]="$(endpoint 8101)"
    say "BEQUEST_ENDPOINTS=${endpoints[2]},${endpoints[3]}" >"$work/gateway.env"
    say "$number" >"$work/myid"
    uses_secret || return 0
    node_credentials >>"$work/bequest.env"
    gateway_credentials >>"$work/gateway.env"
}

# The package installs the sample, so only a file that differs from it is the operator's.
has_own_settings() {
    [[ -e $settings ]] && ! cmp -s "$settings" "$deploy/bequest.env"
}

# agrees FILE KEY: fails unless a file that is kept has the value that this host needs. Ports may differ.
agrees() {
    local found wanted
    found="$(setting "$1" "$2")" wanted="$(setting "$work/${1##*/}" "$2")"
    [[ ${found%%:*} == "${wanted%%:*}" ]] ||
        fail "$1 has $2=$found, but this host needs $2=$wanted; correct the file or --hosts, or move the file away"
}

# Existing files are kept, so they must describe this cluster, and keep the data where `has_data` looks for it.
check_files() {
    local key host path
    if [[ -e $config ]]; then
        for key in server.{1,2,3,4} clientPort dataDir dataLogDir {db,datadir}.autocreate; do agrees "$config" "$key"; done
    fi
    if has_own_settings; then
        ((number == 1)) || agrees "$settings" BEQUEST_NODE
        for host in "${hosts[@]:1}"; do
            setting "$settings" BEQUEST_ZK | grep -qiE "(^|[/@,])$host([:,/]|$)" ||
                fail "BEQUEST_ZK in $settings does not name $host; correct the file or --hosts, or move the file away"
        done
        group="$(setting "$settings" BEQUEST_GROUP)" group=${group:-kv}
    fi
    path="$(property zookeeper FragmentPath)"
    [[ ${path:-$unit} == "$unit" ]] || fail "another ZooKeeper is installed as $path; remove it, or use another host"
    [[ ! -e $unit ]] || grep -qF "$config" "$unit" || fail "$unit does not use $config; move it away, or use another host"
    [[ ! $has_gateway || ! -e $gateway_settings || $(setting "$gateway_settings" BEQUEST_ENDPOINTS) ]] ||
        fail "$gateway_settings names no nodes; add the line $(head -n 1 "$work/gateway.env")"
}

choose_units() {
    units=(zookeeper)
    [[ ! $has_group || $number == 1 ]] || units+=(bequest)
    [[ ! $has_gateway ]] || units+=(bequest-gateway)
}

check_disks() {
    local file=$disks/data/myid dir
    [[ ! -e $file || $(<"$file") == "$number" ]] ||
        fail "$file says $(<"$file"), but this host is number $number in --hosts; list the hosts in their original order"
    for dir in "$disks"{,/data,/log} "$node_disk"; do
        [[ ! -L $dir || -e $dir ]] || fail "$dir is a link to $(readlink "$dir"), which does not exist; mount that disk"
    done
    [[ ! -e $disks/version-2 ]] || fail "$disks/version-2 holds the data of another ZooKeeper; move it away, or use another host"
    for dir in "$disks"/{data,log}/version-2; do
        [[ -d $dir ]] || ! server_has_data ||
            fail "$dir is missing, but the other disk has data. The server could erase acknowledged writes if it" \
                "voted with that; see \"Replace a disk\" in $guide"
    done
}
