#!/bin/sh
# Debian's way is to start a service when it is installed; elsewhere the next command is printed. An upgrade
# restarts the daemon where it runs: workloads don't notice. Where another heddle is on the host, it goes on, and
# what to do is said.
#
# Arguments: dpkg gives "configure" and the version before, if any; rpm the number of versions there are; apk the
# version, and the one before at an upgrade.
set -e

export HEDDLE_HOST='' HEDDLE_SOCKET="${HEDDLE_SOCKET:-/run/heddle/heddle.sock}" # this host's, whatever context is in use

say() { echo "heddle: $*" >&2; }
has() { command -v "$1" >/dev/null 2>&1; }
systemd() { [ -d /run/systemd/system ]; }

# raise replaces the kernel's default of a neighbor table limit, as sysctl.d/00-heddle.conf does from the next boot on.
# Any other value was chosen by the administrator. In a container the file is missing or read-only.
raise() {
	[ "$(cat "$1" 2>/dev/null)" != "$2" ] || { echo "$3" >"$1"; } 2>/dev/null || true
}

upgrade=
case "$1:$2" in
abort-upgrade:*) exit 0 ;; # the other version was refused, and nothing has changed
2: | abort-*:* | *:?*) upgrade=yes ;;
esac
if [ -e /var/lib/heddle/program ]; then # it was removed, which has kept this, and comes back
	rm /var/lib/heddle/program
	upgrade=
fi
for family in ipv4 ipv6; do
	raise "/proc/sys/net/$family/neigh/default/gc_thresh3" 1024 65536
	raise "/proc/sys/net/$family/neigh/default/gc_thresh2" 512 49152
done
if systemd; then
	systemctl daemon-reload
fi
if [ -z "$upgrade" ] && has deb-systemd-helper; then
	deb-systemd-helper enable heddle.service >/dev/null
fi

if [ -e /usr/local/lib/systemd/system/heddle.service ]; then
	say "the daemon that was built by hand stays in use until you type where it was built:" \
		"sudo make uninstall && sudo systemctl daemon-reload && sudo systemctl restart heddle"
	exit 0
fi
found=$(command -v heddle || echo /usr/bin/heddle)
if [ "$(readlink -f "$found")" != /usr/bin/heddle ]; then
	say "$found goes before /usr/bin/heddle in the path; remove it: sudo rm $found"
fi
if systemd && ! systemctl -q is-active heddle.service && /usr/bin/heddle status >/dev/null 2>&1; then
	say "a daemon that systemd did not start stays in use; end it, then type: sudo systemctl restart heddle"
	exit 0
fi

if systemd && [ -n "$upgrade" ]; then
	systemctl try-restart heddle.service || say "the daemon does not start again; journalctl -u heddle says why"
elif systemd && has deb-systemd-invoke; then
	if ! deb-systemd-invoke start heddle.service; then
		say "the daemon does not start; journalctl -u heddle says why"
	elif [ "$(/usr/bin/heddle status --format '{{.Member}}' 2>/dev/null)" = true ]; then
		echo "heddle runs, and this host is in its cluster as before"
	else
		echo "heddle runs. Make a cluster: heddle init   # or join one, as heddle token create worker there says"
	fi
elif systemd; then
	echo "Start heddle: systemctl enable --now heddle"
elif [ -n "$upgrade" ]; then
	! has rc-service || rc-service --ifstarted heddle restart
elif has rc-update; then
	echo "Start heddle: rc-update add heddle && rc-service heddle start"
else
	echo "Nothing that starts services runs here. Have this run as root: heddle daemon"
fi
