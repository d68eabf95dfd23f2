# shellcheck shell=bash
# Shared by the checks of the shipped deployments. $run is the directory for their logs.
: "${run:?}"
source scripts/lib/debian.sh

# prints TEXT COMMAND...: whether the command's output is this text.
prints() {
    local output
    output="$("${@:2}")" || return
    [[ $output == "$1" ]] || { say "expected '$1', found '$output'" && false; }
}

# eventually COMMAND...
eventually() {
    local deadline=$((SECONDS + 120))
    until "$@" &>"$run/attempt.log"; do
        ((SECONDS < deadline)) || fail "still failing after 120 s: $*: $(<"$run/attempt.log")"
        sleep 0.5
    done
}

# block GUIDE HEADING [NUMBER]: prints the first or the given shell block under a heading. Fails if there is none.
block() {
    awk -v heading="$2" -v number="${3:-1}" '
        /^ *```$/ { is_printing = 0 }
        is_printing
        sub(/^##+ /, "") { is_inside = $0 == heading }
        is_inside && /^ *```sh$/ { is_printing = ++count == number }
        END { exit count < number }
    ' "docs/guides/$1.md" || fail "no shell block ${3:-1} under '$2' in docs/guides/$1.md"
}
