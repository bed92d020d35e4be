#!/bin/sh
# Usage: install.sh HOOK SETTINGS HOST...
# Installs the file HOOK as /etc/heddle/hooks/NAME on each host, and SETTINGS as /etc/heddle/NAME.conf, where NAME is HOOK's
# file name. `ssh HOST` must log in as root or as a user with sudo, which may ask for a password.
set -eu
[ $# -ge 3 ] || { echo "usage: $0 HOOK SETTINGS HOST..." >&2; exit 2; }
name=${1##*/}
case $name in '' | [_-]* | *[!A-Za-z0-9_-]*) echo "invalid hook name '$name'; rename the file to letters, digits, _ and -" >&2 && exit 2 ;; esac

files=$(mktemp -d /tmp/heddle-hook.XXXXXXXX)
trap 'rm -r "$files"' EXIT
trap 'exit 1' HUP INT TERM
cat -- "$1" >"$files/hook"
cat -- "$2" >"$files/settings"
shift 2

# The files wait in a private directory, because sudo may need the terminal. Renaming them keeps the leader from running half a file.
remote=$files.in
cat >"$files/run" <<END
trap 'rm -r $remote' EXIT
trap 'exit 1' HUP INT TERM
[ "\$(id -u)" = 0 ] && sudo= || sudo=sudo
\$sudo sh -ec 'umask 022; cd /etc/heddle; mkdir -p hooks
	install -m 600 $remote/settings .$name.new; mv .$name.new $name.conf
	install -m 700 $remote/hook .$name.new; mv .$name.new hooks/$name'
END

status=0
for host; do
	if tar -cf - -C "$files" hook settings run | ssh -- "$host" "mkdir -m 700 $remote && tar -xmof - -C $remote" &&
		ssh -t -o LogLevel=error -- "$host" "sh $remote/run"; then
		echo "$host: installed /etc/heddle/hooks/$name"
	else
		echo "$host: failed to install the hook" >&2
		status=1
	fi
done
exit $status
