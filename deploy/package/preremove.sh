#!/bin/sh
# Removes heddle's networks from Docker and stops the daemon when the package is removed, and prints what remains.
#
# First argument: dpkg passes "remove" or another action, rpm the number of versions that will remain, apk the version.
set -e

case "$1" in
upgrade | deconfigure | failed-upgrade | [1-9]) exit 0 ;;
esac

# Without the daemon, Docker waits 45 seconds in every command that involves a heddle network.
export HEDDLE_HOST='' HEDDLE_SOCKET="${HEDDLE_SOCKET:-/run/heddle/heddle.sock}" # ignore the current context
if heddle status >/dev/null 2>&1; then
	heddle docker uninstall --force >/dev/null || true
fi

if [ -d /run/systemd/system ]; then
	systemctl disable --now heddle.service heddle-backup.timer
elif command -v rc-service >/dev/null 2>&1; then
	rc-service --ifstarted heddle stop
	rc-update -q delete heddle || true
fi
echo "heddle is stopped. Workloads, except those on Docker networks, stay connected until the next boot."
echo "The node is still a member of its cluster, and its identity is kept in /var/lib/heddle."
if [ "$1" = remove ]; then
	if [ -d /var/lib/heddle ]; then # a purge needs the binary to clean up
		whole=/usr/libexec/heddle/heddle
		ln -f $whole /var/lib/heddle/program 2>/dev/null || cp $whole /var/lib/heddle/program
	fi
	echo "To remove everything, run: apt-get purge heddle"
else
	echo "To remove the node permanently, run 'heddle node rm NODE' on a manager and 'rm -r /var/lib/heddle /etc/heddle' here."
fi
