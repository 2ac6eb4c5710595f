#!/usr/bin/env bash
# Cargo's runner under `tests/long.sh --all`. It runs a test executable without the tests that have
# passed on this commit, and adds each result to the record as soon as it is printed.
#
#   resume.sh EXECUTABLE [ARGUMENT]...    filters must be whole names of tests
set -uo pipefail
# shellcheck source=record.sh
source "$(dirname "$0")/record.sh"
may_record || exec "$@" --exact

executable=${1##*/}
target=$CARGO_PKG_NAME/${executable%-*}
skips=()
while read -r name; do skips+=(--skip "$name"); done < <(recorded "passed $target")
if [ ${#skips[@]} -gt 0 ]; then echo "$((${#skips[@]} / 2)) test(s) of $target passed earlier"; fi

record_results() {
  local line is_counted=true result='^test ([^ ]+)( - should panic)? \.\.\. (ok|FAILED)$'
  while IFS= read -r line || [ -n "$line" ]; do
    printf '%s\n' "$line"
    # A skipped test reports "ok", and its notice does not name it. So no later "ok" counts.
    # Nor does one in the output of the failed tests.
    if [[ $line = '!!! SKIPPED'* || $line = failures: ]]; then is_counted=false; fi
    [[ $line =~ $result ]] || continue
    if [ "${BASH_REMATCH[3]}" = FAILED ]; then
      echo "failed $target ${BASH_REMATCH[1]}" >>"$RECORD_FILE"
    elif $is_counted; then
      echo "passed $target ${BASH_REMATCH[1]}" >>"$RECORD_FILE"
    fi
  done
  return 0
}

"$@" --exact "${skips[@]}" 2>&1 | record_results
