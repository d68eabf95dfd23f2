# shellcheck shell=bash
# Installs libraries and development tools into the cache directory. Sourced by scripts/environment.
: "${cache:?}"

# conda_install PREFIX SPEC...: installs packages from conda-forge. Fails if no conda client is present or none succeeds.
conda_install() {
    local client action
    # The variables find a client that the user's shell defines only as a function.
    for client in micromamba mamba conda "${MAMBA_EXE:-}" "${CONDA_EXE:-}"; do
        present "$client" || continue
        # `install` completes an interrupted installation; `create` would replace a prefix that programs may be using.
        action=create
        [[ ! -d $1/conda-meta ]] || action=install
        say "installing ${2%%=*} from conda-forge into $1" >&2
        if "$client" "$action" --yes --quiet --prefix "$1" --override-channels --channel conda-forge "${@:2}" >&2; then
            return
        fi
    done
    return 1
}

# conda_tool NAME: puts a program on PATH, installing it from conda-forge if it is missing. Fails if that is impossible.
conda_tool() {
    export PATH="$PATH:$cache/tools/bin:$cache/$1/bin"
    present "$1" || conda_install "$cache/$1" "$1"
}

# select_protoc: exports PROTOC on hosts for which raft-proto's build script bundles none. That script accepts only 3.x.
select_protoc() {
    local own="$cache/protoc/bin/protoc"
    local remedy="set PROTOC to the protoc of protobuf 21 (Homebrew: protobuf@21), or unset it and install micromamba"
    if [[ -n ${PROTOC+set} ]]; then
        protoc_suffices "$PROTOC" || fail "raft-proto needs protoc 3.x: PROTOC=$PROTOC; $remedy"
        return
    fi
    case "$(rustc --print host-tuple 2>/dev/null)" in
    "" | x86_64-*-linux-gnu | aarch64-*-linux-gnu | i686-*-linux-gnu | powerpc64le-*-linux-gnu | x86_64-apple-*) return 0 ;;
    esac
    ! protoc_suffices protoc || return 0
    protoc_suffices "$own" || { conda_install "$cache/protoc" libprotobuf=3.21 && protoc_suffices "$own"; } ||
        fail "raft-proto needs protoc 3.x on this host; $remedy"
    export PROTOC="$own"
}

protoc_suffices() {
    [[ $("$1" --version 2>/dev/null) == "libprotoc 3."[1-9]* ]]
}

# seaweedfs_present: whether the harness will find SeaweedFS's S3 server.
seaweedfs_present() {
    present weed || [[ -x $cache/seaweedfs/bin/weed ]]
}

# seaweedfs_install: installs it if it is missing. Fails if that is impossible.
seaweedfs_install() {
    seaweedfs_present || { conda_install "$cache/seaweedfs" seaweedfs && seaweedfs_present; }
}

# cargo_tool NAME [VERSION]: puts a program on PATH, compiling it if it is missing. Exits if that is impossible.
cargo_tool() {
    export PATH="$PATH:$cache/tools/bin"
    present "$1" && return
    say "compiling $1 into $cache/tools"
    cargo install --quiet --locked --root "$cache/tools" "$1${2:+@$2}" ||
        fail "cannot install $1; run \`cargo install --locked $1\` for details"
}
