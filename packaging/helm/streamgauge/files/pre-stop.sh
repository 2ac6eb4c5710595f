#!/bin/bash
# The preStop hook: keeps the broker of a deleted pod running until all other brokers are ready.
#
#   pre-stop.sh DOMAIN READY_SERVICE FOUNDERS PATIENCE_SECONDS
#
# A rolling update of parallel pods ignores both the disruption budget and the pods below the one
# that it deletes. It does wait for the deleted pod, so this hook pauses the whole update.
#
# The hook finds the pods in DNS. An argument with their number would restart all brokers on scaling,
# and the kubelet does not refresh a file once the pod is terminating.
set -u
domain=$1 ready_service=$2 founders=$3 patience_seconds=$4
prefix=${POD_NAME%-*} own=${POD_NAME##*-}

# The kubelet discards the output of a hook, so this writes to the broker's log.
log() { echo "preStop: $*" >>/proc/1/fd/2; }

# Prints the status line of a broker's /readyz. The image has no curl. An update can switch TLS on
# or off, so both are tried. Like the kubelet, this does not verify the certificate.
request_readyz() {
  local request=$'GET /readyz HTTP/1.0\r\nHost: localhost\r\n\r\n' status=''
  exec 3<>"/dev/tcp/$1/9644" || return
  printf %s "$request" >&3
  read -r status <&3
  [[ $status == HTTP/* ]] ||
    read -r status < <(printf %s "$request" | openssl s_client -quiet -connect "$1:9644")
  echo "$status"
}
export -f request_readyz

# Prints the ordinal and the HTTP status of each pod. A pod that does not answer has no status.
probe_pods() {
  local ordinal listed
  listed=$(getent ahosts "$domain" | grep -c STREAM)
  # The range leaves room for pods without an address, which DNS does not list.
  for ((ordinal = 0; ordinal < founders + listed || ordinal <= own; ordinal++)); do
    {
      # A founder always counts. Any other pod that is not listed may have been removed by scaling.
      ((ordinal < founders)) || getent ahosts "$prefix-$ordinal.$domain" >/dev/null || exit
      # shellcheck disable=SC2016 # The inner shell expands $1.
      read -r _ status _ < <(timeout 3 bash -c 'request_readyz "$1"' - "$prefix-$ordinal.$domain")
      echo "$ordinal $status"
    } 2>/dev/null &
  done
  wait
}

# Sets `missing` to the other pods that are not ready, and `futile` to the reason, if there is one,
# why waiting for them protects nothing.
survey() {
  local ordinal status ready=0 ready_founders=0 is_own_ready=false is_other_recovering=false
  missing=() futile=''
  while read -r ordinal status; do
    if [ "$status" = 200 ]; then
      ready=$((ready + 1)) ready_founders=$((ready_founders + (ordinal < founders)))
      if ((ordinal == own)); then is_own_ready=true; fi
    elif ((ordinal != own)); then
      missing+=("$prefix-$ordinal")
      if [ -n "$status" ]; then is_other_recovering=true; fi
    fi
  done < <(probe_pods | sort -n)

  if ((ready == 0)); then
    futile='no broker is ready'
  elif ! $is_own_ready && ((2 * ready_founders > founders)); then
    futile='this broker is not ready, and a majority is'
  elif ! $is_other_recovering && ! getent ahosts "$ready_service" >/dev/null; then
    futile='all running brokers are being deleted'
  fi
}

reported='' useful_at=$SECONDS
while true; do
  survey
  if [ ${#missing[@]} = 0 ]; then exit; fi

  # An election also makes brokers unready, so the reason has to persist.
  if [ -z "$futile" ]; then
    useful_at=$SECONDS
  elif ((SECONDS - useful_at >= patience_seconds)); then
    log "stopping without ${missing[*]}, because $futile"
    exit 0
  fi
  if [ "${missing[*]}" != "$reported" ]; then
    reported=${missing[*]}
    log "waiting for $reported; to stop anyway: kubectl exec $POD_NAME -- sh -c 'kill 1'"
  fi
  sleep 0.5
done
