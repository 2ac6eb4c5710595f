#!/bin/bash
# The guest's first process. With the argument `systemd`, that takes over and starts the agent.
# Without it, the agent runs alone, which boots much faster.
set -eu
if [ "${1-}" = systemd ]; then
  cat >/etc/systemd/system/agent.service <<'END'
[Unit]
After=multi-user.target
[Service]
ExecStart=/payload/agent.sh
END
  ln -s ../agent.service /etc/systemd/system/multi-user.target.wants/
  exec /sbin/init
fi

mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /run
ip link set lo up
exec /payload/agent.sh
