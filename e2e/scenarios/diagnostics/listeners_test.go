//go:build linux

package diagnostics

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
)

// tunnelProject has a server in another container's namespace.
const tunnelProject = `
services:
  gate:
    image: ` + dockerd.Busybox + `
    command: sleep 1000
    stop_signal: SIGKILL
    labels: {heddle.service: tunnel}
  app:
    image: ` + dockerd.Busybox + `
    command: httpd -f -h /etc
    stop_signal: SIGKILL
    network_mode: service:gate
networks:
  default: {external: true, name: four}
`

// A port is closed although its server runs: in the other IP version, or in a namespace that its owner has
// left. Every view names the cause, and its remedy opens the port.
func TestClosedPortsOfRunningServers(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.Sh(h, `set -e
		heddle network create four; heddle network create six --ipv4=false --ipv6; heddle network create both --ipv6
		for s in four/only6 four/dual four/tunnel four/dead six/only4 both/half4 both/half6; do
			heddle service create ${s#*/} --network ${s%/*} --port 80
		done`)
	s := site{DockerEnv: env.StartEngines(env.Hosts()), docker: h, slack: time.Minute}
	s.AwaitDockerNetworks(h, "both", "four", "six")

	serve := func(name, network, at string, isIPv6Only int) {
		s.RunContainer(h, name+"1", network, "--label", "heddle.service="+name, "--sysctl", fmt.Sprint("net.ipv6.bindv6only=", isIPv6Only))
		s.listen(name+"1", at)
	}
	sidecar := func(name, owner, command string) {
		s.Sh(h, fmt.Sprintf("docker run -d --name %s --network container:%s --stop-signal KILL %s %s", name, owner, dockerd.Busybox, command))
	}
	fetch := func(network, name string) string {
		return fmt.Sprintf("docker exec client-%s timeout 2 wget -q -O /dev/null http://%s/hostname", network, name)
	}
	s.RunContainer(h, "client-four", "four")
	s.RunContainer(h, "client-six", "six")
	s.RunContainer(h, "vpn", "four") // it is in no service, so only its clients notice
	sidecar("db", "vpn", "httpd -f -h /etc")
	s.AwaitShell(h, fetch("four", "vpn"))
	s.Docker(h, "restart", "vpn")
	sidecar("current", "vpn", "httpd -f -p 81")
	s.Docker(h, "exec", "-d", "client-four", "sh", "-c", "while :; do timeout 2 wget -q -O /dev/null http://vpn/hostname; usleep 500000; done")

	s.WriteFile(h, "/run/tunnel.yml", tunnelProject)
	s.Compose(h, "tunnel", "up", "-d")
	s.AwaitShell(h, fetch("four", "tunnel"))
	s.RunContainer(h, "dead1", "four", "--label", "heddle.service=dead")
	sidecar("shipper", "dead1", "httpd -f -p 81") // it is left behind, but the port is not its own
	s.Docker(h, "restart", "tunnel-gate-1", "dead1")
	sidecar("elsewhere", "dead1", "httpd -f -p 82")

	serve("only6", "four", "'[::]:80'", 1)
	serve("only4", "six", "0.0.0.0:80", 0)
	serve("dual", "four", "'[::]:80'", 0)
	serve("half4", "both", "0.0.0.0:80", 0)
	serve("half6", "both", "'[::]:80'", 1)

	cases := []struct{ network, workload, code, says, trace string }{
		{"four", "only61", "not-listening", `on \[::\]:80 \(IPv6 only\); make it listen on 0.0.0.0:80$`, "must listen on 0.0.0.0:80"},
		{"six", "only41", "not-listening", `on 0.0.0.0:80; make it listen on \[::\]:80$`, "must listen on [::]:80"},
		{"four", "dead1", "not-listening", `on \[::\]:82; make it listen on 0.0.0.0:80,`, "shows its listening ports"},
		{"four", "tunnel-gate-1", "not-listening", "left tunnel-app-1 behind.*`docker restart tunnel-app-1`$", "docker restart tunnel-app-1"},
		{"four", "vpn", "connections-failing", "left db behind.*(`docker restart db` on n1$|may still be starting)", "docker restart db"},
	}
	var list []cluster.Problem
	s.await("the list has an entry for each closed port", func() (err error) {
		list, err = s.list(h)
		list = relevant(list, incident{code: "connections-failing"}) // it is advice for a minute after a restart
		if err != nil || len(list) != len(cases) {
			return fmt.Errorf("want %d entries (%v), got:%s", len(cases), err, lines(list))
		}
		return nil
	})
	t.Log(lines(list))
	s.AwaitShell(h, fetch("four", "dual"))
	report, _ := h.Output(t.Context(), "heddle", "doctor") // it fails, because services have no working backend
	if !strings.Contains(report, "must accept connections on [::]:80") {
		t.Errorf("the check of services names the wrong address:\n%s", report)
	}

	for _, c := range cases {
		i := slices.IndexFunc(list, func(p cluster.Problem) bool {
			return incident{code: c.code, severity: p.Severity, says: c.workload + " on n1.*" + c.says}.matches(p)
		})
		if i < 0 {
			t.Fatalf("no %s entry for %s matches %#q", c.code, c.workload, c.says)
		}
		if c.code == "not-listening" && !strings.Contains(report, list[i].Remedy) {
			t.Errorf("doctor does not print %q", list[i].Remedy)
		}
		s.CheckOutput(h, fmt.Sprintf("heddle trace client-%s %s --port 80", c.network, c.workload), c.trace)

		if strings.HasPrefix(c.trace, "docker ") {
			s.Sh(h, c.trace)
		} else {
			at, _, _ := strings.Cut(strings.TrimPrefix(list[i].Remedy, "make it listen on "), ",")
			s.listen(c.workload, "'"+at+"'")
		}
		s.AwaitShell(h, fetch(c.network, c.workload))
	}
}
