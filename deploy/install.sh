#!/bin/sh
# Installs and starts heddle on this host. If the arguments are a join command, it also joins that cluster:
#
#   curl -fsSL https://github.com/heddle-net/heddle/releases/latest/download/install.sh | sudo sh
#   curl -fsSL … | sudo sh -s -- heddle join 10.0.0.1 --token HDL1-…
#
# The script downloads the package for this distribution, verifies its checksum and installs it. Run it again to
# upgrade. Set HEDDLE_RELEASES to a URL or a directory to install from there instead.
set -eu

source=https://github.com/heddle-net/heddle
releases=${HEDDLE_RELEASES:-$source/releases/latest/download}
manual="build from source: $source/blob/main/docs/installing.md#install-from-source"

export HEDDLE_HOST='' HEDDLE_SOCKET="${HEDDLE_SOCKET:-/run/heddle/heddle.sock}" # ignore the current context

say() { printf 'heddle: %s\n' "$*" >&2; }
fail() {
	say "$*"
	exit 1
}
has() { command -v "$1" >/dev/null 2>&1; }

# architecture prints the host's architecture as it appears in package names.
architecture() {
	case $(uname -s) in
	Linux) ;;
	*) fail "the daemon requires Linux, but this is $(uname -s); archives with only the CLI are at $releases" ;;
	esac
	machine=$(uname -m)
	[ "$(getconf LONG_BIT 2>/dev/null || echo 64)" = 64 ] || machine="$machine with 32-bit programs"
	case $machine in
	x86_64 | amd64) echo amd64 ;;
	aarch64 | arm64) echo arm64 ;;
	*) fail "no package for $machine; $manual" ;;
	esac
}

# format prints this distribution's package format.
format() {
	if has apk; then # first, because busybox provides its own dpkg and rpm
		echo apk
	elif has dpkg; then
		echo deb
	elif has rpm; then
		echo rpm
	else
		fail "no supported package manager found (dpkg, rpm or apk); $manual"
	fi
}

# fetch copies a release file into the working directory.
fetch() {
	case $releases in
	http://* | https://*)
		if has curl; then
			curl -fsSL --retry 3 -o "$1" "$releases/$1"
		elif has wget; then
			wget -q -O "$1" "$releases/$1"
		else
			fail "neither curl nor wget was found; install one of them"
		fi
		;;
	*) cp "$releases/$1" "$1" ;;
	esac || fail "failed to download $releases/$1; nothing was installed"
}

# package installs a package file, keeping any modified configuration. The packages are not signed, which apk and
# RPM 6 refuse by default; main has verified the checksum.
package() {
	case $1 in
	*.deb) LC_ALL=C dpkg --force-confold -i "./$1" ;;
	*.rpm) LC_ALL=C rpm -U --nosignature --replacepkgs --oldpackage "./$1" ;;
	*.apk) LC_ALL=C apk add --allow-untrusted "./$1" ;;
	esac </dev/null
}

# locks prints the lock files of the package manager for a package file.
locks() {
	case $1 in
	*.deb) echo "${DPKG_ADMINDIR:-/var/lib/dpkg}/lock-frontend ${DPKG_ADMINDIR:-/var/lib/dpkg}/lock" ;;
	*.rpm) rpm --eval '%{_rpmlock_path}' ;;
	*.apk) echo /lib/apk/db/lock ;;
	esac
}

# holder names the process that has locked one of the files. Minimal hosts have neither fuser nor lslocks.
holder() {
	while read -r _ _ _ _ pid _; do
		for open in "/proc/$pid/fd"/*; do
			for lock; do
				# shellcheck disable=SC3013 # dash, bash and busybox have -ef
				if [ "$open" -ef "$lock" ] && read -r name <"/proc/$pid/comm"; then
					echo "$name (process $pid)"
					return
				fi
			done
		done
	done </proc/locks
	return 1
}

# package_when_unlocked waits while another process holds the package manager's lock, as automatic updates do on a
# new host. It repeats the installation itself, because a lock that looks free may be taken a moment later.
package_when_unlocked() {
	locked='locked by another process|(transaction lock|lock database).*[Tt]emporar' # dpkg, rpm and apk
	minutes=10 waited=0 announced=''
	until package "$1" >output 2>&1; do
		if ! grep -Eq "$locked" output; then
			cat output >&2
			fail "failed to install $1; see the package manager's output above"
		fi

		# shellcheck disable=SC2046
		process=$(holder $(locks "$1") 2>/dev/null) || process=${announced:-another process}
		[ $waited -lt $((minutes * 60)) ] ||
			fail "$process still holds the package manager's lock after $minutes minutes; nothing was installed. Try again when it has finished"
		[ "$process" = "$announced" ] || say "waiting up to $minutes minutes for $process, which holds the package manager's lock"
		announced=$process waited=$((waited + 2))
		sleep 2
	done
	cat output >&2
}

# start starts the daemon and enables it at boot.
start() {
	if [ -d /run/systemd/system ]; then
		systemctl enable --now heddle >&2 || fail "failed to start the daemon; see journalctl -u heddle"
	elif has rc-service; then
		{ rc-update -q add heddle && rc-service -q heddle restart; } >&2 ||
			fail "failed to start the daemon; see /var/log/heddle.log"
	else
		fail "heddle is installed, but no service manager was found; run \`heddle daemon\` as root (see $source/blob/main/docs/installing.md)"
	fi
	tries=50
	until heddle status >/dev/null 2>&1; do
		[ "$((tries -= 1))" -gt 0 ] || fail "the daemon is not responding; run \`heddle doctor\`"
		sleep 0.2
	done
}

# main is called on the last line, so a truncated download does nothing.
main() {
	[ "$(id -u)" = 0 ] || fail "installing a package requires root; run this script with sudo"
	case "${1-} ${2-}" in
	"sudo heddle") shift 2 ;;
	"heddle "*) shift ;;
	esac
	case ${1-join} in
	join) ;;
	*) fail "the arguments are not a join command; use the one that \`heddle init\` prints: heddle join 10.0.0.1 --token HDL1-…" ;;
	esac
	arch=$(architecture)
	format=$(format)
	end="_linux_$arch.$format"
	case $releases in
	http://* | https://*) ;;
	*) releases=$(cd "$releases" 2>/dev/null && pwd) || fail "directory $HEDDLE_RELEASES not found; nothing was installed" ;;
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
		fail "the checksum of $file does not match SHA256SUMS; nothing was installed. Try again, or report this to the maintainers"
	package_when_unlocked "$file"
	start
	member=$(heddle status --format '{{.Member}}')
	case $member$# in
	true0) say "the daemon is running, and this host is in its cluster as before" ;;
	true*) say "this host is already in a cluster; run \`heddle leave\` first" ;;
	*0) say "the daemon is running. Create a cluster with \`heddle init\`, or run \`heddle token create worker\` on a manager to get a join command" ;;
	*) heddle "$@" ;;
	esac
}

main "$@"
