# shellcheck shell=bash
# Gets the cluster's secret. It stays in private files, and is never an argument, a variable of the environment or output.

# use_secret FILE DESCRIPTION: checks the secret, and sets $secret to a private copy, and $fingerprint.
use_secret() {
    local shown
    secret=$work/secret
    install -m 600 /dev/null "$secret"
    head -c 4096 -- "$1" 2>/dev/null >"$secret" || fail "cannot read $2; pass the path of a file with the secret"
    shown="$(bequest secret show 2>&1)" || fail "$2 is not a secret; copy the whole line: ${shown//$secret/it}"
    [[ $shown =~ fingerprint=([0-9a-f]+)\ ensemble=dedicated ]] ||
        fail "$2 is for a shared ensemble; make one with \`bequest secret new --dedicated-ensemble\`"
    fingerprint=${BASH_REMATCH[1]}
}

# The value is not quoted in errors, because it may be the secret itself.
use_given_secret() {
    use_secret "$given_secret" "the file in --secret-file"
}

require_terminal() {
    [[ -t 0 || $is_dry ]] || fail "there is no terminal for the cluster's secret; pass --secret-file${is_new:+, or --insecure}." \
        "A cluster's hosts have it in $secret_file, and \`bequest secret new --dedicated-ensemble\` makes a new one"
}

# Takes the secret from --secret-file or from this host. Without either, it checks that `obtain_secret` can get one.
find_secret() {
    if [[ $given_secret ]]; then
        use_given_secret
        # A secret that no server uses yet may be a wrong copy, and is replaced.
        [[ ! -e $secret_file || ! -e $server_key || $(installed_fingerprint) == "$fingerprint" ]] ||
            fail "wrong secret: --secret-file has the fingerprint $fingerprint, but $secret_file has" \
                "$(installed_fingerprint); omit the option, or see \"Replace the secret\" in $maintenance"
    elif [[ -e $secret_file ]]; then
        use_secret "$secret_file" "$secret_file"
    else
        require_terminal
    fi
}

installed_fingerprint() {
    secret=$secret_file bequest secret show | grep -oP 'fingerprint=\K\w+'
}

make_secret() {
    use_secret <(bequest secret new --dedicated-ensemble) "the new secret"
    printf "\nThis is the cluster's secret. Paste it on %s and %s when they ask for it:\n\n%s\n\n" \
        "${hosts[2]}" "${hosts[3]}" "$(<"$secret")" >/dev/tty
}

prompt_for_secret() {
    local +x line
    read -rs -p "Paste the cluster's secret ($1): " line 2>/dev/tty || fail "no secret was entered; repeat this command"
    say '' >/dev/tty
    use_secret <(say "$line") "what you pasted"
}

# obtain_secret new|existing: unless this host has the secret, the first host makes a new one, and any other asks for it.
obtain_secret() {
    [[ ! $secret ]] || return 0
    if [[ $1 == existing ]]; then
        change "ask for the secret" prompt_for_secret "the other hosts have it in $secret_file"
    elif ((number == 1)); then
        change "make the secret" make_secret
    else
        change "ask for the secret" prompt_for_secret "${hosts[1]} prints it"
    fi
    [[ $is_dry ]] || say "the secret has the fingerprint $fingerprint"
}

# refuse_wrong_secret NUMBER RESPONSE: fails if that host's ZooKeeper has a certificate from another secret.
refuse_wrong_secret() {
    [[ $2 != *"wrong secret"* ]] ||
        fail "wrong secret: ZooKeeper on ${hosts[$1]} does not have the one with the fingerprint $fingerprint; use the" \
            "one in $secret_file on that host. Nothing was changed"
}

# note_other_secret NUMBER FINGERPRINT: adds to $reason that a host has another secret. The first host's counts, so only
# a host that differs from that one gives up, and the others wait for its next attempt.
note_other_secret() {
    local message="wrong secret: ${hosts[$1]} has the fingerprint $2, but this host has ${fingerprint:-none}"
    (($1 != 1)) || fail "$message; repeat this command with the secret of ${hosts[1]}. Nothing was changed"
    reason+="$message; "
}
