#!/bin/sh
# Usage: setup.sh core|all|release|lint
# Lists and installs the missing tools for `make test` (core) or `make test-all` (all), or the further ones
# for `make test-release` (release) or `make lint` (lint).
set -eu
PATH=$PATH:/usr/sbin:/sbin
missing=
# shellcheck source=tools/debian-apt.sh
. "$(dirname "$0")/debian-apt.sh"

# need PROGRAM|FILE PACKAGE adds a Debian package unless the program or file exists. Test hosts have only
# the system's PATH, so a program elsewhere, such as the Ansible of GitHub's runners, does not count.
need() {
	case $1 in
	/*) [ -e "$1" ] ;;
	*) (PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin && command -v "$1" >/dev/null) ;;
	esac || missing="$missing $2"
}

install_missing() {
	[ -n "$missing" ] || return 0
	if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
		echo "Some tests need these Debian packages or their equivalents:$missing" >&2
		return 0
	fi
	echo "Installing with apt-get:$missing"
	# shellcheck disable=SC2086
	apt-get -qq update && apt_install $missing
}

# conda PREFIX PROGRAM PACKAGE... installs from conda-forge unless the program exists.
conda() {
	prefix=$1 program=$2
	shift 2
	[ ! -x "$prefix/bin/$program" ] || return 0
	command -v micromamba >/dev/null || { echo "micromamba not found; install it, since $program comes from conda-forge" >&2; exit 1; }
	echo "Installing from conda-forge into $prefix: $*"
	micromamba create -q -y -p "$prefix" -c conda-forge "$@"
}

if [ "${1:-}" = lint ]; then
	{ command -v actionlint && command -v shellcheck; } >/dev/null || conda /opt/heddle-lint actionlint actionlint=1.7 shellcheck
	exit
fi

if [ "${1:-}" = release ]; then
	need qemu-system-aarch64 qemu-system-arm
	install_missing
	# Neither Debian nor conda-forge has Miniflux, the application of the scenarios with users' own projects.
	if [ ! -x /opt/heddle-miniflux/bin/miniflux.app ]; then
		echo "Compiling Miniflux 2.3 into /opt/heddle-miniflux"
		CGO_ENABLED=0 GOBIN=/opt/heddle-miniflux/bin go install -trimpath -ldflags '-s -w' miniflux.app/v2@v2.3.5
	fi
	exec "$(dirname "$0")/install-docker.sh" 28
fi

need ip iproute2
need ping iputils-ping
need nft nftables
need iptables-nft iptables
need ethtool ethtool
need sysctl procps
need curl curl
need openssl openssl
need wg wireguard-tools
need wireguard-go wireguard-go
need busybox busybox-static
if [ "${1:-core}" = core ]; then
	install_missing || echo "The installation failed, so the tests that need these packages are skipped:$missing" >&2
	exit
fi

need gcc gcc
need /usr/include/stdio.h libc6-dev
need python3 python3
need dockerd docker.io
need podman podman
need jq jq
need rpm rpm
need pigz pigz
need /usr/lib/cni/portmap containernetworking-plugins
need ufw ufw
need firewalld firewalld
need dbus-daemon dbus-daemon
need dnsmasq dnsmasq-base
need knotd knot
need nsupdate bind9-dnsutils
need dhcpcd dhcpcd-base
need musl-gcc musl-tools
need sshd openssh-server
need ssh openssh-client
need sudo sudo
need mke2fs e2fsprogs
[ "$(uname -m)" != x86_64 ] || need qemu-system-x86_64 qemu-system-x86
need iperf3 iperf3
need promtool prometheus
need chromium chromium
need clang-14 clang-14
need llvm-strip-14 llvm-14
need /usr/include/bpf/bpf_helpers.h libbpf-dev
need nebula nebula
need caddy caddy
need pebble pebble
need wget wget
need haproxy haproxy
need ansible-playbook ansible-core
need nginx nginx
need docker-registry docker-registry
need keepalived keepalived
need avahi-daemon avahi-daemon
need fail2ban-server fail2ban
need conntrack conntrack
need tftp tftp-hpa
need gtlsclient ngtcp2-client
ls /usr/lib/postgresql/*/bin/postgres >/dev/null 2>&1 || missing="$missing postgresql"
install_missing

# Debian 12 has no Traefik, its Podman has no network plugins, and its cnitool has no GC command.
newer=/opt/heddle-tests
conda /opt/heddle-traefik traefik traefik=3.7
conda /opt/heddle-caddy caddy caddy=2.11 # the version of the tutorial's image
conda $newer podman podman=5.8 netavark=1.17 docker-compose
conda /opt/heddle-aardvark aardvark-dns aardvark-dns=1.16
if [ ! -x $newer/go/cnitool ]; then
	echo "Installing cnitool into $newer/go"
	GOBIN=$newer/go go install github.com/containernetworking/cni/cnitool@v1.3.1
fi
# conda-forge's Compose is too old for hooks with mounts. Its go.mod has directives that `go install` refuses.
compose=/opt/heddle-compose/cli-plugins/docker-compose
if [ ! -x $compose ]; then
	echo "Compiling Compose 5.6 into $compose"
	source=$(go mod download -C / -json github.com/docker/compose/v5@v5.6.0 | jq -er .Dir)
	CGO_ENABLED=0 go build -C "$source" -trimpath -ldflags '-s -w' -o $compose ./cmd
fi
"$(dirname "$0")/install-docker.sh" 29 nft
