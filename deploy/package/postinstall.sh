#!/bin/sh
# On Debian, starts the service after installation, as is the convention there; elsewhere, prints the command to do
# so. An upgrade restarts a running daemon, which does not affect workloads. If another installation of heddle
# exists, it is left running and the script prints how to switch.
#
# Arguments: dpkg passes "configure" and the previous version, if any; rpm passes the number of installed versions;
# apk passes the version, followed by the previous one on an upgrade.
set -e

export HEDDLE_HOST='' HEDDLE_SOCKET="${HEDDLE_SOCKET:-/run/heddle/heddle.sock}" # ignore the current context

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
abort-upgrade:*) exit 0 ;; # the new version was refused, so nothing changed
2: | abort-*:* | *:?*) upgrade=yes ;;
esac
if [ -e /var/lib/heddle/program ]; then # left by preremove: this is a reinstall after a removal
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
	say "the daemon that was built by hand is still in use; to switch, run in its source directory:" \
		"sudo make uninstall && sudo systemctl daemon-reload && sudo systemctl restart heddle"
	exit 0
fi
found=$(command -v heddle || echo /usr/bin/heddle)
if [ "$(readlink -f "$found")" != /usr/bin/heddle ]; then
	say "$found comes before /usr/bin/heddle in PATH; remove it: sudo rm $found"
fi
if systemd && ! systemctl -q is-active heddle.service && /usr/bin/heddle status >/dev/null 2>&1; then
	say "a daemon that systemd did not start is still running; stop it, then run: sudo systemctl restart heddle"
	exit 0
fi

if systemd && [ -n "$upgrade" ]; then
	systemctl try-restart heddle.service || say "failed to restart the daemon; see journalctl -u heddle"
elif systemd && has deb-systemd-invoke; then
	if ! deb-systemd-invoke start heddle.service; then
		say "failed to start the daemon; see journalctl -u heddle"
	elif [ "$(/usr/bin/heddle status --format '{{.Member}}' 2>/dev/null)" = true ]; then
		echo "heddle is running, and this host is in its cluster as before"
	else
		echo "heddle is running. Create a cluster with 'heddle init', or run 'heddle token create worker' on a manager to get a join command."
	fi
elif systemd; then
	echo "Start heddle: systemctl enable --now heddle"
elif [ -n "$upgrade" ]; then
	! has rc-service || rc-service --ifstarted heddle restart
elif has rc-update; then
	echo "Start heddle: rc-update add heddle && rc-service heddle start"
else
	echo "No service manager was found. Start the daemon as root: heddle daemon"
fi
