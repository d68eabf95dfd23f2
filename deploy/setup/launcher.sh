# shellcheck shell=bash
# Tests Java and the launcher on the release in $source, before it is installed.

java=/usr/bin/java
java_remedy="install Java 11 or later with its compiler module, such as Debian's default-jre-headless"

# A host that has its release and its unit has passed the whole test before, and gets only the short one.
check_java() {
    local output
    [[ -x $java ]] || fail "$java does not exist; $java_remedy"
    if [[ $task || ! -e $home || ! -e $unit ]]; then
        check_launcher
        return
    fi
    output="$(env -C "$source" "$java" -cp 'lib/*' "$deploy/FastFailover.java" --check 2>&1)" ||
        fail "$java cannot run ZooKeeper's launcher; $java_remedy. It printed: $output"
}

# Tests the launcher that the unit will start, which may be older than this release's, edited, compiled or absent.
check_launcher() {
    local command=" $launcher " file classes=("$home"/conf/FastFailover*.class)
    [[ ! -e $unit ]] || command="$(property zookeeper ExecStart)"
    if [[ $command =~ \ (/[^ ]+\.java)\  ]]; then
        file=${BASH_REMATCH[1]}
        [[ -e $file || ! $task ]] ||
            fail "$unit names $file, which does not exist; copy $deploy/FastFailover.java there"
        [[ -e $file ]] || file=$deploy/FastFailover.java
        run_check "$file" "$file"
    elif [[ $command == *" FastFailover "* ]]; then
        [[ -e ${classes[0]} ]] || fail "$unit names the class FastFailover, which is not in $home/conf; compile it there"
        mkdir "$work/classes"
        cp "${classes[@]}" "$work/classes"
        # The source of these classes is unknown, so the shipped one names the private fields.
        run_check "the launcher in $home/conf" "$deploy/FastFailover.java" "$work/classes"
    else
        run_check "no launcher" none
    fi
}

# run_check DESCRIPTION SOURCE [CLASSES]
run_check() {
    local paces='' output status=0
    [[ ! -e $config ]] || paces="$(setting "$config" paceSnapshots)"
    say "testing ZooKeeper $version with $1"
    mkdir "$work/check"
    output="$(env -C "$work/check" "$java" -Xmx512m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$source/lib/*" \
        "$parts/CheckLauncher.java" "$2" "${paces:-true}" "${@:3}" 2>&1 9<&-)" || status=$?
    [[ $output == *"CheckLauncher: "* ]] ||
        fail "$java cannot run the test of ZooKeeper $version; download that release again, or $java_remedy." \
            "It printed: $output"
    if ((status != 0)); then
        output="$(grep -v '^SLF4J' <<<"$output" | tail -n 20)"
        fail "ZooKeeper $version fails the test with $1, so nothing was changed. Use another release, or a newer" \
            "launcher or none; see docs/reference/zookeeper.md#testing-a-release. It printed: $output"
    fi
    sed -n 's/^CheckLauncher: //p' <<<"$output"
}
