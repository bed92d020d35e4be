#!/bin/sh
# Usage: install-docker.sh 28|29|nft...
# Installs Docker releases where the end-to-end tests look for them, each with its CLI, Compose and
# containerd, or a current nft. The system's packages and apt state do not change.
set -eu
docker28=/opt/heddle-docker
docker29=/opt/heddle-docker29
nft=/opt/heddle-nft
plugins=usr/libexec/docker/cli-plugins
snapshot=${DEBIAN_SNAPSHOT:-http://snapshot.debian.org/archive/debian/20261030T120000Z} # its unstable has Docker 28.5.2
# shellcheck source=tools/debian-apt.sh
. "$(dirname "$0")/debian-apt.sh"

# check_version PREFIX MAJOR fails unless a release runs.
check_version() {
	version=$("$1/usr/sbin/dockerd" --version)
	echo "${version%,*}, $("$1/$plugins/docker-compose" version)"
	case $version in
	"Docker version $2."*) ;;
	*) echo "$1 does not have Docker $2; remove it, or set DEBIAN_SNAPSHOT to a snapshot of Debian that has it" >&2 && exit 1 ;;
	esac
}

# unpack PACKAGE... unpacks packages of Debian unstable into ./root.
unpack() {
	echo "Unpacking from Debian unstable: $*"
	debian_apt download "$@"
	for deb in *.deb; do dpkg-deb -x "$deb" root && rm "$deb"; done
}

# runc is the system's, because unstable's needs a newer glibc.
install_28() (
	if ! debian_apt download --print-uris docker.io | grep -q ' docker.io_28\.'; then
		echo "Debian unstable no longer has Docker 28, so it comes from $snapshot"
		DEBIAN_MIRROR=$snapshot
		use_debian "$work/snapshot" "$apt_arch" sid
	fi
	unpack docker.io docker-cli docker-compose containerd
	check_version root 28
	mv root $docker28
)

# Neither Debian nor conda-forge has this engine. Compose refuses conda-forge's buildx, which reports no version.
install_29() {
	unpack containerd docker-buildx

	conda=$docker29-conda
	echo "Installing from conda-forge into $conda: the CLI, Compose and runc"
	micromamba create -q -y -p $conda -c conda-forge docker-cli=29.5.2 docker-compose=5.5.1 runc=1.4.1
	ln -s $conda/bin/docker $conda/bin/docker-compose $conda/bin/runc root/usr/bin
	ln -s $conda/bin/docker-compose root/$plugins

	echo "Compiling Docker Engine 29, which takes a few minutes"
	moby=github.com/moby/moby/v2 tag=v2.0.0-beta.24
	CGO_ENABLED=0 GOBIN=$work/root/usr/sbin go install -trimpath -ldflags "-s -w -X $moby/dockerversion.Version=29.8.1" \
		$moby/cmd/dockerd@$tag $moby/cmd/docker-proxy@$tag
	check_version root 29
	mv root $docker29
}

# It needs unstable's glibc, so a script starts it with that loader.
install_nft() {
	unpack nftables libnftables1 libnftnl11 libxtables12 libc6
	loader=$(cd root && echo usr/lib/*/ld-linux*)
	printf '#!/bin/sh\nexec %s --library-path %s %s "$@"\n' "$nft/$loader" "$nft/${loader%/*}" $nft/usr/sbin/nft >root/nft
	chmod +x root/nft
	mv root $nft
	$nft/nft --version
}

missing=
for name; do
	case $name in
	28) [ -d $docker28 ] && { check_version $docker28 28; continue; } ;;
	29) [ -d $docker29 ] && { check_version $docker29 29; continue; } ;;
	nft) [ -d $nft ] && continue ;;
	esac
	missing="$missing $name"
done
[ -n "$missing" ] || exit 0
if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
	echo "Not installing Docker and nft into /opt: that needs root and apt-get. Their tests will be skipped." >&2
	exit
fi

# Work next to the prefixes, so that the final rename is atomic.
work=$(mktemp -d $docker28.XXXXXX)
trap 'rm -rf "$work"' EXIT
cd "$work"
use_debian "$work/apt" "$(dpkg --print-architecture)" sid

for name in $missing; do "install_$name"; done
