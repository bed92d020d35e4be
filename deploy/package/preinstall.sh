#!/bin/sh
# Aborts the installation if the kernel is too old, if /usr is read-only, or if this node is a manager of a cluster
# whose feature level this build does not support.
set -e

reads=13 # the highest feature level that this build supports

kernel=$(uname -r)
major=${kernel%%.*}
rest=${kernel#*.}
minor=${rest%%[!0-9]*}
if [ "$major" -lt 5 ] || { [ "$major" = 5 ] && [ "$minor" -lt 10 ]; }; then
	echo "heddle requires Linux 5.10 or later, but this host runs $kernel; nothing was installed" >&2
	exit 1
fi
if ! touch -c /usr/bin 2>/dev/null; then
	echo "heddle: /usr is read-only; nothing was installed. Add the package to the system image, or extract the binary" \
		"from the release's tar.gz into any directory and run it as root: heddle daemon" >&2
	exit 1
fi

export HEDDLE_HOST='' HEDDLE_SOCKET="${HEDDLE_SOCKET:-/run/heddle/heddle.sock}" # ignore the current context
level=$(heddle status --format '{{if eq .Role "manager"}}{{.Level}}{{end}}' 2>/dev/null) || level=
if [ "${level:-0}" -gt "$reads" ]; then
	echo "heddle: this manager's cluster is at feature level $level, but this release supports only up to $reads; nothing was changed." \
		"To downgrade, first run on another manager: heddle node demote $(uname -n)" >&2
	exit 1
fi
