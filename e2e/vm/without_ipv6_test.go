//go:build linux

package vm_test

import (
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/e2e/matrix"
	"github.com/heddle-net/heddle/e2e/vm"
)

const disableIPv6 = "ipv6.disable=1"

// A host that boots without IPv6 runs IPv4 networks with one that has it, and refuses the others.
//
//heddle:tier kernels
func TestWithoutIPv6(t *testing.T) {
	env := ownHosts(t, vm.Config{Hosts: 2, BootOptions: map[string]string{"n2": disableIPv6}})
	dual, only4 := env.Hosts()[0], env.Hosts()[1]
	env.manager = dual
	inbound := application{env, "blue", "shop", 8080, dual, only4}
	outbound := application{env, "blue", "stock", 8081, only4, dual}

	env.step("init and join", func() {
		env.script(only4, `test ! -e /proc/net/if_inet6; echo 'metrics-address = "[::]:9377"' >/etc/heddle/heddle.toml`)
		for _, h := range env.Hosts() { // it would wait for the static IPv6 address
			env.run(h, "systemctl", "mask", "systemd-networkd-wait-online")
		}
		if err := enableDaemons(t.Context(), env.Hosts()); err != nil {
			t.Fatal(err)
		}
		env.script(only4, "heddle init; heddle leave --force")
		env.script(dual, "heddle init; heddle network create blue")
		env.join(only4)
		env.awaitOutput(only4, "heddle_", probeArgs("fetch", "http://127.0.0.1:9377/metrics")...)
	})
	env.step("networks that need IPv6", func() {
		env.script(dual, `port=9000
			for flag in ipv6 encrypted; do
				heddle network create $flag --$flag
				heddle service create $flag --network $flag -p $((port += 1)):80
				heddle attach in-$flag --network $flag
			done
			heddle attach another --network ipv6`)
		env.checkFails(only4, "has an IPv6 subnet, but the kernel", "heddle", "attach", "refused", "--network", "ipv6")
		env.checkFails(only4, "IPv6 inside WireGuard", "heddle", "attach", "refused", "--network", "encrypted")
	})
	env.step("services", func() {
		for _, a := range []application{inbound, outbound} {
			a.deploy()
			a.check()
		}
	})
	env.step("doctor", func() {
		env.awaitOutput(only4, "the kernel has no IPv6", "heddle", "doctor")
		env.awaitOutput(dual, "", "heddle", "doctor")
	})
	env.step("failover", func() { env.checkDataPathProbes(only4, inbound, outbound) })
	env.step("Docker", func() {
		env.startDocker(only4)
		env.awaitOutput(only4, "", "docker", "network", "inspect", "blue", "encrypted")
		env.script(only4, "docker run -d --name box --network blue -p 8082:80 box httpd -f -h /etc")
		env.awaitOutput(only4, "^stock,", "docker", "exec", "box", "busybox", "wget", "-qO-", "http://stock")
		env.awaitOutput(dual, "localhost", probeArgs("fetch", "http://n2:8082/hosts")...)
		env.checkFails(only4, "IPv6 inside WireGuard", "docker", "run", "--network", "encrypted", "box", "true")
	})
	env.step("egress", func() {
		env.background(dual, probeArgs("serve", "-port", "81")...)
		env.awaitOutput(only4, fmt.Sprint("asked by ", only4.Addr()),
			probeInWorkload(outbound.client(), "fetch", fmt.Sprintf("http://%s:81", dual.Addr()))...)
	})
	env.step("policy", func() {
		inbound.checkPolicy()
		outbound.check()
	})
	env.step("node-local drivers", func() {
		drivers := []matrix.Driver{{Name: "bridge", NoParent: true}, {Name: "macvlan"}, {Name: "ipvlan", Tagged: true}}
		m := matrix.New(only4, vm.Program, drivers, []string{"4"})
		if err := m.CreateParents(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := m.Attach(t.Context()); err != nil {
			t.Fatal(err)
		}
		env.waitFor("connectivity is as expected", m.Check)
	})

	// The manager still has workloads in the networks that need IPv6. They must not affect the others.
	env.step("losing IPv6", func() {
		env.script(dual, "systemctl stop heddle; sync")
		dual.BootOptions = disableIPv6
		if err := dual.PowerOff(); err != nil {
			t.Fatal(err)
		}
		if err := dual.Boot(t.Context()); err != nil {
			t.Fatal(err)
		}

		inbound.check()
		outbound.serve()
		outbound.check()
		env.awaitOutput(dual, "detach this node's workloads", "sh", "-c", "! heddle doctor")
		env.script(dual, "heddle detach in-ipv6; heddle detach another; heddle detach in-encrypted")
		env.awaitOutput(dual, "", "heddle", "doctor")
	})
}

// checkDataPathProbes blocks VXLAN on a host for a while. The applications' clients must notice both changes.
func (env testEnv) checkDataPathProbes(blocked *vm.Host, apps ...application) {
	await := func(path, backend string) {
		for _, a := range apps {
			env.awaitOutput(a.from, path, "heddle", "status", "--format", "{{range .DataPaths}}{{range .}}{{.State}}{{end}}{{end}}")
			env.awaitOutput(a.from, backend, "heddle", "service", "ps", a.name)
		}
	}
	for _, a := range apps { // only a path in use is probed
		to := env.endpoint(a.to, a.backend()).IPv4.Addr()
		stop := env.background(a.from, probeInWorkload(a.client(), "ping", "-c", "0", "-i", "1s", to.String())...)
		defer stop()
	}

	await("^working$", "  active")
	env.run(blocked, "nft", "table ip cut { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }")
	await("^silent$", "unreachable")
	env.run(blocked, "nft", "delete table ip cut")
	await("^working$", "  active")
}
