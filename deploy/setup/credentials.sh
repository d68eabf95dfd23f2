# shellcheck shell=bash
# Installs the secret, the files that derive from it, and the settings that name them.

# restrict FILE GROUP: lets only root and that group read the file.
restrict() {
    local mode=640
    [[ $2 != root ]] || mode=600
    [[ ! -e $1 || $(stat -L -c %U:%G:%a "$1") == "root:$2:$mode" ]] ||
        change "give $1 to root and the group $2" set_access "$1" "$2" "$mode"
}

# set_access FILE GROUP MODE
set_access() {
    chown "root:$2" "$1"
    chmod "$3" "$1"
}

# reader UNIT: prints the group of the unit's user if this host runs the unit, and otherwise root.
reader() {
    if runs "$1" || [[ $(property "$1" UnitFileState) == enabled ]]; then
        id -gn "$(property "$1" User | sed 's/^$/root/')"
    else
        say root
    fi
}

# is_issued STAMP TEXT FILE...: whether the files exist, and were made for this. Their bytes differ at every issue.
is_issued() {
    local file
    for file in "$1" "${@:3}"; do [[ -e $file ]] || return; done
    [[ $(<"$1") == "$2" ]]
}

# stamp STAMP TEXT: comes after the files, so that an interrupted issue is repeated.
stamp() {
    say "$2" >"$work/stamp"
    put "$work/stamp" "$1" 644
}

# issue_server_files NAMES
issue_server_files() {
    bequest secret for-zookeeper "$work/server" --names "$1" >/dev/null
    put "$work/server/ca.pem" "$server_ca" 644
    put "$work/server/server.pem" "$server_key" 640 zookeeper
    stamp "$server_stamp" "$fingerprint $1"
}

issue_client_files() {
    bequest secret for-clients "$clients" >/dev/null
    stamp "$clients/fingerprint" "$fingerprint"
}

install_credentials() {
    local names=${hosts[number]},${addresses[number]}
    cmp -s "$secret" "$secret_file" || change "write $secret_file" put "$secret" "$secret_file" 600
    restrict "$secret_file" "$(reader bequest)"
    is_issued "$server_stamp" "$fingerprint $names" "$server_key" "$server_ca" ||
        change "write $server_key and $server_ca" issue_server_files "$names"
    restrict "$server_key" zookeeper
    is_issued "$clients/fingerprint" "$fingerprint" "$clients"/{ca.pem,curlrc,etcdctl.env,read-{only,write}.token} ||
        change "write the clients' files in $clients" issue_client_files
    restrict "$clients/read-only.token" "$(reader bequest-gateway)"
}

# Prints the settings that give a node the secret. Until the cluster is closed, it must still serve every client.
node_credentials() {
    local names=''
    [[ ! -e $settings ]] || names="$(setting "$settings" BEQUEST_HTTP_NAMES)"
    [[ ,$names, == *",${hosts[number]},"* ]] || names+=${names:+,}${hosts[number]}
    say "BEQUEST_SECRET_FILE=$secret_file"
    say "BEQUEST_HTTP_NAMES=$names"
    ((tls_step == 4)) || say BEQUEST_ADMIT_ANONYMOUS=true
}

gateway_credentials() {
    say "BEQUEST_CACERT=$clients/ca.pem"
    say "BEQUEST_TOKEN_FILE=$clients/read-only.token"
}

# amend FILE FUNCTION: appends the settings that the function prints, unless the file has the first of them.
amend() {
    local lines
    lines="$("$2")"
    [[ -e $1 && ! $(setting "$1" "${lines%%=*}") ]] || return 0
    awk 1 "$1" - <<<"$lines" >"$work/amended"
    change "add the credentials to $1" rewrite "$work/amended" "$1"
}
