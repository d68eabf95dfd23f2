# shellcheck shell=bash
# Reads and renders the TLS settings in zoo.cfg. They are named by the step of --secure that writes them:
#
#   0  Plaintext only.
#   1  Every port accepts both. The server dials the others in plaintext.
#   3  The same, but the server dials with TLS.
#   4  TLS only, as in a new cluster.

# Without the provider, a port that accepts both closes every TLS connection.
unification=(portUnification=true client.portUnification=true
    authProvider.x509=org.apache.zookeeper.server.auth.X509AuthenticationProvider)

# Sets $tls_step from the installed file.
read_tls_step() {
    if [[ $(setting "$config" secureClientPort) == 2181 ]]; then
        tls_step=4
    elif [[ $(setting "$config" client.portUnification) != true ]]; then
        tls_step=0
    elif [[ $(setting "$config" sslQuorum) == true ]]; then
        tls_step=3
    else
        tls_step=1
    fi
}

# tls_settings STEP
tls_settings() {
    case $1 in
    1) tls_settings 3 | grep -v ^sslQuorum= ;;
    3) printf '%s\n' clientPort=2181 "${unification[@]}" && grep -Ev '^(#|secureClientPort=)' "$deploy/zoo-tls.cfg" ;;
    4) cat "$deploy/zoo-tls.cfg" ;;
    esac
}

# with_tls FILE STEP: prints the file with that step's settings in place of any other step's.
with_tls() {
    local keys script
    keys="$({ tls_settings 3 && tls_settings 4; } | grep -o '^[^#=]\+' | paste -sd '|')"
    script="/^\s*($keys)\s*[=: ]/d"
    (($2 < 4)) || script+='; s/^\s*clientPortAddress/secureClientPortAddress/'
    # awk ends an unfinished last line.
    sed -E "$script" "$1" | awk 1
    tls_settings "$2"
}

# Whether the operator's own certificates protect ZooKeeper. They are never replaced.
has_own_ca() {
    [[ -e $settings && $(setting "$settings" BEQUEST_ZK_CA) ]]
}

# Whether another host's server serves in plaintext. The newline makes a TLS port close the connection at once.
finds_open_server() {
    local n tls_step=0
    for n in 1 2 3; do
        [[ $n == "$number" || ! $(ask "$n" 2181 $'srvr\n') =~ Mode:\ (leader|follower) ]] || return 0
    done
    return 1
}

check_installed_access() {
    read_tls_step
    if ((tls_step > 0)); then
        [[ ! $is_insecure ]] || fail "$config has TLS settings, which --insecure does not remove; omit that flag"
    elif [[ $given_secret ]]; then
        fail "$config admits everybody, so the secret has no use; omit --secret-file, and see \"Close an open cluster\"" \
            "in $maintenance"
    elif [[ $is_new && ! $is_insecure ]] && ! has_data; then
        fail "$config admits everybody; replace its line clientPort with $deploy/zoo-tls.cfg, or pass --insecure"
    fi
}

# Sets $tls_step for a setup. A host stays as it is, and an empty one becomes like the cluster that it joins.
choose_access() {
    if [[ -e $config ]]; then
        check_installed_access
        ((tls_step != 1)) || is_anonymous=yes
    elif [[ $is_insecure ]]; then
        tls_step=0
    elif ! finds_open_server; then
        tls_step=4
    elif [[ $given_secret || -e $secret_file ]]; then
        fail "this host has a secret, but the cluster admits everybody; pass --insecure instead, or if the cluster is" \
            "being closed, first copy $config from another host"
    else
        warn "this host joins a cluster that admits everybody; see \"Close an open cluster\" in $maintenance"
        tls_step=0
    fi
}

needs_secret() {
    ((tls_step > 0)) && ! has_own_ca
}

# Whether the node and the gateway can rely on TLS. After the first step alone, some hosts may still lack it.
uses_secret() {
    ((tls_step > 1)) && needs_secret
}
