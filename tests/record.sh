# shellcheck shell=bash
# The record of what `tests/long.sh --all` has run on a commit. long.sh and resume.sh source this.
#
# A record is a text file that is named after its commit. Lines are only appended:
#
#   TEST_SCALE 1
#   PROPTEST_RNG_SEED 2718
#   failed streamgauge-tests/hostile silent_connections_leave_room_for_clients     a test
#   passed flink                                                                   a whole part
#
# RECORD_FILE names the record in use, and is empty if there is none.

# Prints the commit of the working tree, or nothing if the tree has uncommitted changes.
clean_commit() {
  local changes
  changes=$(git --no-optional-locks status --porcelain --untracked-files=normal 2>/dev/null) &&
    [ -z "$changes" ] && git rev-parse HEAD
}

# Succeeds if there is a record, and the working tree is still that of its commit.
may_record() { [ -n "${RECORD_FILE-}" ] && [ "$(clean_commit)" = "${RECORD_FILE##*/}" ]; }

# recorded KEY: prints the rest of each line that begins with KEY.
recorded() { [ -z "${RECORD_FILE-}" ] || sed -n "s|^$1 ||p" "$RECORD_FILE"; }

has_passed() { [ -n "${RECORD_FILE-}" ] && grep -qxF "passed $1" "$RECORD_FILE"; }

# open_record DIRECTORY: sets RECORD_FILE, and takes TEST_SCALE and PROPTEST_RNG_SEED from the
# record. If this run must not use the record, `unrecorded` says why.
open_record() {
  local commit name value
  export RECORD_FILE=''
  commit=$(clean_commit)
  if [ -n "${STEPS_DRY_RUN-}" ]; then
    unrecorded='it is a dry run'
  elif [ -z "$commit" ]; then
    unrecorded='the tree has uncommitted changes, or no commit'
  elif [[ -n ${STREAMGAUGE_BIN-} && $("$STREAMGAUGE_BIN" --version) != *"${commit:0:8}"* ]]; then
    unrecorded="STREAMGAUGE_BIN was not built from ${commit:0:8}"
  elif [ -s "$1/$commit" ]; then
    RECORD_FILE=$1/$commit
    for name in TEST_SCALE PROPTEST_RNG_SEED; do
      value=$(recorded $name)
      [ "${!name:-$value}" = "$value" ] || unrecorded="$RECORD_FILE has $name $value"
      export "$name=${!name:-$value}"
    done
  fi
  export TEST_SCALE=${TEST_SCALE:-1} PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$RANDOM$RANDOM}
  if [ -n "${unrecorded-}" ]; then
    RECORD_FILE=''
  elif [ -z "$RECORD_FILE" ]; then
    RECORD_FILE=$1/$commit
    mkdir -p "$1" &&
      printf 'TEST_SCALE %s\nPROPTEST_RNG_SEED %s\n' "$TEST_SCALE" "$PROPTEST_RNG_SEED" \
        >"$RECORD_FILE"
  fi
}

# print_verdict PART...: says whether all these parts have passed, in this run or in earlier ones.
print_verdict() {
  local part left=() commit=${RECORD_FILE##*/}
  echo
  if [ -z "$RECORD_FILE" ]; then
    echo "This run counts for no commit: $unrecorded."
    return
  fi
  may_record || echo 'The tree has changed during this run, so later results were not recorded.'
  # A test that fails and then passes is intermittent, which a later run must not hide.
  recorded failed | sort -u | sed 's/^/Has failed at least once: /'
  for part in "$@"; do has_passed "$part" || left+=("$part"); done
  if [ ${#left[@]} = 0 ]; then
    echo "Everything has passed on ${commit:0:8}, with TEST_SCALE=$TEST_SCALE."
  else
    echo "Not everything has passed on ${commit:0:8}. Left: ${left[*]}"
  fi
}
