#!/bin/sh
# Builds an earlier release, and tests this version against it:
#
#   tests/releases/earlier.sh upgrade          upgrades a cluster of the last release under load
#   tests/releases/earlier.sh upgrade COMMIT   the same with any commit
#   tests/releases/earlier.sh keep             writes the last release's data beside this file
#   tests/releases/earlier.sh keep COMMIT      the same for an earlier release
#   tests/releases/earlier.sh program          prints the path of the last release, optimised
#
# The last release is the last line of the file "commits". STREAMGAUGE_OLD_BIN names its program if
# that has been built already.
set -eu
cd "$(dirname "$0")/../.."
action=${1:?upgrade, keep or program}
commit=${2:-$(tail -n 1 tests/releases/commits | cut -d ' ' -f 2)}

if [ -z "${STREAMGAUGE_OLD_BIN:-}" ]; then
  target=${CARGO_TARGET_DIR:-$PWD/target}/earlier/$commit
  mkdir -p "$target/source"
  git archive "$commit" | tar -x -C "$target/source"
  if [ "$action" = program ]; then profile=release folder=release; else profile=dev folder=debug; fi
  (cd "$target/source" && cargo build -p streamgauge --profile $profile --target-dir "$target")
  STREAMGAUGE_OLD_BIN=$target/$folder/streamgauge
fi
export STREAMGAUGE_OLD_BIN

case $action in
program)
  realpath -e "$STREAMGAUGE_OLD_BIN"
  ;;
upgrade)
  cargo test --workspace --test cluster -- --ignored --nocapture upgrade::
  ;;
keep)
  level=$(grep "^[^ ]* $commit" tests/releases/commits | cut -d ' ' -f 1)
  case ${level:?tests/releases/commits does not name this commit} in
  legacy) set -- --exact legacy::keep ;;
  29) set -- --exact keep ;;
  30) set -- --exact keep features::keep ;;
  31) set -- --exact keep features::keep operators::keep groups::keep links::keep ;;
  32)
    set -- --exact keep features::keep operators::keep groups::keep links::keep \
      operators::counters::keep operators::planner::keep operators::stages::keep \
      dashboards::keep routes::keep shares::keep tiers::keep
    ;;
  33)
    set -- keep --skip legacy:: --skip operators::otlp:: --skip operators::revisions:: \
      --skip shared_journal:: --skip templates:: --skip unfinished_import::
    ;;
  *) set -- keep --skip legacy:: ;;
  esac
  STREAMGAUGE_BIN=$STREAMGAUGE_OLD_BIN STREAMGAUGE_KEPT_LEVEL=$level \
    cargo test --workspace --test releases -- --ignored --nocapture --test-threads 1 "$@"
  ls -l tests/releases/"$level"*
  ;;
esac
