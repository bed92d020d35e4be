#!/bin/sh
# Installs heddle on this host, starts it, and joins a cluster where a join line follows:
#
#   curl -fsSL https://github.com/heddle-net/heddle/releases/latest/download/install.sh | sudo sh
#   curl -fsSL … | sudo sh -s -- heddle join 10.0.0.1 --token HDL1-…
#
# It takes the package of this distribution, checks its sum, and gives it to the package manager. Run again, it
# upgrades. HEDDLE_RELEASES names another place of the packages: an address, or a folder.
set -eu

source=https://github.com/heddle-net/heddle
releases=${HEDDLE_RELEASES:-$source/releases/latest/download}
manual="build it yourself: $source#quick-start"

export HEDDLE_HOST='' HEDDLE_SOCKET="${HEDDLE_SOCKET:-/run/heddle/heddle.sock}" # this host's, whatever context is in use

say() { printf 'heddle: %s\n' "$*" >&2; }
fail() {
	say "$*"
	exit 1
}
has() { command -v "$1" >/dev/null 2>&1; }

# architecture is the host's, as packages call it.
architecture() {
	case $(uname -s) in
	Linux) ;;
	*) fail "networks need Linux, and this is $(uname -s); the command line alone is in the archives at $releases" ;;
	esac
	machine=$(uname -m)
	[ "$(getconf LONG_BIT 2>/dev/null || echo 64)" = 64 ] || machine="$machine with 32-bit programs"
	case $machine in
	x86_64 | amd64) echo amd64 ;;
	aarch64 | arm64) echo arm64 ;;
	*) fail "there is no package for $machine; $manual" ;;
	esac
}

# format is that of the packages which this distribution takes.
format() {
	if has apk; then # before others: busybox has some of its own
		echo apk
	elif has dpkg; then
		echo deb
	elif has rpm; then
		echo rpm
	else
		fail "this distribution has neither dpkg, rpm nor apk; $manual"
	fi
}

# fetch copies a file of the release into the working directory.
fetch() {
	case $releases in
	http://* | https://*)
		if has curl; then
			curl -fsSL --retry 3 -o "$1" "$releases/$1"
		elif has wget; then
			wget -q -O "$1" "$releases/$1"
		else
			fail "neither curl nor wget is there; install one of them"
		fi
		;;
	*) cp "$releases/$1" "$1" ;;
	esac || fail "$releases/$1 could not be fetched whole; nothing is installed"
}

# package gives a file to the package manager, which keeps a configuration that was changed. The packages are not
# signed, which apk and RPM 6 refuse by default; main has verified the checksum.
package() {
	case $1 in
	*.deb) dpkg --force-confold -i "./$1" ;;
	*.rpm) rpm -U --nosignature --replacepkgs --oldpackage "./$1" ;;
	*.apk) apk add --allow-untrusted "./$1" ;;
	esac </dev/null >&2 || fail "the package manager refused $1, as it says above"
}

# start runs the daemon, now and after each boot.
start() {
	if [ -d /run/systemd/system ]; then
		systemctl enable --now heddle >&2 || fail "the daemon does not start: journalctl -u heddle says why"
	elif has rc-service; then
		{ rc-update -q add heddle && rc-service -q heddle restart; } >&2 ||
			fail "the daemon does not start: /var/log/heddle.log says why"
	else
		fail "heddle is installed. Nothing that starts services was found: have this run as root: heddle daemon   # $source/blob/main/docs/installing.md has how"
	fi
	tries=50
	until heddle status >/dev/null 2>&1; do
		[ "$((tries -= 1))" -gt 0 ] || fail "the daemon does not answer: heddle doctor says why"
		sleep 0.2
	done
}

# Nothing runs before the last line is read: a script that was cut off does nothing.
main() {
	[ "$(id -u)" = 0 ] || fail "this installs a package and needs root; put sudo before sh"
	case "${1-} ${2-}" in
	"sudo heddle") shift 2 ;;
	"heddle "*) shift ;;
	esac
	case ${1-join} in
	join) ;;
	*) fail "the arguments are no join line, as heddle init prints one: heddle join 10.0.0.1 --token HDL1-…" ;;
	esac
	arch=$(architecture)
	format=$(format)
	end="_linux_$arch.$format"
	case $releases in
	http://* | https://*) ;;
	*) releases=$(cd "$releases" 2>/dev/null && pwd) || fail "the folder $HEDDLE_RELEASES is not there; nothing is installed" ;;
	esac
	dir=$(mktemp -d)
	trap 'rm -rf "$dir"' EXIT
	cd "$dir"
	fetch SHA256SUMS
	line=$(grep -e "$end\$" SHA256SUMS) || fail "$releases has no package *$end; $manual"
	file=${line##* }
	say "installing $file from $releases"
	fetch "$file"
	printf '%s\n' "$line" | sha256sum -c >/dev/null 2>&1 ||
		fail "$file is not what the release says (SHA256SUMS); nothing is installed: try again, or tell its maintainers"
	package "$file"
	start
	member=$(heddle status --format '{{.Member}}')
	case $member$# in
	true0) say "it runs, and this host is in its cluster as before" ;;
	true*) say "this host is in a cluster already; \`heddle leave\` takes it out" ;;
	*0) say "it runs. Make a cluster with \`heddle init\`, or join one as \`heddle token create worker\` there says" ;;
	*) heddle "$@" ;;
	esac
}

main "$@"
