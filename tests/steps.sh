# shellcheck shell=bash
# Runs commands as named steps, also side by side, and ends with a table of their results.
# .ci/run and tests/long.sh source this file. A script that another one calls adds its steps to the
# caller's table.
#
# The output of a step is printed when the step ends. Until then it is in target/steps.*/NAME.log,
# and it stays there if the run fails. A step is skipped, wholly or in part, if it prints a line
# that begins with "!!! SKIPPED". If STEPS_DRY_RUN is set, steps only print their commands.
#
# Callers must not use `set -e`, so that a failed step does not end the run.

# step NAME COMMAND...: returns the command's status. STEP_TIME_MAX stops a command that hangs.
step() {
  local name=$1 log=$STEPS_DIR/$1.log begun=$SECONDS status=0 result=passed
  if [ -n "${STEPS_DRY_RUN-}" ]; then
    echo "${*:2}"
    return
  fi
  [ -e "$STEPS_DIR/running" ] || exit 1
  echo "--- $name started: ${*:2}"
  # A test that runs these scripts must not add to this table.
  timeout --verbose --kill-after=30s "${STEP_TIME_MAX:-60m}" env -u STEPS_DIR "${@:2}" \
    >"$log" 2>&1 </dev/null &
  echo $! >"$STEPS_DIR/$name.pid" || abort "cannot write to $STEPS_DIR"
  wait $! || status=$?
  if [ $status != 0 ]; then
    result=FAILED
  elif grep -q '^!!! SKIPPED' "$log"; then
    result=skipped
    if grep -q '^test result: ok' "$log"; then result='partly skipped'; fi
  fi
  record "$name" $((SECONDS - begun)) "$result"
  rm "$STEPS_DIR/$name.pid"
  return $status
}

# skip NAME REASON: records a step that cannot run.
skip() {
  echo "!!! SKIPPED: $2 !!!" >"$STEPS_DIR/$1.log"
  record "$1" 0 skipped
}

# fail NAME REASON: records a failure outside any step.
fail() {
  echo "$2" >"$STEPS_DIR/$1.log"
  record "$1" 0 FAILED
}

# carry_over NAME: records a step that has passed in an earlier run.
carry_over() {
  : >"$STEPS_DIR/$1.log"
  record "$1" 0 'passed earlier'
}

# result_of NAME: prints the result of a step that has ended.
result_of() { sed -n "s/^$1  *[0-9]*  //p" "$STEPS_DIR/table"; }

# record NAME SECONDS RESULT
record() {
  {
    flock 3
    cat "$STEPS_DIR/$1.log"
    echo "--- $1 $3 after $2 s"
    printf '%-22s %7s  %s\n' "$@" >&3
  } 3>>"$STEPS_DIR/table" || abort "cannot write to $STEPS_DIR"
}

# abort REASON: ends the script, also from a step in the background.
abort() {
  echo "$0: $1" >&2
  kill $$
  exit 1
}

# Waits for the steps in the background. The outermost script then prints the table, and fails if a
# step has failed. STEP_BUDGETS names a file with the seconds that each step may take.
finish() {
  local name result failed=0
  wait
  $owns_table || return 0
  for name in "$STEPS_DIR"/*.pid; do
    if [ -e "$name" ]; then fail "$(basename "$name" .pid)" 'its result was lost'; fi
  done
  while read -r name _ result; do
    case $result in
      FAILED)
        failed=$((failed + 1))
        printf '\n--- the end of %s\n' "$STEPS_DIR/$name.log"
        tail -n 40 "$STEPS_DIR/$name.log"
        # The logs of a failed test's brokers follow its panic, and can fill those lines.
        grep -a -m 3 -A 100 '^thread .* panicked at' "$STEPS_DIR/$name.log" | cut -c -300
        ;;
      *skipped) grep '^!!! SKIPPED' "$STEPS_DIR/$name.log" | sort -u | sed "s/^/$name: /" ;;
    esac
  done <"$STEPS_DIR/table"
  printf '\n%-22s %7s  %s\n' step seconds result
  cat "$STEPS_DIR/table"
  if [ $failed = 0 ]; then result=passed; else result="$failed FAILED"; fi
  printf '%-22s %7s  %s\n' total $SECONDS "$result"
  if [ -n "${STEP_BUDGETS-}" ]; then print_slowest "$STEP_BUDGETS"; fi
  [ $failed = 0 ] && rm -r "$STEPS_DIR"
}

# print_slowest BUDGETS: prints the total, the ten slowest steps, and any other that is over its
# budget. That fails nothing, since machines differ.
print_slowest() {
  printf '\n%-22s %7s %7s\n' slowest seconds budget
  { cat "$STEPS_DIR/table" && echo "total $SECONDS"; } | sort -k2,2nr | awk '
    NR == FNR { budgets[$1] = $2; next }
    { budget = budgets[($1 in budgets) ? $1 : "*"]; verdict = $2 > budget ? "  OVER BUDGET" : "" }
    FNR <= 11 || verdict { printf "%-22s %7d %7d%s\n", $1, $2, budget, verdict }' "$1" -
}

# Each step has a process group of its own, which Ctrl-C does not reach.
stop_steps() {
  rm "$STEPS_DIR/running" 2>/dev/null || return 0
  cat "$STEPS_DIR"/*.pid 2>/dev/null | xargs -r kill 2>/dev/null
}

owns_table=false
if [ -z "${STEPS_DIR-}" ]; then
  owns_table=true
  mkdir -p "${CARGO_TARGET_DIR:-$PWD/target}"
  STEPS_DIR=$(mktemp -d "${CARGO_TARGET_DIR:-$PWD/target}/steps.XXXXXX") || exit
  export STEPS_DIR
  touch "$STEPS_DIR/running" "$STEPS_DIR/table"
  trap stop_steps EXIT
fi
