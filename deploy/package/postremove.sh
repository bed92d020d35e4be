#!/bin/sh
# Runs after removal on Debian. A purge also leaves the cluster and deletes all of heddle's data except backups.
set -e

program=/var/lib/heddle/program # kept by preremove

export HEDDLE_HOST='' HEDDLE_SOCKET="${HEDDLE_SOCKET:-/run/heddle/heddle.sock}" # ignore the current context

# clean detaches all workloads, leaves the cluster and removes the networks.
clean() {
	"$program" daemon >/dev/null 2>&1 &
	daemon=$!
	until "$program" status >/dev/null 2>&1; do
		kill -0 "$daemon" 2>/dev/null || return 0 # the daemon cannot run here, so there is nothing to clean up
		sleep 0.2
	done
	"$program" docker uninstall --force >/dev/null || true
	for workload in $("$program" status --format '{{range .Endpoints}}{{.Name}} {{end}}'); do
		"$program" detach --grace 0s "$workload" >/dev/null || true
	done
	if [ "$("$program" status --format '{{.Member}}')" = true ]; then
		"$program" leave --force || true
	fi
	if [ "$("$program" status --format '{{.Member}}')" = false ]; then # only node-local networks remain
		"$program" network prune --force >/dev/null 2>&1 || true
	fi
	kill "$daemon"
	wait "$daemon" || true
}

if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi
if [ "$1" = purge ]; then
	if [ -x "$program" ]; then
		if "$program" status >/dev/null 2>&1; then
			echo "heddle: keeping /var/lib/heddle and /etc/heddle, because a daemon that was built by hand is running" >&2
			exit 0
		fi
		clean
	fi
	rm -rf /var/lib/heddle /etc/heddle /run/heddle /run/docker/plugins/heddle.sock || true # fails on a mount point
	if [ -z "$(ls -A /run/netns 2>/dev/null)" ]; then # otherwise other programs use it
		umount /run/netns 2>/dev/null || true
	fi
	rmdir -p /run/docker/plugins /run/netns 2>/dev/null || true
	if command -v deb-systemd-helper >/dev/null 2>&1; then
		deb-systemd-helper purge heddle.service >/dev/null
	fi
fi
