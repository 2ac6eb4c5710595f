#!/bin/sh
# Prints a sample of examples/data with its times moved to the present. The shift is a whole number
# of windows, so the results stay the same, and it puts the newest record into the last window that
# has ended.
#
#   -w SECONDS  The window size, a multiple of 60. Default: 60.
#   -n SECONDS  The present, as an epoch time. Default: the clock.
set -eu

usage() {
  echo "usage: $0 [-w WINDOW_SECONDS] [-n EPOCH_SECONDS] FILE" >&2
  exit 2
}

window=60
now=$(date +%s)
while getopts w:n: option; do
  case $option in
    w) window=$OPTARG ;;
    n) now=$OPTARG ;;
    *) usage ;;
  esac
done
shift $((OPTIND - 1))
for number in "$window" "$now"; do
  case $number in '' | 0* | *[!0-9]*) usage ;; esac
done
if [ $# -ne 1 ] || [ $((window % 60)) -ne 0 ]; then usage; fi

# The calendar is computed here, because GNU and BSD have no common way to parse or format a date.
# The first pass over the file finds the newest time, and the second one prints.
exec awk -v window="$window" -v now="$now" '
BEGIN {
  MONTHS = "JanFebMarAprMayJunJulAugSepOctNovDec"
  NN = "[0-9][0-9]"
  ISO = NN NN "-" NN "-" NN "T" NN ":" NN
  ACCESS_LOG = NN "/[A-Z][a-z][a-z]/" NN NN ":" NN ":" NN ":" NN "( [+]" NN NN ")?"
  SPREADSHEET = NN "/" NN "/" NN NN " " NN ":" NN
  KOLKATA_OFFSET = 19800
  TOKEN = ISO "|" ACCESS_LOG "|" SPREADSHEET "|[0-9A-Za-z]+"
}

NR != FNR && FNR == 1 { delta = (int(now / window) - 1 - int(newest / window)) * window }

{
  line = ""
  for (rest = $0; match(rest, TOKEN); rest = after) {
    after = substr(rest, RSTART + RLENGTH)
    line = line substr(rest, 1, RSTART - 1) moved(substr(rest, RSTART, RLENGTH))
  }
  if (NR != FNR) print line rest
}

# Returns a time plus delta in the same format, and any other token unchanged.
function moved(token,    part, month, offset, seconds) {
  split(token, part, "[-/T: +]+")
  if (token ~ ISO) {
    move(part[1], part[2], part[3], part[4], part[5], 0)
    return sprintf("%d-%02d-%02dT%02d:%02d", Year, Month, Day, Hour, Minute)
  }
  if (token ~ ACCESS_LOG) {
    offset = substr(part[7], 1, 2) * 3600 + substr(part[7], 3) * 60
    move(part[3], (index(MONTHS, part[2]) + 2) / 3, part[1], part[4], part[5], offset)
    month = substr(MONTHS, Month * 3 - 2, 3)
    return sprintf("%02d/%s/%d:%02d:%02d%s", Day, month, Year, Hour, Minute, substr(token, 18))
  }
  if (token ~ SPREADSHEET) {
    move(part[3], part[2], part[1], part[4], part[5], KOLKATA_OFFSET)
    return sprintf("%02d/%02d/%d %02d:%02d", Day, Month, Year, Hour, Minute)
  }
  if (token !~ /^17[0-9]+$/ || length(token) !~ /^1[369]$/) return token
  seconds = substr(token, 1, 10) + 0
  # The only microseconds are a column of local times in the Debezium sample.
  if (length(token) != 16 && seconds > newest) newest = seconds
  return sprintf("%.0f%s", seconds + delta, substr(token, 11))
}

# Sets Year, Month, Day, Hour and Minute to a local time plus delta.
function move(year, month, day, hour, minute, offset,    seconds, days) {
  seconds = (days_before(year + 0, month + 0) + day - 1) * 86400 + hour * 3600 + minute * 60
  if (seconds - offset > newest) newest = seconds - offset
  seconds += delta
  days = int(seconds / 86400)
  for (Year = 1970; days_before(Year + 1, 1) <= days; Year++) continue
  for (Month = 12; days_before(Year, Month) > days; Month--) continue
  Day = days - days_before(Year, Month) + 1
  Hour = int(seconds % 86400 / 3600)
  Minute = int(seconds % 3600 / 60)
}

# Returns the days from the epoch to the first of a month. Years begin in March here, so that leap
# days come last.
function days_before(year, month,    leap_days) {
  if (month < 3) {
    year--
    month += 12
  }
  leap_days = int(year / 4) - int(year / 100) + int(year / 400)
  return year * 365 + leap_days + int((153 * (month - 3) + 2) / 5) - 719468
}
' "$1" "$1"
