//go:build linux

package diagnostics

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// A Docker network takes the subnet of an outside API. The list and the trace name its route, with or
// without Docker's isolation. The remedies work, also for a container that is really on that bridge,
// and for the default bridge.
func TestDockerBridgeTakesSubnet(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Spare: 1})
	h, outside := env.Host(1), env.Host(2)
	s := site{DockerEnv: env.StartEngines([]*lab.Host{h}, "--bridge=")}
	s.Heddle(h, "network", "create", "shop")
	s.AwaitDockerNetworks(h, "shop")

	const api = "203.0.113.9:5432"
	s.Sh(outside, "ip addr add 203.0.113.9/32 dev lo")
	s.Sh(h, fmt.Sprint("ip route add 203.0.112.0/23 via ", outside.Addr()))
	startInBackground(env, outside, probe.Args("serve", "-port", "5432"))
	web := app{h, "shop", "web"}
	newApps(env).attach(s, web, web.calls(api))
	s.await("n1 knows that the API works", func() error {
		if s.Metrics(h)["heddle_known_destinations"] == 0 {
			return fmt.Errorf("the requests: %+v", web.tallies())
		}
		return nil
	})

	id := s.Docker(h, "network", "create", "--subnet", "203.0.113.0/24", "tools")[:12]
	route := "n1 routes 203.0.113.0/24 into Docker's bridge br-" + id
	traceFix := func(to string) string {
		fault := env.AwaitTrace(h, "host's route on n1", "", web.name(), to).There.Fault
		if !strings.Contains(fault.Found, route) {
			t.Fatalf("the trace to %s found %q, want %q", to, fault.Found, route)
		}
		s.Sh(h, fault.Mend)
		return fault.Mend
	}
	traceFix(api)

	s.Docker(h, "run", "-d", "--name", "cache", "--network", "tools", "--stop-signal", "KILL", dockerd.Busybox, "httpd", "-f")
	connect := quotedIn(traceFix(s.ContainerAddr(h, "cache", "tools").String() + ":80"))[0]
	s.Sh(h, strings.Replace(connect, "CONTAINER", "cache", 1))
	env.AwaitTrace(h, "", "", web.name(), "cache", "--port", "80")

	s.Sh(h, "iptables -I DOCKER -i hd-+ -j ACCEPT")
	traceFix(api)
	s.Sh(h, "iptables -D DOCKER -i hd-+ -j ACCEPT")

	var remedy string
	s.await("n1 lists the route", func() error {
		list, err := s.list(h)
		i := slices.IndexFunc(list, incident{severity: "outage", code: "connections-failing", says: route}.matches)
		if i < 0 {
			return fmt.Errorf("got (%v):%s", err, lines(list))
		}
		remedy = list[i].Remedy
		return nil
	})
	s.checkFailing(web, api)

	s.Sh(h, "docker rm -f cache")
	s.Sh(h, quotedIn(remedy)[1])
	s.awaitWorking(web, api)

	setBIP := func(subnet string) {
		s.Must(s.Engines[h].Stop())
		s.Sh(h, fmt.Sprintf(`mkdir -p /etc/docker && echo '{"bip": %q}' >/etc/docker/daemon.json`, subnet))
		s.Must(s.Engines[h].Start(t.Context()))
	}
	setBIP("203.0.113.1/24")
	route = "n1 routes 203.0.113.0/24 into Docker's bridge docker0"
	if fix := traceFix(api); !strings.Contains(fix, "bip in /etc/docker/daemon.json") {
		t.Fatalf("the fix for the default bridge is %q", fix)
	}
	s.awaitRequests(web, api, "fail", func(t tally) bool { return t.failedStreak >= 2 })
	setBIP("172.30.0.1/24")
	s.awaitWorking(web, api)
}
