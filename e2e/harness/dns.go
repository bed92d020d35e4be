//go:build linux

package harness

import (
	"context"
	"fmt"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Getent returns the addresses that the C library resolves a name to in a workload.
func (env Env) Getent(ctx context.Context, h *lab.Host, workload, database, name string) (all []string, err error) {
	out, err := h.Output(ctx, InNetns(workload, []string{"getent", database, name})...)
	for line := range strings.Lines(out) {
		if words := strings.Fields(line); len(words) > 1 && !slices.Contains(all, words[0]) {
			all = append(all, words[0])
		}
	}
	slices.Sort(all)
	return all, err
}

// CheckResolves fails the test unless name resolves, in a workload, to the IPv4 and IPv6 addresses
// of the given endpoints.
func (env Env) CheckResolves(h *lab.Host, workload, name string, to ...cluster.Endpoint) {
	env.T.Helper()
	for family, database := range map[string]string{"IPv4": "ahostsv4", "IPv6": "ahostsv6"} {
		var want []string
		for _, e := range to {
			for _, a := range EndpointAddrs(e) {
				if a.Is4() == (family == "IPv4") {
					want = append(want, a.String())
				}
			}
		}
		slices.Sort(want)
		got, err := env.Getent(env.T.Context(), h, workload, database, name)
		if len(want) > 0 && err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
			env.T.Errorf("%s got %s for %q (%v), want %s", workload, got, name, err, want)
		}
	}
}

// QueryDNS sends a DNS query from a workload and returns the response code followed by the records.
func (env Env) QueryDNS(h *lab.Host, workload string, args ...string) string {
	env.T.Helper()
	out, err := h.Output(env.T.Context(), InNetns(workload, probe.Args("ask", args...))...)
	if err != nil {
		env.T.Errorf("%s: DNS query %v failed: %v", workload, args, err)
	}
	return strings.TrimSpace(out)
}

// CheckDNSAnswer fails the test unless QueryDNS returns want.
func (env Env) CheckDNSAnswer(h *lab.Host, workload, want string, args ...string) {
	env.T.Helper()
	if got := env.QueryDNS(h, workload, args...); got != want {
		env.T.Errorf("%s: DNS query %v returned %q, want %q", workload, args, got, want)
	}
}

// StartResolvers runs a local resolver on each host, as most distributions do.
func (env Env) StartResolvers(hosts ...*lab.Host) {
	env.T.Helper()
	for _, h := range hosts {
		if _, err := h.Start(lab.Command{Args: probe.Args("nameserver")}); err != nil {
			env.T.Fatal(err)
		}
		env.Sh(h, "echo nameserver 127.0.0.53 > /etc/resolv.conf")
	}
}

// WildcardAddr is the upstream's answer to every query.
var WildcardAddr = netip.MustParseAddr("192.0.2.7")

// SetUpLookups gives h an upstream that answers and logs every query, and the programs glibc and musl in
// /run/lookup. It creates the network proxy, with the workloads far and db on the first host.
func (env Env) SetUpLookups(h *lab.Host) (far, stranger netip.Addr) {
	env.T.Helper()
	testenv.NeedTools(env.T, "gcc", "musl-gcc", "dnsmasq")
	programs := env.T.TempDir()
	for libc, compiler := range map[string]string{"glibc": "gcc", "musl": "musl-gcc"} {
		out, err := exec.Command(compiler, "-static", "-o", filepath.Join(programs, libc), "../../testdata/lookup.c").CombinedOutput()
		if err != nil {
			env.T.Fatalf("%s: %v\n%s", compiler, err, out)
		}
	}
	env.Sh(h, "cp -r "+programs+" /run/lookup")

	server, err := h.Start(lab.Command{Args: []string{
		"dnsmasq", "-k", "--pid-file", "--no-resolv", "--no-hosts", "--bind-interfaces", "--listen-address=127.0.0.1," + h.Addr().String(),
		"--local=/#/", "--address=/#/" + WildcardAddr.String(), "--log-queries", "--log-facility=/run/lookup/queries",
	}})
	env.Must(err)
	env.T.Cleanup(func() { _ = server.Kill() })
	env.WriteFile(h, "/etc/resolv.conf", "nameserver 127.0.0.1\n")
	env.AwaitShell(h, "getent ahostsv4 example.test")

	m := env.Host(1)
	env.Heddle(m, "network", "create", "proxy")
	env.Heddle(m, "attach", "far", "--network", "proxy", "--alias", "web")
	env.Heddle(m, "attach", "db", "--network", "proxy")
	return env.Endpoint(m, "far").IPv4.Addr(), env.Endpoint(m, "db").IPv4.Addr()
}

// namesDiffer looks up a name with both C libraries, in the container of a command such as "docker exec app".
func namesDiffer(ctx context.Context, h *lab.Host, command, name string, want ...netip.Addr) error {
	out, err := h.Output(ctx, "sh", "-c", fmt.Sprintf("%s sh -c '/lookup/musl %s; /lookup/glibc %[2]s'", command, name))
	var got []netip.Addr
	for word := range strings.FieldsSeq(out) {
		if ip, err := netip.ParseAddr(word); err == nil {
			got = append(got, ip)
		}
	}

	twice := slices.Concat(want, want)
	slices.SortFunc(twice, netip.Addr.Compare)
	slices.SortFunc(got, netip.Addr.Compare)
	if !slices.Equal(got, twice) {
		return fmt.Errorf("%s: got %q (%v), want %v", command, out, err, want)
	}
	return nil
}

// CheckLookup fails the test unless a lookup command resolves name to the given addresses.
func (env Env) CheckLookup(h *lab.Host, command, name string, want ...netip.Addr) {
	env.T.Helper()
	if err := namesDiffer(env.T.Context(), h, command, name, want...); err != nil {
		env.T.Error(err)
	}
}

// AwaitLookup is like CheckLookup, but waits for that result.
func (env Env) AwaitLookup(h *lab.Host, command, name string, want ...netip.Addr) {
	env.T.Helper()
	env.WaitFor(SlowTimeout, name+" resolves", func(ctx context.Context) error {
		return namesDiffer(ctx, h, command, name, want...)
	})
}
