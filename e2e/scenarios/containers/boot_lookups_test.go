//go:build linux

package containers

import (
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

// Docker's API is silent while it starts its containers, so their lookups are held for as long as heddle allows.
// The scenario runs alone, because the resolver's timeout is real.
//
//heddle:tier release
func TestOwnAliasResolvesAtBoot(t *testing.T) {
	const containers = 24
	harness.NeedDocker(t)
	hosts := startDistantHosts(t, 2)
	h := hosts.Host(2)
	env := hosts.StartEngines(hosts.Hosts()[1:])
	env.AwaitShell(h, "docker network inspect blue")
	env.WriteFile(h, "/run/lookup/first", `read began _ </proc/uptime
		found=$(/lookup/glibc $1)
		read ended _ </proc/uptime
		echo "$found in $(( ${ended/./} - ${began/./} ))0 ms" >/lookup/out/$1
		exec sleep 1000`)
	for i := range containers {
		env.Sh(h, fmt.Sprintf("docker run -d --restart always --stop-signal KILL -v /run/lookup:/lookup --network blue --network-alias db%d"+
			" --dns-option timeout:1 --dns-option attempts:1 %s db%[1]d", i, memberCommand))
	}
	allHaveAsked := fmt.Sprintf("test $(cat /run/lookup/out/* | wc -l) = %d", containers)
	env.AwaitShell(h, allHaveAsked)

	env.Must(env.Engines[h].Stop())
	env.Sh(h, "rm /run/lookup/out/*")
	env.Must(env.Engines[h].Start(t.Context()))
	env.AwaitShell(h, allHaveAsked)
	results := env.Stdout(h, "cat /run/lookup/out/*")
	t.Log(results)
	if found := strings.Count(results, ": 10."); found != containers {
		t.Errorf("%d of %d lookups have failed", containers-found, containers)
	}
	env.Sh(h, "docker rm -f $(docker ps -aq)")
}
