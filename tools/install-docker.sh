#!/bin/sh
# Installs two Docker releases where the end-to-end tests look for them, each with its CLI, Compose and
# containerd, and a current nft. The system's packages and apt state do not change.
set -eu
docker28=/opt/heddle-docker
docker29=/opt/heddle-docker29
nft=/opt/heddle-nft
plugins=usr/libexec/docker/cli-plugins
# shellcheck source=tools/debian-apt.sh
. "$(dirname "$0")/debian-apt.sh"

# check_version PREFIX MAJOR fails unless a release runs. Debian unstable can move to another at any time.
check_version() {
	version=$("$1/usr/sbin/dockerd" --version)
	echo "${version%,*}, $("$1/$plugins/docker-compose" version)"
	case $version in
	"Docker version $2."*) ;;
	*) echo "$1 does not have Docker $2; set DEBIAN_MIRROR to a snapshot that has it" >&2 && exit 1 ;;
	esac
}

# unpack PACKAGE... unpacks packages of Debian unstable into ./root.
unpack() {
	echo "Unpacking from Debian unstable: $*"
	debian_apt download "$@"
	for deb in *.deb; do dpkg-deb -x "$deb" root && rm "$deb"; done
}

# runc is the system's, because unstable's needs a newer glibc.
install_28() {
	unpack docker.io docker-cli docker-compose containerd
	check_version root 28
	mv root $docker28
}

# Neither Debian nor conda-forge has this engine. Compose refuses conda-forge's buildx, which reports no version.
install_29() {
	unpack containerd docker-buildx
	cp -P $docker28/usr/bin/docker-init root/usr/bin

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

if [ -d $docker28 ] && [ -d $docker29 ] && [ -d $nft ]; then
	check_version $docker28 28
	check_version $docker29 29
	exit
fi
if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
	echo "Not installing Docker and nft into /opt: that needs root and apt-get. Their tests will be skipped." >&2
	exit
fi

# Work next to the prefixes, so that the final rename is atomic.
work=$(mktemp -d $docker28.XXXXXX)
trap 'rm -rf "$work"' EXIT
cd "$work"
use_debian "$work/apt" "$(dpkg --print-architecture)" sid

[ -d $docker28 ] || install_28
[ -d $docker29 ] || install_29
[ -d $nft ] || install_nft
