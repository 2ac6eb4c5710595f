#!/bin/bash
# Runs the scripts that the host sends to the first virtio port. Each is answered with its status,
# stdout and stderr. A NUL ends each of these fields.
until port=$(compgen -G '/dev/vport*p1'); do sleep 0.1; done
exec 3<>"$port"
while IFS= read -r -d '' script <&3; do
  bash -euo pipefail -c "$script" </dev/null >/run/stdout 2>/run/stderr 3>&-
  {
    printf '%d\0' $?
    for stream in stdout stderr; do
      tr -d '\0' </run/$stream
      printf '\0'
    done
  } >&3
done
