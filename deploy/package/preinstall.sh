#!/bin/sh
# Refuses before anything is installed: a kernel on which the daemon can't work, a /usr that takes no files, and a
# manager whose cluster has gone on to what this build can't read.
set -e

reads=10 # the highest feature level that this build reads

kernel=$(uname -r)
major=${kernel%%.*}
rest=${kernel#*.}
minor=${rest%%[!0-9]*}
if [ "$major" -lt 5 ] || { [ "$major" = 5 ] && [ "$minor" -lt 10 ]; }; then
	echo "heddle needs Linux 5.10 or later, and this host runs $kernel; nothing is installed" >&2
	exit 1
fi
if ! touch -c /usr/bin 2>/dev/null; then
	echo "heddle: /usr is read-only; nothing is installed. Put the package into this system's image, or take the program" \
		"out of the release's tar.gz: it runs from any directory, as root: heddle daemon" >&2
	exit 1
fi

export HEDDLE_HOST='' HEDDLE_SOCKET="${HEDDLE_SOCKET:-/run/heddle/heddle.sock}" # this host's, whatever context is in use
level=$(heddle status --format '{{if eq .Role "manager"}}{{.Level}}{{end}}' 2>/dev/null) || level=
if [ "${level:-0}" -gt "$reads" ]; then
	echo "heddle: this manager's cluster is at feature level $level, and this release reads up to $reads; nothing is changed." \
		"Where it has to be: heddle node demote $(uname -n)   # on another manager, then again" >&2
	exit 1
fi
