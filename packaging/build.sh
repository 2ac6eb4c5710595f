#!/usr/bin/env bash
# Builds the release files for this machine's architecture, and SHA256SUMS.
#
#   build.sh [--binary FILE] [--out DIR] [--base FILE] [--notices FILE] [archive] [deb] [image]
#
#   archive         a .tar.gz with the stripped binary, and the debug symbols as a second file
#   deb             a Debian package
#   image           an OCI image archive; needs root, but no container engine
#   --binary FILE   packages FILE instead of running `cargo build --locked --profile dist`
#   --out DIR       the output directory; by default target/packages
#   --base FILE     keeps the image's Debian base in FILE, and reuses it if it exists
#   --notices FILE  ships FILE instead of running notices.py, which needs cargo and Python 3
#
# Without `archive`, `deb` or `image`, it builds all three.
set -euo pipefail
umask 022
packaging=$(cd "$(dirname "$0")" && pwd)
repository=${packaging%/*}

die() {
  echo "build.sh: $*" >&2
  exit 1
}

usage() {
  sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2
  exit 2
}

# need PROGRAM DEBIAN_PACKAGE
need() {
  command -v "$1" >/dev/null || die "$1 is missing; on Debian or Ubuntu: apt-get install $2"
}

check_tools() {
  [ -n "$binary" ] || command -v cargo >/dev/null ||
    die 'cargo is missing; install Rust, or pass --binary FILE'
  need objcopy binutils
  [ -n "$notices" ] || need python3 python3
  if [[ ${formats[*]} == *deb* ]]; then
    need dpkg-shlibdeps dpkg-dev
    local form='^[^<>]+ <[^<>@ ]+@[^<>@ ]+>$'
    [[ $maintainer =~ $form ]] || die 'DEB_MAINTAINER must have the form: Name <address>'
  fi
  if [[ ${formats[*]} == *image* ]]; then
    [ "$(id -u)" = 0 ] || die 'the image needs root; use sudo, or build only: archive deb'
    [ -f "$base" ] || need mmdebstrap 'mmdebstrap debian-archive-keyring'
    need buildah buildah
    need jq jq
  fi
}

collect_notices() {
  if [ -z "$notices" ]; then
    "$packaging/notices.py" >"$work/THIRD-PARTY-NOTICES"
  else
    [ -s "$notices" ] || die "$notices does not exist, or is empty"
    install -m 644 "$notices" "$work/THIRD-PARTY-NOTICES"
  fi
}

# Fills $files with what the archive and the Debian package share, laid out as under /usr.
collect_files() {
  local program=$files/bin/streamgauge share=$files/share
  mkdir -p "$files/bin" "$share"/{man/man1,bash-completion/completions} \
    "$share"/{zsh/vendor-completions,fish/vendor_completions.d}
  objcopy --only-keep-debug --compress-debug-sections "$binary" "$work/$name.debug"
  objcopy --strip-all --remove-section=.comment --add-gnu-debuglink="$work/$name.debug" \
    "$binary" "$program"
  chmod 755 "$program"
  "$program" completions bash >"$share/bash-completion/completions/streamgauge"
  "$program" completions zsh >"$share/zsh/vendor-completions/_streamgauge"
  "$program" completions fish >"$share/fish/vendor_completions.d/streamgauge.fish"
  "$program" manpages "$share/man/man1" >/dev/null
  gzip -9n "$share"/man/man1/*
  mkdir "$share/streamgauge"
  cp -rL "$repository/examples" "$share/streamgauge"
}

build_archive() {
  cp -al "$files" "$work/$name"
  install -m 644 "$repository/LICENSE" "$work/THIRD-PARTY-NOTICES" "$work/$name"
  tar -C "$work" --sort=name --owner=root:0 --group=root:0 -czf "$results/$name.tar.gz" "$name"
  install -m 644 "$work/$name.debug" "$results"
  [[ $(readelf --sections "$binary") == *.debug_line* ]] ||
    echo "build.sh: warning: $binary has no line tables, so neither has $name.debug" >&2
}

build_deb() {
  local root=$work/debian/streamgauge libraries
  local doc=$root/usr/share/doc/streamgauge
  install -D -t "$root/DEBIAN" "$packaging"/deb/{postinst,prerm,postrm}
  cp -al "$files" "$root/usr"
  install -D -m 644 -t "$root/usr/lib/systemd/system" "$packaging/deb/streamgauge.service"
  install -D -m 644 -t "$root/etc/streamgauge" "$packaging/deb/streamgauge.yaml"
  echo /etc/streamgauge/streamgauge.yaml >"$root/DEBIAN/conffiles"
  mkdir -p "$doc"
  gzip -9n <"$repository/CHANGELOG.md" >"$doc/NEWS.gz"
  # Slim systems install no other file of this directory, so the notices are part of this one.
  printf '%s\n\n' 'Streamgauge is licensed under /usr/share/common-licenses/Apache-2.0.' |
    cat - "$work/THIRD-PARTY-NOTICES" >"$doc/copyright"
  (cd "$root" && find usr -type f -exec md5sum {} + >DEBIAN/md5sums)

  # dpkg-shlibdeps runs only in a source tree, for which an empty control file is enough.
  touch "$work/debian/control"
  # Debian's libraries come before those of a toolchain that is installed elsewhere.
  libraries=/usr/lib/$(dpkg-architecture -qDEB_HOST_MULTIARCH)
  libraries=$(cd "$work" && dpkg-shlibdeps -O -l"$libraries" "$root/usr/bin/streamgauge")
  # With a tilde, a pre-release sorts before its release.
  local deb_version=${version//-/\~}
  cat "$packaging/deb/control" - >"$root/DEBIAN/control" <<END
Version: $deb_version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $(du -sk "$root" | cut -f1)
Depends: ${libraries#shlibs:Depends=}, adduser
END
  dpkg-deb --root-owner-group -Zgzip -z6 --build "$root" \
    "$results/streamgauge_${deb_version}_$architecture.deb" >/dev/null
}

build_image() {
  local tag=streamgauge:$version layout=$work/layout container manifest
  local buildah=(buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs)
  [ -f "$base" ] || build_base

  # scratch_image NAME FILE...: an image with only these files. A tar file is unpacked.
  scratch_image() {
    container=$("${buildah[@]}" from scratch)
    "${buildah[@]}" add --quiet "$container" "${@:2}" /
    "${buildah[@]}" commit --quiet --rm "$container" "localhost/$1" >/dev/null
  }
  scratch_image base "$base"
  scratch_image compiled "$files/bin/streamgauge" "$work/THIRD-PARTY-NOTICES"
  sed -n '/^FROM base$/,$p' "$packaging/Dockerfile" >"$work/Dockerfile"
  "${buildah[@]}" build --quiet --isolation chroot --pull-never \
    --label "org.opencontainers.image.version=$version" --tag localhost/image \
    --ignorefile "$packaging/Dockerfile.dockerignore" --file "$work/Dockerfile" \
    "$repository" >/dev/null
  "${buildah[@]}" push --quiet localhost/image "oci:$layout:$tag"

  # containerd needs the name in its normalised form, and Docker's classic image store reads
  # manifest.json instead of the OCI index.
  jq --arg name "docker.io/library/$tag" \
    '.manifests[0].annotations["io.containerd.image.name"] = $name' \
    "$layout/index.json" >"$work/index.json"
  mv "$work/index.json" "$layout"
  manifest=$layout/blobs/$(jq -r '.manifests[0].digest | sub(":"; "/")' "$layout/index.json")
  jq --arg tag "$tag" 'def blob: "blobs/" + (.digest | sub(":"; "/"));
    [{Config: (.config | blob), RepoTags: [$tag], Layers: [.layers[] | blob]}]' \
    "$manifest" >"$layout/manifest.json"
  tar -C "$layout" -cf "$results/$name.oci.tar" oci-layout index.json manifest.json blobs
}

# Debian's essential packages and CA certificates, without manuals and translations.
build_base() {
  mkdir -p "$(dirname "$base")"
  # shellcheck disable=SC2016 # mmdebstrap expands the hook's $1.
  mmdebstrap --quiet --variant=essential --include=ca-certificates --format=tar \
    --dpkgopt=path-exclude=/usr/share/{doc,info,locale,man}/'*' \
    --dpkgopt='path-include=/usr/share/doc/*/copyright' \
    --customize-hook='rm "$1/etc/hostname" "$1/etc/resolv.conf"' trixie "$base.part"
  mv "$base.part" "$base"
}

binary='' base='' notices='' out=$repository/target/packages formats=()
# Debian requires an address. The project has none, and .invalid is reserved for such cases.
maintainer=${DEB_MAINTAINER:-Streamgauge maintainers <maintainers@streamgauge.invalid>}
while [ $# -gt 0 ]; do
  case $1 in
    archive | deb | image) formats+=("$1") ;;
    --binary | --out | --base | --notices)
      [ -n "${2-}" ] || usage
      printf -v "${1#--}" %s "$2"
      shift
      ;;
    *) usage ;;
  esac
  shift
done
[ ${#formats[@]} -gt 0 ] || formats=(archive deb image)

case $(uname -sm) in
  'Linux x86_64') architecture=amd64 ;;
  'Linux aarch64') architecture=arm64 ;;
  *) die "packages are built on Linux for x86-64 and arm64; on $(uname -sm), use cargo install" ;;
esac
check_tools

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
if [ -z "$binary" ]; then
  # A missing tool or licence is reported before the long build.
  collect_notices
  (cd "$repository" && cargo build --locked --profile dist --target-dir target)
  binary=$repository/target/dist/streamgauge
fi
[ -f "$binary" ] || die "$binary does not exist"
binary=$(realpath "$binary")
version=$("$binary" --version) || die "$binary does not run on this machine"
[[ $version =~ ^streamgauge\ ([0-9][^ ]*) ]] || die "$binary is not streamgauge"
version=${BASH_REMATCH[1]}
name=streamgauge-$version-linux-$architecture

mkdir -p "$out"
files=$work/files results=$work/results base=${base:-$work/base.tar}
mkdir "$results"

[ -f "$work/THIRD-PARTY-NOTICES" ] || collect_notices
collect_files
for format in archive deb image; do
  if [[ ${formats[*]} == *$format* ]]; then "build_$format"; fi
done
(cd "$results" && sha256sum streamgauge* >SHA256SUMS)
for file in "$results"/*; do
  mv "$file" "$out"
  echo "$out/${file##*/}"
done
