# shellcheck shell=bash
# Verifies, unpacks and copies a release of ZooKeeper.

# Leaves the directory of the release in $source.
check_zookeeper() {
    local given=$source version jars
    [[ ! $source || -e $source ]] || fail "--zookeeper ${source@Q} does not exist; download it as $guide shows"
    if [[ -e $home ]]; then
        [[ ! $source ]] || say "keeping $home, and not using $source"
        given=$home source=$home
    elif [[ ! $source ]]; then
        fail "$home does not exist; pass Apache's binary archive with --zookeeper"
    elif [[ ! -d $source ]]; then
        # Nobody else can replace the copy after its check.
        cat -- "$source" >"$work/archive"
        check_checksum
        mkdir "$work/release"
        tar --extract --force-local --file "$work/archive" --directory "$work/release" --strip-components 1 --no-same-owner ||
            fail "cannot unpack ${source@Q}; download it again"
        source=$work/release
    fi
    source="$(realpath -- "$source")"
    jars=("$source"/lib/zookeeper-[0-9]*.jar)
    [[ ${#jars[@]} == 1 && -f ${jars[0]} ]] ||
        fail "${given@Q} needs exactly one lib/zookeeper-VERSION.jar; use the archive whose name ends in -bin.tar.gz"
    version="$(basename "${jars[0]}" .jar)" version=${version#zookeeper-}
    [[ $version =~ ^3\.9\.([4-9]|[1-9][0-9]+)$ ]] ||
        fail "${given@Q} is ZooKeeper $version; use 3.9.4 or a later 3.9. See docs/reference/zookeeper.md#version"
    check_java
    say "host $number of 3: ${hosts[number]} at ${addresses[number]}, with ZooKeeper $version"
}

# Compares the copy of the archive with Apache's checksum, before any of its code runs as root.
check_checksum() {
    local file=$source.sha512 found published
    if [[ ! -e $file && ! -L $file ]]; then
        say "bequest-setup: warning: ${source@Q} is not verified, because ${file@Q} does not exist; download both as" \
            "$guide shows" >&2
        return
    fi
    found="$(sha512sum <"$work/archive")" found=${found%% *}
    published="$(tr -cd '[:graph:]' <"$file")" || fail "cannot read ${file@Q}; download it again"
    [[ ${published,,} == *"$found"* ]] ||
        fail "${source@Q} has the SHA-512 $found, which is not the one in ${file@Q}; download both again"
    say "verified the SHA-512 of $source"
}

check_java() {
    local output remedy="install Java 11 or later with its compiler module, such as Debian's default-jre-headless"
    [[ -x /usr/bin/java ]] || fail "/usr/bin/java does not exist; $remedy"
    output="$(env -C "$source" /usr/bin/java -cp 'lib/*' "$deploy/FastFailover.java" --check 2>&1)" ||
        fail "/usr/bin/java cannot run ZooKeeper's launcher; $remedy. It printed: $output"
}

copy_release() {
    rm -rf "$home.partial"
    mkdir -p "${home%/*}"
    cp -rLT "$source" "$home.partial"
    chmod -R u=rwX,go=rX "$home.partial"
    sync --file-system "$home.partial"
    mv -T "$home.partial" "$home"
}
