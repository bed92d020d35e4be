//go:build linux

package vm_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/vm"
)

const externalAddr = "192.0.2.7" // the upstream server's answer for every name

// `attach --host --dns` with the real systemd-resolved, and the daemon in the shipped unit.
//
//heddle:tier systemd
func TestHostDNS(t *testing.T) {
	env := systemdCluster(t)
	h := env.hostA
	upstream := env.start(env.manager, probeArgs("nameserver", "-at", env.manager.Addr().String(), "-ip", externalAddr)...)
	useUpstream := "DNS=" + env.manager.Addr().String()
	env.enableResolved(h, useUpstream)

	db := env.attach(env.hostB, "db")
	env.start(env.hostB, probeInWorkload("db", "serve", "-text", "from-db")...)
	env.run(h, "heddle", "network", "create", "own", "--driver", "bridge")
	t.Cleanup(func() { env.cleanUp(h, "heddle network rm own") })
	cache := env.attachTo("own", h, "cache")

	// Names resolve as soon as the command returns, in both networks.
	attach := "heddle attach this-host --host --dns -q --network "
	t.Cleanup(func() { env.cleanUp(h, "heddle detach this-host || true") })
	if warnings := env.run(h, "sh", "-ec", attach+"blue 2>&1 >/dev/null; "+attach+"own 2>&1 >/dev/null"); warnings != "" {
		t.Errorf("attach warned: %s", warnings)
	}
	resolvesAll := func(ctx context.Context) error {
		return errors.Join(
			resolvesTo(ctx, h, "db.blue.heddle.internal", db.IPv4.Addr().String()),
			resolvesTo(ctx, h, "cache.own.heddle.internal", cache.IPv4.Addr().String()),
			resolvesTo(ctx, h, "www.example.test", externalAddr),
			h.Run(ctx, "sh", "-ec", "test $(resolvectl dns | grep -c 'heddle[01]): .') = 2"))
	}
	if err := resolvesAll(t.Context()); err != nil {
		t.Fatal(err)
	}
	env.waitFor("the host connects by name", func(ctx context.Context) error {
		return h.Run(ctx, probeArgs("fetch", "http://db.blue.heddle.internal/")...)
	})

	// The probe for forwarding loops, which the first of these starts, must not reach heddle.
	for range 3 {
		env.run(h, "ip", "netns", "exec", "cache", "getent", "ahostsv4", "www.example.test")
	}
	env.checkFinding(h, "name servers", "ok", "127.0.0.53")
	env.checkFinding(h, "host DNS", "ok", "this-host.own.heddle.internal")
	env.run(h, "sh", "-ec", "resolvectl default-route heddle0 | grep -w no; test $(grep -c ^nameserver /run/systemd/resolve/resolv.conf) = 1")

	// So far, no query for heddle's names has left the host.
	_ = upstream.Signal(unix.SIGTERM)
	if queries, _ := upstream.Wait(t.Context()); strings.Contains(queries, ".heddle.internal") || !strings.Contains(queries, "www.example.test") {
		t.Errorf("the upstream server received:\n%s", queries)
	}
	env.start(env.manager, probeArgs("nameserver", "-at", env.manager.Addr().String(), "-ip", externalAddr)...)

	// Only the host and the alias's own network get an alias, and the rest of its domain stays upstream.
	const siteAddr = "192.0.2.80"
	env.run(env.manager, "heddle", "service", "create", "site", "--network", "blue", "--external", siteAddr, "--alias", "*.shop.test")
	t.Cleanup(func() { env.cleanUp(env.manager, "heddle service rm site") })
	resolvesAlias := func(ctx context.Context) error {
		return errors.Join(
			resolvesTo(ctx, h, "www.shop.test", siteAddr),
			resolvesTo(ctx, h, "shop.test", externalAddr),
			h.Run(ctx, "sh", "-ec", "for n in www.shop.test shop.test; do ip netns exec cache getent ahostsv4 $n | grep -F "+externalAddr+"; done"))
	}
	env.waitFor("the host resolves an alias", resolvesAlias)

	for _, event := range []string{
		"systemctl restart heddle",
		"systemctl stop systemd-resolved; rm -rf /run/systemd/resolve/netif; systemctl start systemd-resolved",
		"resolvectl revert heddle0; resolvectl revert heddle1",
		"ip link del heddle0; ip link del heddle1",
	} {
		env.run(h, "sh", "-ec", event)
		env.waitFor("names resolve after "+event, resolvesAll)
		env.waitFor("the alias resolves after "+event, resolvesAlias)
	}

	// heddle's server has neither DNSSEC nor TLS, so its link is exempt from the host's settings.
	env.configureResolved(h, useUpstream, "DNSSEC=yes", "DNSOverTLS=yes")
	env.waitFor("names resolve with DNSSEC and TLS", func(ctx context.Context) error {
		return resolvesTo(ctx, h, "db.blue.heddle.internal", db.IPv4.Addr().String())
	})
	env.waitFor("the alias's domain keeps DNSSEC and TLS", func(ctx context.Context) error {
		return errors.Join(
			hasFinding(ctx, h, "host DNS", "warning", "requires DNSSEC or TLS"),
			h.Run(ctx, "sh", "-ec", "! resolvectl domain | grep shop.test"))
	})

	// A server on heddle's link would make systemd-resolved drop the only servers that the host has.
	env.configureResolved(h, "Fallback"+useUpstream)
	env.waitFor("the fallback server is used", func(ctx context.Context) error {
		return resolvesTo(ctx, h, "www.example.test", externalAddr)
	})
	env.waitFor("doctor reports it", func(ctx context.Context) error {
		return hasFinding(ctx, h, "host DNS", "warning", "only fallback DNS servers")
	})
	env.configureResolved(h, useUpstream)
	env.waitFor("names resolve again", resolvesAll)

	env.run(h, "sh", "-ec", "rm /etc/resolv.conf; echo nameserver "+env.manager.Addr().String()+" > /etc/resolv.conf")
	env.waitFor("doctor notices that resolv.conf bypasses systemd-resolved", func(ctx context.Context) error {
		return hasFinding(ctx, h, "host DNS", "warning", "does not resolve through /etc/resolv.conf")
	})
	env.run(h, "ln", "-sf", "/run/systemd/resolve/stub-resolv.conf", "/etc/resolv.conf")

	if err := h.Reboot(t.Context()); err != nil {
		t.Fatal(err)
	}
	env.waitFor("names resolve after a reboot", resolvesAll)

	// The first attach after a reboot replaces the options, and keeps the interface.
	env.run(h, "heddle", "attach", "this-host", "--host", "--network", "own")
	env.run(h, "sh", "-ec", "resolvectl dns heddle1 | grep ':$'; resolvectl domain heddle1 | grep ':$'")

	env.run(h, "heddle", "detach", "this-host")
	env.waitFor("the detach is complete", func(ctx context.Context) error {
		return errors.Join(
			resolvesTo(ctx, h, "db.blue.heddle.internal", externalAddr),
			h.Run(ctx, "sh", "-ec", "! resolvectl status | grep heddle"))
	})
}

// enableResolved makes systemd-resolved the host's resolver until the test ends. Its unit's
// PrivateDevices= fails in these containers, whose /dev has only a few nodes.
func (env testEnv) enableResolved(h *vm.Host, settings ...string) {
	env.t.Helper()
	env.run(h, "sh", "-ec", `mv /etc/resolv.conf /etc/resolv.conf.before
		ln -s /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
		mkdir /etc/systemd/resolved.conf.d /etc/systemd/system/systemd-resolved.service.d
		printf '[Service]\nPrivateDevices=no\n' > /etc/systemd/system/systemd-resolved.service.d/container.conf
		systemctl enable systemd-resolved`)
	env.t.Cleanup(func() {
		env.cleanUp(h, `systemctl disable --now systemd-resolved
			rm -rf /etc/systemd/resolved.conf.d /etc/systemd/system/systemd-resolved.service.d /run/systemd/resolve
			systemctl daemon-reload
			mv /etc/resolv.conf.before /etc/resolv.conf`)
	})
	env.configureResolved(h, settings...)
}

// configureResolved restarts systemd-resolved with the given lines of resolved.conf(5).
func (env testEnv) configureResolved(h *vm.Host, settings ...string) {
	env.t.Helper()
	env.run(h, "sh", "-ec", fmt.Sprintf(`printf '%%s\n' '[Resolve]' %s > /etc/systemd/resolved.conf.d/test.conf
		systemctl reset-failed
		systemctl restart systemd-resolved || { journalctl -u systemd-resolved -n 20 >&2; exit 1; }`, strings.Join(settings, " ")))
}

// start runs a command on a host until the test ends.
func (env testEnv) start(h *vm.Host, args ...string) *vm.Process {
	env.t.Helper()
	p, err := h.Start(args...)
	if err != nil {
		env.t.Fatal(err)
	}
	env.t.Cleanup(func() { _ = p.Signal(unix.SIGKILL) })
	return p
}

func (env testEnv) cleanUp(h *vm.Host, script string) {
	if err := h.Run(context.Background(), "sh", "-ec", script); err != nil {
		env.t.Error(err)
	}
}

func (env testEnv) checkFinding(h *vm.Host, name, verdict, text string) {
	env.t.Helper()
	if err := hasFinding(env.t.Context(), h, name, verdict, text); err != nil {
		env.t.Error(err)
	}
}

// hasFinding returns an error unless `heddle doctor` has the finding.
func hasFinding(ctx context.Context, h *vm.Host, name, verdict, text string) error {
	out, _ := h.Output(ctx, "heddle", "doctor", "--format", "json") // it fails if there is any problem
	var d cluster.Diagnosis
	if err := json.Unmarshal([]byte(out), &d); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}

	named := slices.DeleteFunc(d.Findings, func(f cluster.Finding) bool { return f.Name != name })
	if len(named) == 0 || named[0].Verdict != verdict || !strings.Contains(named[0].Found, text) {
		return fmt.Errorf("doctor found %+v, want %s with %q", named, verdict, text)
	}
	return nil
}

// resolvesTo returns an error unless the C library resolves a name to an IPv4 address.
func resolvesTo(ctx context.Context, h *vm.Host, name, want string) error {
	out, err := h.Output(ctx, "getent", "ahostsv4", name)
	if err == nil && !strings.HasPrefix(out, want+" ") {
		err = fmt.Errorf("%s resolves to %q, want %s", name, out, want)
	}
	return err
}
