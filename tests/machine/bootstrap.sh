#!/usr/bin/env bash
# Bootstraps the guest's Debian, and prints the directory that has its `root.img` and `vmlinuz`.
#
#   bootstrap.sh CACHE
#
# The result stays in CACHE until this script changes. The packages come from MACHINE_MIRROR, or
# else from the Debian mirror that apt uses here, or else from mmdebstrap's default.
set -euo pipefail
guest=$1/$(sha256sum <"$0" | cut -c -12)
if [ -d "$guest" ]; then
  echo "$guest"
  exit
fi

packages=(
  linux-image-cloud-amd64 systemd systemd-sysv udev dbus kmod adduser procps iproute2
  docker.io docker-cli docker-compose apparmor ca-certificates curl kcat openssl socat libeatmydata1
  containerd containernetworking-plugins iptables runc
  # The kernel needs no initrd for ext4 on NVMe, but its package needs a tool that makes one.
  tiny-initramfs
)
# shellcheck disable=SC2016 # apt expands $(REPO_URI).
mirror=${MACHINE_MIRROR:-$(
  apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Component: main' | sed -n 1p
)}

mkdir -p "$1"
work=$(mktemp -d "$1/part.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
root=$work/root
mmdebstrap --quiet --variant=apt --include="${packages[*]}" \
  --dpkgopt=path-exclude=/usr/share/{doc,info,locale,man}/'*' --dpkgopt=force-unsafe-io \
  trixie "$root" ${mirror:+"$mirror"} >&2

echo guest >"$root/etc/hostname"
echo '127.0.0.1 localhost guest' >"$root/etc/hosts"
: >"$root/etc/resolv.conf"
# Docker starts on demand, by its socket. The rest would only take the emulated CPU.
systemctl --quiet --root "$root" disable docker.service containerd.service
systemctl --quiet --root "$root" mask getty.target timers.target ldconfig.service

# The first process. The tests bring their own, so that changing it needs no bootstrap.
mkdir "$root/payload"
cat >"$root/start" <<'END'
#!/bin/sh -e
export PATH=/usr/sbin:/usr/bin
modprobe virtio_blk
mount -o ro /dev/vda /payload
exec /payload/init.sh "$@"
END
chmod 755 "$root/start"

mkdir "$work/guest"
cp "$root"/boot/vmlinuz-* "$work/guest/vmlinuz"
mke2fs -q -t ext4 -d "$root" "$work/guest/root.img" 8G >&2
mv -T "$work/guest" "$guest"
echo "$guest"
