#!/bin/sh
# Unpacks Docker Engine, its CLI, Compose v2 and containerd from Debian unstable into
# /opt/heddle-docker, where the end-to-end tests look for them. The system's packages and apt state
# do not change. runc is the system's, because unstable's needs a newer glibc.
set -eu
prefix=/opt/heddle-docker
packages="docker.io docker-cli docker-compose containerd"
keyring=/usr/share/keyrings/debian-archive-keyring.gpg

versions() {
	"$1/usr/sbin/dockerd" --version
	"$1/usr/bin/docker" --version
	"$1/usr/libexec/docker/cli-plugins/docker-compose" version
	"$1/usr/bin/containerd" --version
}

if [ -d $prefix ]; then
	versions $prefix
	exit
fi
if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
	echo "Not installing Docker into $prefix: that needs root and apt-get. The Docker tests will be skipped." >&2
	exit
fi
if [ ! -e $keyring ]; then
	echo "Installing with apt-get: debian-archive-keyring"
	apt-get -qq install -y --no-install-recommends debian-archive-keyring >/dev/null
fi

# Ubuntu has no Debian mirror in its configuration.
# shellcheck disable=SC2016
mirror=${DEBIAN_MIRROR:-$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)}
mirror=${mirror:-http://deb.debian.org/debian}
echo "Unpacking from $mirror (sid) into $prefix: $packages"

# Work next to the prefix, so that the final rename is atomic.
work=$(mktemp -d $prefix.XXXXXX)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir -p lists/partial cache/archives/partial empty
touch status
echo "deb [signed-by=$keyring] $mirror sid main" >sources.list
private_apt() {
	apt-get -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts="$work/empty" \
		-o Dir::Cache="$work/cache" -o Dir::State::Lists="$work/lists" -o Dir::State::status="$work/status" \
		-o APT::Sandbox::User=root -o Acquire::IndexTargets::deb::DEP-11::DefaultEnabled=false "$@"
}
private_apt update
# shellcheck disable=SC2086
private_apt download $packages
for deb in *.deb; do dpkg-deb -x "$deb" root; done
versions root
mv root $prefix
