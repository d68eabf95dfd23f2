# shellcheck shell=bash
# Verifies, unpacks and copies a release of ZooKeeper.

# Chooses the release for an installation: the one that is installed, or else the given one.
check_zookeeper() {
    [[ ! $source || -e $source ]] || fail "--zookeeper ${source@Q} does not exist; download it as $guide shows"
    if [[ -e $home ]]; then
        [[ ! $source ]] || say "keeping $home, and not using $source; --upgrade-zookeeper replaces it"
        source=$home
    elif [[ ! $source ]]; then
        fail "$home does not exist; pass Apache's binary archive with --zookeeper"
    fi
    open_release
    check_java
    say "host $number of 3: ${hosts[number]} at ${addresses[number]}, with ZooKeeper $version"
}

# Leaves the directory of the release in $source, and its number in $version.
open_release() {
    local given=$source
    if [[ ! -d $source ]]; then
        # Nobody else can replace the copy after its check.
        cat -- "$source" >"$work/archive"
        check_checksum
        mkdir "$work/release"
        tar --extract --force-local --file "$work/archive" --directory "$work/release" --strip-components 1 --no-same-owner ||
            fail "cannot unpack ${source@Q}; download it again"
        source=$work/release
    fi
    source="$(realpath -- "$source")"
    version="$(version_in "$source")" ||
        fail "${given@Q} needs exactly one lib/zookeeper-VERSION.jar; use the archive whose name ends in -bin.tar.gz"
    [[ $version =~ ^3\.9\.([4-9]|[1-9][0-9]+)$ ]] ||
        fail "${given@Q} is ZooKeeper $version; use 3.9.4 or a later 3.9. See docs/reference/zookeeper.md#version"
}

# version_in DIRECTORY
version_in() {
    local jars=("$1"/lib/zookeeper-[0-9]*.jar) name
    [[ ${#jars[@]} == 1 && -f ${jars[0]} ]] || return 1
    name="$(basename "${jars[0]}" .jar)"
    say "${name#zookeeper-}"
}

# is_older VERSION VERSION
is_older() {
    ! printf '%s\n' "$2" "$1" | sort --version-sort --check=quiet
}

# Compares the copy of the archive with Apache's checksum, before any of its code runs as root.
check_checksum() {
    local file=$source.sha512 found published
    [[ -e $file || -L $file ]] || fail "cannot verify ${source@Q}, because ${file@Q} does not exist; download both as" \
        "$guide shows, or pass a directory that you trust"
    found="$(sha512sum <"$work/archive")" found=${found%% *}
    published="$(tr -cd '[:graph:]' <"$file")" || fail "cannot read ${file@Q}; download it again"
    [[ ${published,,} == *"$found"* ]] ||
        fail "${source@Q} has the SHA-512 $found, which is not the one in ${file@Q}; download both again"
    say "verified the SHA-512 of $source"
}

copy_release() {
    rm -rf "$home.partial"
    mkdir -p "${home%/*}"
    cp -rLT "$source" "$home.partial"
    chmod -R u=rwX,go=rX "$home.partial"
    sync --file-system "$home.partial"
    mv -T "$home.partial" "$home"
}
