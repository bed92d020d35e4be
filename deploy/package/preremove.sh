#!/bin/sh
# Stops the daemon when the package is removed, and says what stays.
#
# The first argument: dpkg gives "remove" or another word, rpm the number of versions that will be left, apk the version.
set -e

case "$1" in
upgrade | deconfigure | failed-upgrade | [1-9]) exit 0 ;;
esac
if [ -d /run/systemd/system ]; then
	systemctl disable --now heddle.service heddle-backup.timer
elif command -v rc-service >/dev/null 2>&1; then
	rc-service --ifstarted heddle stop
	rc-update -q delete heddle || true
fi
echo "heddle is stopped. Workloads keep their networks until the next boot, the node stays a member of its cluster,"
echo "and its identity stays in /var/lib/heddle."
if [ "$1" = remove ]; then
	if [ -d /var/lib/heddle ]; then # a purge needs the program to clean up
		whole=/usr/libexec/heddle/heddle
		ln -f $whole /var/lib/heddle/program 2>/dev/null || cp $whole /var/lib/heddle/program
	fi
	echo "This ends all of it: apt-get purge heddle"
else
	echo "Where it does not come back, type on a manager: heddle node rm NODE   # and here: rm -r /var/lib/heddle /etc/heddle"
fi
