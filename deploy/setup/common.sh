# shellcheck shell=bash
# Messages, waits, atomic changes, and questions to systemd, ZooKeeper and bequest.

say() {
    printf '%s\n' "$*"
}

warn() {
    say "bequest-setup: warning: $*" >&2
}

fail() {
    say "bequest-setup: $*" >&2
    exit 1
}

misuse() {
    say "bequest-setup: $*; see --help" >&2
    exit 2
}

# property UNIT NAME
property() {
    systemctl show --value --property "$2" "$1.service"
}

# setting FILE KEY: prints the value that the file gives last, if any.
setting() {
    sed -En "s/^\s*${2//./\\.}\s*[=: ]\s*[\"']?([^\"'[:space:]]*).*/\1/p" "$1" | tail -n 1
}

# ask NUMBER PORT [REQUEST]: prints the response. Fails if there is no connection, or if it stays open.
ask() {
    if [[ $2 == 2181 ]] && ((tls_step >= 3)); then
        ask_with_tls "${hosts[$1]:-${addresses[$1]}}" "$3"
    else
        # shellcheck disable=SC2016 # Expanded by the inner shell.
        timeout 3 bash -c 'exec 3<>"/dev/tcp/$0/$1" && printf %s "$2" >&3 && head -c 1000 <&3' \
            "${addresses[$1]}" "$2" "${3:-}" 2>/dev/null
    fi | tr -cd '[:print:]\n'
}

# ask_with_tls HOST WORD: prints the response, or why there is none.
ask_with_tls() {
    local host=$1
    [[ $host != *:* || $host == \[* ]] || host="[$host]"
    bequest ask-zookeeper "$host:2181" "$2" 2>&1
}

# serves NUMBER: whether that host's ZooKeeper is part of a quorum.
serves() {
    [[ $(ask "$1" 2181 srvr) =~ Mode:\ (leader|follower) ]]
}

# wait_for GOAL TEST [SECONDS]: repeats the test, and prints each new $reason that it gives for failing.
wait_for() {
    local deadline=$((SECONDS + ${3:-$wait_seconds})) shown=''
    until "$2"; do
        ((SECONDS < deadline)) || return 1
        [[ $reason == "$shown" ]] || say "waiting for $1: $reason"
        shown=$reason
        sleep 1
    done
}

# change DESCRIPTION COMMAND...
change() {
    say "${is_dry:+would }$1"
    [[ $is_dry ]] || "${@:2}"
}

# put SOURCE TARGET MODE [GROUP]: a crash leaves the whole file or the previous one.
put() {
    install -D -m "$3" ${4:+-g "$4"} "$1" "$2.partial"
    sync "$2.partial"
    mv -T "$2.partial" "$2"
}

# rewrite SOURCE TARGET: like `put`, but the target keeps its owner and its mode, and a link to it stays a link.
rewrite() {
    local target
    target="$(realpath "$2")"
    cp -p "$target" "$target.partial"
    cat "$1" >"$target.partial"
    sync "$target.partial"
    mv -T "$target.partial" "$target"
}

# bequest ARGUMENT...: runs the program with the node's settings and credentials, and none of the caller's.
bequest() (
    local line
    unset "${!BEQUEST_@}"
    while IFS= read -r line || [[ $line ]]; do
        [[ ! $line =~ ^[[:space:]]*((BEQUEST_|AWS_|KRB5)[A-Z0-9_]+)=[\"\']?(.*[^\"\'])[\"\']?$ ]] ||
            export "${BASH_REMATCH[1]}=${BASH_REMATCH[3]}"
    done < <([[ ! -e $settings ]] || cat "$settings")
    [[ ! $secret ]] || export BEQUEST_SECRET_FILE=$secret
    [[ ! $is_anonymous ]] || unset BEQUEST_SECRET_FILE
    BEQUEST_LOG=warn exec "${program%/*}/bequest" "$@"
)
