#!/bin/sh
# Installs what the tests need and the machine lacks, or says the line to type.
set -eu
missing=
command -v ip >/dev/null || missing="$missing iproute2"
command -v ping >/dev/null || missing="$missing iputils-ping"
command -v nft >/dev/null || missing="$missing nftables"
command -v iptables-nft >/dev/null || missing="$missing iptables"
command -v dockerd >/dev/null || missing="$missing docker.io"
command -v docker-compose >/dev/null || missing="$missing docker-compose"
command -v podman >/dev/null || missing="$missing podman"
command -v curl >/dev/null || missing="$missing curl"
command -v ethtool >/dev/null || missing="$missing ethtool"
command -v openssl >/dev/null || missing="$missing openssl"
command -v busybox >/dev/null || missing="$missing busybox-static"
[ -x /usr/sbin/sshd ] || missing="$missing openssh-server"
command -v ssh >/dev/null || missing="$missing openssh-client"
command -v wg >/dev/null || missing="$missing wireguard-tools"
command -v mke2fs >/dev/null || missing="$missing e2fsprogs"
[ "$(uname -m)" != x86_64 ] || command -v qemu-system-x86_64 >/dev/null || missing="$missing qemu-system-x86"
command -v iperf3 >/dev/null || missing="$missing iperf3"
command -v promtool >/dev/null || missing="$missing prometheus"
command -v chromium >/dev/null || missing="$missing chromium"
command -v clang-14 >/dev/null || missing="$missing clang-14"
command -v llvm-strip-14 >/dev/null || missing="$missing llvm-14"
[ -e /usr/include/bpf/bpf_helpers.h ] || missing="$missing libbpf-dev linux-libc-dev"
[ -x /usr/lib/cni/portmap ] || missing="$missing containernetworking-plugins"
command -v nebula >/dev/null || missing="$missing nebula"
command -v caddy >/dev/null || missing="$missing caddy"
command -v haproxy >/dev/null || missing="$missing haproxy"

# conda PREFIX PROGRAM PACKAGE... installs from conda-forge, unless the program is there.
conda() {
	prefix=$1 program=$2
	shift 2
	[ ! -x "$prefix/bin/$program" ] || return 0
	command -v micromamba >/dev/null || { echo "The tests need micromamba, for $program; install it" >&2; exit 1; }
	micromamba create -q -y -p "$prefix" -c conda-forge "$@"
}
# Debian 12 has no Traefik. Its Podman has no network plugins, its cnitool no GC, and its compose is of version 1.
newer=/opt/heddle-tests
conda /opt/heddle-traefik traefik traefik=3.7
conda $newer podman podman=5.8 netavark=1.17 docker-compose
[ -x $newer/go/cnitool ] || GOBIN=$newer/go go install github.com/containernetworking/cni/cnitool@v1.3.1
[ -n "$missing" ] || exit 0
if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
	echo "installing$missing"
	export DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 # no service is started
	apt-get -qq update
	# shellcheck disable=SC2086
	apt-get -qq install -y --no-install-recommends $missing >/dev/null
else
	echo "The tests need more programs. Type as root: apt-get install$missing" >&2
	exit 1
fi
