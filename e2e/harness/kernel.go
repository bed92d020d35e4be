//go:build linux

package harness

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// CheckShapers checks an endpoint's limits in `endpoint inspect` and in the kernel. They are given as
// tc prints them, or "".
func (env Env) CheckShapers(h *lab.Host, workload, in, out string) {
	env.T.Helper()
	if got, want := env.Heddle(h, "endpoint", "inspect", workload, "--format", "{{.RateIn}}/{{.RateOut}}"), strings.ToLower(in+"/"+out); got != want {
		env.T.Errorf("the limits of %s are %q, want %q", workload, got, want)
	}
	e := env.Endpoint(h, workload)
	for link, rate := range map[string]string{"ep-": in, "out": out} {
		// Without a limit, the link may not exist.
		all := env.Shell(h.Name(), fmt.Sprintf("tc -n heddle-%.12s qdisc show", e.NetworkID))
		ofLink := regexp.MustCompile(fmt.Sprintf(".* dev %s%.12s .*", link, e.ID))
		got := strings.Join(ofLink.FindAllString(all, -1), "\n")
		if strings.Contains(got, "tbf") != (rate != "") || !strings.Contains(got, rate) {
			env.T.Errorf("the qdiscs of link %s%.12s are %q, want rate %q", link, e.ID, got, rate)
		}
	}
}

// MACOf returns a host's underlay MAC address.
func (env Env) MACOf(h *lab.Host) string {
	env.T.Helper()
	out, err := h.Output(env.T.Context(), "cat", "/sys/class/net/eth0/address")
	if err != nil {
		env.T.Fatal(err)
	}
	return strings.TrimSpace(out)
}

// WireGuardPeers returns the public keys of the peers of a host's WireGuard devices.
func (env Env) WireGuardPeers(h *lab.Host) string {
	env.T.Helper()
	out, err := h.Output(env.T.Context(), InNetns("heddle-wg", []string{"sh", "-c", "for d in heddle-wg0 heddle-wg1; do wg show $d peers; done"})...)
	if err != nil {
		env.T.Fatal(err)
	}
	return out
}

// Links returns the index and name of every link in a host's named namespaces.
func (env Env) Links(h *lab.Host) string {
	env.T.Helper()
	out, err := h.Output(env.T.Context(), "sh", "-c", "for n in $(ls /run/netns); do echo $n; ip -n $n -o link | cut -d: -f1,2; done")
	if err != nil {
		env.T.Fatal(err)
	}
	return out
}

// CheckFDBEntry returns an error unless the presence of mac in the FDBs of a host's overlays
// matches want.
func (env Env) CheckFDBEntry(ctx context.Context, h *lab.Host, mac string, want bool) error {
	out, err := h.Output(ctx, "sh", "-c", "for n in $(ls /run/netns | grep heddle-); do ip netns exec $n bridge fdb show; done")
	if err == nil && strings.Contains(out, mac) != want {
		err = fmt.Errorf("%s has an entry for %s: %v", h.Name(), mac, !want)
	}
	return err
}

// DroppedFrames returns the number of frames that a host has dropped because of their source.
func (env Env) DroppedFrames(h *lab.Host) uint64 {
	env.T.Helper()
	var s cluster.Status
	env.HeddleJSON(h, &s, "status", "--format", "json")
	var sum uint64
	for name, n := range s.Counters {
		if strings.Contains(strings.ToLower(name), "frame") {
			sum += n
		}
	}
	return sum
}
