# shellcheck shell=bash
# Chooses the RocksDB library that cargo links. Sourced by scripts/environment.
: "${cache:?}" "${target:?}"

# Must equal the version in librocksdb-sys, whose headers the bindings are generated from.
rocksdb_version=11.8.1
rocksdb_prefix="$cache/rocksdb-$rocksdb_version"
rocksdb_library=librocksdb.so
[[ $OSTYPE != darwin* ]] || rocksdb_library=librocksdb.dylib

# select_rocksdb: exports the variables that make cargo link the library in ROCKSDB_LIB_DIR, or else conda-forge's, or
# else the system's. Without any, or with ROCKSDB_COMPILE=1, it leaves ROCKSDB_LIB_DIR unset and cargo compiles RocksDB.
# Every build begins with this call, so it also selects protoc.
select_rocksdb() {
    select_protoc
    if rocksdb_from_source; then
        unset ROCKSDB_LIB_DIR
        return
    elif [[ -n ${ROCKSDB_LIB_DIR:-} ]]; then
        check_rocksdb_lib_dir
    elif ROCKSDB_LIB_DIR="$(conda_rocksdb || system_rocksdb)"; then
        unset ROCKSDB_STATIC
    else
        say "no prebuilt RocksDB: the first build compiles it from source, which takes 10 to 40 minutes on two cores" >&2
        say "to avoid that, install micromamba, mamba or conda, or set ROCKSDB_LIB_DIR to RocksDB 9.10 to $rocksdb_version" >&2
        unset ROCKSDB_LIB_DIR
        export ROCKSDB_COMPILE=1
        return
    fi
    export ROCKSDB_LIB_DIR
    add_rpath RUSTFLAGS
    add_rpath RUSTDOCFLAGS
}

rocksdb_from_source() {
    [[ ${ROCKSDB_COMPILE:-} == 1 || ${ROCKSDB_COMPILE:-} == [Tt][Rr][Uu][Ee] ]]
}

# rocksdb_suffices VERSION: whether it lies between the two versions that are tested.
rocksdb_suffices() {
    local pattern='^(9\.1[0-9]|10\.[0-9]+|11\.[0-8])\.'
    [[ $1 =~ $pattern ]]
}

# conda_rocksdb: prints the directory of conda-forge's library, which it installs if it can.
conda_rocksdb() {
    # The other build of this package links jemalloc.
    rocksdb_installed || conda_install "$rocksdb_prefix" "rocksdb=$rocksdb_version=*default" || return
    rocksdb_installed && say "$rocksdb_prefix/lib"
}

# system_rocksdb: prints the directory of the library that the compiler finds, if it suffices.
system_rocksdb() {
    local library file
    [[ -z ${skip_system_rocksdb:-} ]] || return
    library="$(c++ -print-file-name=librocksdb.so 2>/dev/null)" || return
    for file in "$library".*; do
        if [[ $file -ef $library ]] && rocksdb_suffices "${file##*.so.}"; then
            (cd -P "${library%/*}" && pwd)
            return
        fi
    done
    return 1
}

# rocksdb_package_helps: whether installing Debian's librocksdb-dev would avoid a build from source.
rocksdb_package_helps() {
    present apt-cache && ! rocksdb_from_source && [[ -z ${ROCKSDB_LIB_DIR:-$(system_rocksdb || conda_rocksdb)} ]] &&
        rocksdb_suffices "$(LC_ALL=C apt-cache policy librocksdb-dev | sed -n 's/^ *Candidate: //p')"
}

# conda records a package only after it has linked the package's files and dependencies.
rocksdb_installed() {
    local records=("$rocksdb_prefix/conda-meta/rocksdb-$rocksdb_version-"*.json)
    [[ -f ${records[0]} && -f $rocksdb_prefix/lib/$rocksdb_library ]]
}

# Reports an unusable library now, not as a linker error at the end of the build.
check_rocksdb_lib_dir() {
    local library="$ROCKSDB_LIB_DIR/$rocksdb_library" symbol=rocksdb_options_set_track_and_verify_wals_in_manifest
    local remedy="set it to the lib directory of RocksDB $rocksdb_version, or unset it"
    if [[ -n ${ROCKSDB_STATIC+set} || ! -f $library ]]; then
        library="$ROCKSDB_LIB_DIR/librocksdb.a"
        export ROCKSDB_STATIC=1
    fi
    [[ -f $library ]] || fail "no RocksDB library found: ROCKSDB_LIB_DIR=$ROCKSDB_LIB_DIR; $remedy"
    LC_ALL=C grep -qaF "$symbol" "$library" || fail "RocksDB is too old, it lacks $symbol: ROCKSDB_LIB_DIR=$ROCKSDB_LIB_DIR; $remedy"
}

# add_rpath VARIABLE: lets programs find the library at run time. Idempotent, because changed flags rebuild every crate.
add_rpath() {
    local plain="$1" encoded="CARGO_ENCODED_$1" flag="-C link-arg=-Wl,-rpath,$ROCKSDB_LIB_DIR" separator=$'\x1f' flags words
    if [[ -z ${!encoded+set} && $ROCKSDB_LIB_DIR != *[[:space:],]* ]]; then
        [[ " ${!plain:-} " == *" $flag "* ]] || export "$plain=${!plain:+${!plain} }$flag"
        return
    fi
    # Cargo splits the plain variable at spaces and ignores it if the encoded one is set. `-Wl` splits at commas.
    read -ra words <<<"${!plain:-}"
    flags="${!encoded-$(IFS="$separator" && say "${words[*]:-}")}"
    flag="-Clink-arg=-Xlinker$separator-Clink-arg=-rpath=$ROCKSDB_LIB_DIR"
    # Apple's linker takes the directory as a separate argument.
    [[ $OSTYPE != darwin* ]] || flag="${flag/-rpath=/-rpath$separator-Clink-arg=-Xlinker$separator-Clink-arg=}"
    [[ $flags == *"$flag"* ]] || export "$encoded=${flags:+$flags$separator}$flag"
}

# with_progress COMMAND...: runs a build. Cargo prints nothing while it compiles RocksDB, so this reports the progress.
with_progress() {
    if [[ -n ${ROCKSDB_LIB_DIR:-} ]]; then
        "$@"
        return
    fi
    local started status=0
    started="$(mktemp)"
    exec 9> >(report_progress "$started" >&2)
    "$@" 9>&- || status=$?
    exec 9>&-
    return "$status"
}

# report_progress FILE: counts objects newer than FILE until standard input closes, so it never outlives the script.
report_progress() {
    local count began reported=0
    # In Bash 3.2, only the elapsed time distinguishes a timeout from the end of the input.
    while began=$SECONDS && { read -rt 5 || ((SECONDS - began > 1)); }; do
        count="$(find "$target"/*/build/librocksdb-sys-*/out -name '*.o' -newer "$1" 2>/dev/null | wc -l)" || true
        if ((count >= reported + 5)); then
            say "compiling RocksDB: $((count)) of about 350 files"
            reported=$count
        fi
    done
    rm -f "$1"
}
