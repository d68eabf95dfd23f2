# shellcheck shell=bash
# From 3.9.6 on, ZooKeeper refuses SASL's DIGEST-MD5 in FIPS mode, which is its default. Such a server starts and
# serves, so only a look at its settings shows that it would lock clients out.

# java_property NAME: prints the value that the server's JVM gets last. The running process shows what the unit reads
# from other files.
java_property() {
    local process
    process=$proc/$(property zookeeper MainPID)
    {
        cat "$process"/{environ,cmdline} 2>/dev/null | tr '\0' '\n' || true
        property zookeeper Environment
        property zookeeper ExecStart
    } | { grep -oP -- "-D\Q$1\E=+\K[^\s\"']*" || true; } | tail -n 1
}

# Prints a file that shows that DIGEST-MD5 is in use: the server's JAAS file, or the credentials of this host's node.
digest_md5_file() {
    local jaas credentials=''
    jaas="$(java_property java.security.auth.login.config)"
    [[ ! -e $settings ]] || credentials="$(setting "$settings" BEQUEST_ZK_CREDENTIALS)"
    grep -lsP '^(?!\s*(//|/?\*)).*DigestLoginModule' -- "${jaas#file:}" ||
        grep -lsE '^\s*sasl\s' -- "$credentials"
}

# check_sasl [INSTALLED_VERSION]: refuses the step to a release that would lock clients out, and otherwise warns.
check_sasl() {
    local file mode='' message
    ! is_older "$version" 3.9.6 || return 0
    file="$(digest_md5_file)" || return 0
    [[ ! -e $config ]] || mode="$(setting "$config" fips-mode)"
    [[ $mode ]] || mode="$(java_property zookeeper.fips-mode)"
    [[ ${mode,,} == true || ! $mode ]] || return 0
    message="$file uses SASL's DIGEST-MD5, which ZooKeeper $version refuses; add the line fips-mode=false to $config"
    message+=" (with TLS, first read docs/guides/security.md#sasl)"
    if [[ ${1:-} ]] && is_older "$1" 3.9.6; then
        fail "$message, and repeat this command. Nothing was changed"
    fi
    warn "$message, and restart ZooKeeper"
}
