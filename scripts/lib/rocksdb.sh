# shellcheck shell=bash
# Chooses the RocksDB library that cargo links. Sourced by scripts/environment.
: "${cache:?}" "${target:?}"

# Must equal the version in librocksdb-sys, whose headers the bindings are generated from.
rocksdb_version=11.8.1

# select_rocksdb: exports the variables that make cargo link the library in ROCKSDB_LIB_DIR, or else conda-forge's.
# Without either, or with ROCKSDB_COMPILE=1, it leaves ROCKSDB_LIB_DIR unset and cargo compiles RocksDB from source.
select_rocksdb() {
    local prefix="$cache/rocksdb-$rocksdb_version"
    if [[ ${ROCKSDB_COMPILE:-} == 1 || ${ROCKSDB_COMPILE:-} == [Tt][Rr][Uu][Ee] ]]; then
        unset ROCKSDB_LIB_DIR
        return
    elif [[ -n ${ROCKSDB_LIB_DIR:-} ]]; then
        check_rocksdb_lib_dir
    # The other build of this package links jemalloc.
    elif rocksdb_installed "$prefix" ||
        { conda_install "$prefix" "rocksdb=$rocksdb_version=*default" && rocksdb_installed "$prefix"; }; then
        ROCKSDB_LIB_DIR="$prefix/lib"
        unset ROCKSDB_STATIC
    else
        say "no prebuilt RocksDB: the first build compiles it from source, which takes 10 to 40 minutes on two cores" >&2
        say "to avoid that, install micromamba, mamba or conda, or set ROCKSDB_LIB_DIR to RocksDB $rocksdb_version" >&2
        unset ROCKSDB_LIB_DIR
        export ROCKSDB_COMPILE=1
        return
    fi
    export ROCKSDB_LIB_DIR
    add_rpath RUSTFLAGS
    add_rpath RUSTDOCFLAGS
}

# conda records a package only after it has linked the package's files and dependencies.
rocksdb_installed() {
    local records=("$1/conda-meta/rocksdb-$rocksdb_version-"*.json)
    [[ -f ${records[0]} && -f $1/lib/librocksdb.so ]]
}

# Reports an unusable library now, not as a linker error at the end of the build.
check_rocksdb_lib_dir() {
    local library="$ROCKSDB_LIB_DIR/librocksdb.so" symbol=rocksdb_options_set_track_and_verify_wals_in_manifest
    local remedy="set it to the lib directory of RocksDB $rocksdb_version, or unset it"
    if [[ -n ${ROCKSDB_STATIC+set} || ! -f $library ]]; then
        library="$ROCKSDB_LIB_DIR/librocksdb.a"
        export ROCKSDB_STATIC=1
    fi
    [[ -f $library ]] || fail "no RocksDB library found: ROCKSDB_LIB_DIR=$ROCKSDB_LIB_DIR; $remedy"
    grep -qaF "$symbol" "$library" || fail "RocksDB is too old, it lacks $symbol: ROCKSDB_LIB_DIR=$ROCKSDB_LIB_DIR; $remedy"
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
    flags="${!encoded-$(IFS="$separator" && say "${words[*]}")}"
    flag="-Clink-arg=-Xlinker$separator-Clink-arg=-rpath=$ROCKSDB_LIB_DIR"
    [[ $flags == *"$flag"* ]] || export "$encoded=${flags:+$flags$separator}$flag"
}

# with_progress COMMAND...: runs a build. Cargo prints nothing while it compiles RocksDB, so this reports the progress.
with_progress() {
    if [[ -n ${ROCKSDB_LIB_DIR:-} ]]; then
        "$@"
        return
    fi
    local started pipe status=0
    started="$(mktemp)"
    exec {pipe}> >(report_progress "$started" >&2)
    "$@" {pipe}>&- || status=$?
    exec {pipe}>&-
    return "$status"
}

# report_progress FILE: counts objects newer than FILE until standard input closes, so it never outlives the script.
report_progress() {
    local count reported=0
    while read -rt 5 || (($? > 128)); do
        count="$(find "$target"/*/build/librocksdb-sys-*/out -name '*.o' -newer "$1" 2>/dev/null | wc -l)" || true
        if ((count >= reported + 5)); then
            say "compiling RocksDB: $count of about 350 files"
            reported=$count
        fi
    done
    rm -f "$1"
}
