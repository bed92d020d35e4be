//go:build linux

package harness

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// CreateNetwork creates a network that is removed when the test ends, and returns its name.
func (env Env) CreateNetwork(h *lab.Host, flags ...string) string {
	env.T.Helper()
	name := strings.ToLower(regexp.MustCompile("[^a-zA-Z0-9]+").ReplaceAllString(env.T.Name(), "-"))
	name = name[max(0, len(name)-50):] + fmt.Sprint(time.Now().UnixNano()%1e6)
	name = strings.TrimLeft(name, "-")
	env.Heddle(h, append([]string{"network", "create", name}, flags...)...)
	env.T.Cleanup(func() {
		env.RunFinalChecks()
		err := Eventually(context.Background(), testenv.Timeout, func(ctx context.Context) error {
			_, err := env.Do(ctx, h, "network", "rm", name)
			return err
		})
		if err != nil && !env.T.Failed() {
			env.T.Error(err)
		}
	})
	return name
}

// Attach attaches a workload that is detached when the test ends.
func (env Env) Attach(h *lab.Host, name, network string, flags ...string) cluster.Endpoint {
	env.T.Helper()
	if warning := env.HeddleStderr(h, append([]string{"attach", name, "--network", network}, flags...)...); strings.Contains(warning, "not acknowledged") {
		env.T.Log(warning)
	}
	return env.detachLater(h, name)
}

// detachLater returns a workload's endpoint, and detaches the workload when the test ends.
func (env Env) detachLater(h *lab.Host, name string) cluster.Endpoint {
	env.T.Helper()
	env.T.Cleanup(func() {
		env.RunFinalChecks()
		_, _ = env.Do(context.Background(), h, "detach", name)
	})
	e := env.Endpoint(h, name)
	if e.Name == "" {
		env.T.Fatalf("%s does not list %s after attaching it", h.Name(), name)
	}
	return e
}

// Endpoint returns the endpoint of a workload on h, or the zero Endpoint if there is none.
func (env Env) Endpoint(h *lab.Host, name string) cluster.Endpoint {
	env.T.Helper()
	var rows []cluster.Endpoint
	if err := cluster.Daemon(h).Get(env.T.Context(), "/v1/endpoints?local=1", &rows); err != nil {
		env.T.Fatal(err)
	}
	for _, r := range rows {
		if r.Name == name {
			return r
		}
	}
	return cluster.Endpoint{}
}

// EndpointAddrs returns an endpoint's IPv4 and IPv6 addresses.
func EndpointAddrs(e cluster.Endpoint) (out []netip.Addr) {
	for _, p := range []netip.Prefix{e.IPv4, e.IPv6} {
		if p.IsValid() {
			out = append(out, p.Addr())
		}
	}
	return out
}

// AwaitWorkloadRemoved waits until a workload and its namespace have been removed.
func (env Env) AwaitWorkloadRemoved(h *lab.Host, name string) {
	env.T.Helper()
	env.WaitFor(testenv.Timeout, name+" is gone", func(context.Context) error {
		if e := env.Endpoint(h, name); e.Name != "" {
			return fmt.Errorf("the endpoint still exists: %+v", e)
		}
		if _, err := os.Stat(h.Path("/run/netns/" + name)); err == nil {
			return fmt.Errorf("the namespace still exists")
		}
		return nil
	})
}

// NetnsPath returns the path of a workload's network namespace, or the host's if workload is empty.
func NetnsPath(h *lab.Host, workload string) string {
	if workload == "" {
		return h.Path("/proc/1/ns/net")
	}
	return h.Path("/run/netns/" + workload)
}

// CreateMacvlan creates a macvlan network on the underlay, which acts as the site's LAN.
func (env Env) CreateMacvlan(h *lab.Host, name string, flags ...string) {
	env.T.Helper()
	env.Heddle(h, append([]string{
		"network", "create", name, "-d", "macvlan", "--subnet", "192.168.77.0/24", "--gateway", "192.168.77.254", "--ip-range", "192.168.77.128/26",
		"--subnet", "fd77::/64", "--gateway", "fd77::fe", "--ip-range", "fd77::8000/113", "-o", "parent=eth0",
	}, flags...)...)
}

// EndpointIn returns a workload's endpoint in one network as listed by its host, or the zero
// Endpoint.
func (env Env) EndpointIn(h *lab.Host, workload, network string) cluster.Endpoint {
	env.T.Helper()
	var rows []cluster.Endpoint
	env.HeddleJSON(h, &rows, "endpoint", "ls", "--local", "--filter", "network="+network, "--format", "json")
	for _, r := range rows {
		if r.Name == workload {
			return r
		}
	}
	return cluster.Endpoint{}
}

// ListEndpoints returns the cluster's endpoints as listed by a host.
func (env Env) ListEndpoints(h *lab.Host) (rows []cluster.Endpoint) {
	env.T.Helper()
	env.HeddleJSON(h, &rows, "endpoint", "ls", "--format", "json")
	return rows
}

// NetworkKind describes a plain or encrypted overlay network.
type NetworkKind struct {
	Name                 string
	Flags                []string // for network create
	Overhead4, Overhead6 int      // encapsulation overhead in bytes on an IPv4 and an IPv6 underlay
	Rate                 string   // TCP rate that it sustains alongside other tests, even with userspace WireGuard

	// pingInterval is the ping interval. The kernel stops replying while its ICMP socket buffer,
	// about 60 to 160 replies, is in flight on the host (counted as IcmpOutErrors), and userspace
	// WireGuard may wait 250 ms for a CPU.
	PingInterval time.Duration
}

// NetworkKinds lists a plain and an encrypted network.
var NetworkKinds = []NetworkKind{
	{"plain", nil, 50, 70, "100M", time.Millisecond},
	{"encrypted", []string{"--encrypted"}, 130, 150, "20M", 10 * time.Millisecond},
}

// AwaitNetworks waits until a workload is ready in exactly these networks.
func (env Env) AwaitNetworks(h *lab.Host, workload string, networks ...string) {
	env.T.Helper()
	env.WaitFor(SlowTimeout, fmt.Sprintf("%s is in %q", workload, networks), func(ctx context.Context) error {
		var all []cluster.Endpoint
		err := cluster.Daemon(h).Get(ctx, "/v1/endpoints?local=1", &all)
		own := slices.DeleteFunc(slices.Clone(all), func(e cluster.Endpoint) bool { return e.Name != workload })
		if !slices.EqualFunc(own, networks, func(e cluster.Endpoint, n string) bool { return e.Network == n && e.State == "ready" }) {
			return fmt.Errorf("the host has %+v, %v", all, err)
		}
		return err
	})
}
