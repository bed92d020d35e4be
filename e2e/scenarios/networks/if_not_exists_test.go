//go:build linux

package networks

import (
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// unchangedMark begins the line by which scripts recognize that --if-not-exists has created nothing.
const unchangedMark = "heddle: unchanged: "

// ensure runs a command line with --if-not-exists, and checks whether it reports a creation.
func ensure(env harness.Env, h *lab.Host, wantCreated bool, line string) {
	env.T.Helper()
	stderr := env.HeddleStderr(h, strings.Fields(line+" --if-not-exists")...)
	if created := !strings.Contains(stderr, unchangedMark); created != wantCreated {
		env.T.Errorf("%s: created = %v, want %v; stderr: %s", line, created, wantCreated, stderr)
	}
}

// ensureTwice checks that a command line creates an object, and then leaves it unchanged.
func ensureTwice(env harness.Env, h *lab.Host, line string) {
	env.T.Helper()
	ensure(env, h, true, line)
	ensure(env, h, false, line)
}

// ensureFails checks that a command line fails with --if-not-exists, and names the differences.
func ensureFails(env harness.Env, h *lab.Host, line string, differences ...string) {
	env.T.Helper()
	env.HeddleFails(h, 1, differences, strings.Fields(line+" --if-not-exists")...)
}

//heddle:tier core
func TestIfNotExists(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	m, w, other := env.Host(1), env.Host(2), env.Host(3)
	joinWith := func(token string) string { return "join n1 --token " + token }

	initLine := "init --advertise-addr " + m.Addr().String() + " --default-addr-pool 10.96.0.0/16"
	ensureTwice(env, m, initLine)
	env.Heddle(m, "update", "--default-addr-pool", "10.97.0.0/16")
	ensure(env, m, false, initLine)
	env.HeddleFails(m, 1, []string{"already in cluster"}, strings.Fields(initLine)...)
	ensureFails(env, m, "init --advertise-addr 192.168.77.250 --data-path-port 4790 --autolock",
		"--advertise-addr is "+m.Addr().String(), "--data-path-port is 4789, not 4790", "--autolock is false")
	ensureTwice(env, other, "init --autolock --advertise-addr eth0")

	usedToken := env.Heddle(m, "token", "create", "worker", "--uses", "1", "-q")
	ensureTwice(env, w, joinWith(usedToken))
	env.HeddleFails(w, 1, []string{"already in cluster"}, strings.Fields(joinWith(usedToken))...)
	ensureFails(env, w, "init", "role is worker, not manager")
	ensureFails(env, w, joinWith(env.Heddle(m, "token", "create", "manager", "-q")), "role is worker, not manager")
	ensureFails(env, w, joinWith(env.Heddle(other, "token", "create", "worker", "-q")), "for another cluster")

	revokedToken := env.Heddle(m, "token", "create", "worker", "-q")
	env.Heddle(m, "token", "rotate", "worker")
	env.Heddle(m, "ca", "rotate")
	ensure(env, w, false, joinWith(revokedToken))

	const (
		network = "network create blue --subnet 10.20.0.0/24 --ip-range 10.20.0.0/25 --ipv6 --allow-address 10.20.0.200 " +
			"--multicast --multicast-rate 50 -o com.docker.network.driver.mtu=1400 --label team=a"
		service = "service create web --network blue --port 80:8080 -p 8080-8082:80-82 -p 90 --health tcp " +
			"--allow-from 192.168.77.0/24 --weight a=2"
		macvlan = "network create lan -d macvlan -o parent=eth0 --subnet 192.168.77.0/24 --ip-range 192.168.77.128/26"
		device  = "device create phone --network blue --tag staff --expires 1h"
	)
	for _, line := range []string{
		network, service, device,
		"network create segment -d macvlan --scope cluster --parent n1=eth0 --subnet 10.30.0.0/24",
		"address create 192.168.77.240 --node-label edge=yes",
		"egress create out --network blue --node n2 --tag b --tag a --to 203.0.113.7",
	} {
		ensureTwice(env, m, line)
	}
	ensureTwice(env, other, macvlan)

	env.HeddleFails(m, 1, []string{"already exists"}, strings.Fields(network)...)
	ensureFails(env, m, network+" --encrypted --label team=a --label tier=x", "--encrypted is false, not true", "--label lacks tier=x")
	ensureFails(env, m, service+" -p 9000:90", "--publish lacks 9000:90/tcp")
	ensureFails(env, m, "device create phone --network blue", "--tag also has staff", "it expires at")
	ensureFails(env, m, "address create 192.168.77.240", "--node-label also has edge=yes")
	ensureFails(env, m, "egress create out --network blue --node n1", "--node is n2, not n1")

	// A device that has its own key gets its configuration again.
	laptop := strings.Fields("device create laptop --network blue --if-not-exists --public-key xTIBA5rboUvnH4htodjb6e697QjLERt1NAB4mZqp8Dg=")
	if first, second := env.Heddle(m, laptop...), env.Heddle(m, laptop...); first != second || !strings.Contains(first, "[Peer]") {
		t.Errorf("device create printed\n%s\nand then\n%s", first, second)
	}
	if got := env.Heddle(m, "device", "inspect", "phone", "-f", "{{.Network}} {{.Tags}}"); got != "blue [staff]" {
		t.Errorf("device inspect printed %q", got)
	}

	// Of two hosts that run the command at once, exactly one creates the network.
	var outputs [2]string
	var wg sync.WaitGroup
	for i, h := range []*lab.Host{m, w} {
		wg.Go(func() {
			var err error
			if outputs[i], err = h.Output(t.Context(), "sh", "-c", "heddle network create red --encrypted --if-not-exists 2>&1"); err != nil {
				t.Error(err, outputs[i])
			}
		})
	}
	wg.Wait()
	if both := outputs[0] + outputs[1]; strings.Count(both, unchangedMark) != 1 {
		t.Errorf("want one creation, got:\n%s", both)
	}
	if table := env.Heddle(m, "network", "ls", "-f", "name=red"); !strings.HasSuffix(table, "yes") {
		t.Errorf("network ls does not show the encryption:\n%s", table)
	}

	// A worker needs no permission to write if nothing changes.
	env.Heddle(m, "update", "--read-only-workers")
	ensure(env, w, false, network)
	ensure(env, w, false, service)

	// Without a manager, a node still recognizes the token that it joined with, even after a restart.
	for _, step := range []func() error{m.StopDaemon, w.StopDaemon, func() error { return w.StartDaemon() }} {
		if err := step(); err != nil {
			t.Fatal(err)
		}
	}
	ensure(env, w, false, joinWith(usedToken))
	ensureTwice(env, w, "network create here -d bridge")
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Heddle(m, "egress", "rm", "out")
	env.Heddle(m, "service", "rm", "web")
	env.Heddle(other, "network", "rm", "lan")
	env.Heddle(w, "network", "rm", "here")
}
