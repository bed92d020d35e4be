package judge

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/problem"
)

// recentDenial is how long a denied client stays a problem.
const recentDenial = 5 * time.Minute

// ClosedPorts reports the workload's own published ports if its network's policy denies all of their clients.
func (w Workload) ClosedPorts() []problem.Problem {
	var parties []policy.Party
	for _, a := range w.Addresses() {
		parties = append(parties, policy.Party{Kind: policy.Workload, Addr: a.Addr(), Tags: w.Tags, IgnoredTags: w.IgnoredTags})
	}
	return policy.DeniedPorts(*w.Network, problem.Workload(w.Name), overlay.ServiceSpec{Publish: w.Publish}, parties)
}

// DeniedAsHost reports the clients of published ports that a policy denies because the host has given them
// the address of an uplink.
func DeniedAsHost(now time.Time, denials []flows.Flow, zones map[overlay.NetworkID]*zone.Zone) (all []problem.Problem) {
	uplinks := plan.Egress()
	for _, f := range denials {
		z := zones[f.Network]
		isMasqueraded := uplinks.Pool4.Contains(f.From.Addr) || uplinks.Pool6.Contains(f.From.Addr)
		if z == nil || !isMasqueraded || f.To.Kind != policy.Workload || f.Port == 0 || now.Sub(f.Last) > recentDenial {
			continue
		}

		backend := policy.Party{Kind: policy.Workload, Addr: f.To.Addr, Tags: f.To.Tags, IgnoredTags: f.To.IgnoredTags}
		flow := policy.Flow{From: policy.Party{Kind: policy.Host, Addr: f.From.Addr}, To: backend, Proto: f.Proto, Port: f.Port}
		if !z.Policy.Enforced() || policy.Evaluate(z.Policy, flow).Allowed {
			continue
		}
		all = append(all, problem.New(problem.PolicyDeniesMasqueraded, problem.Network(z.Name),
			"the policy of network %s denies clients that count as `host`, because the host masquerades them, on port %s of its workloads (tags: %s)",
			z.Name, f.Service(), cmp.Or(overlay.Several(f.To.Tags), "none")).
			Fix("unless that is intended, add %s", policy.NarrowestRule([]string{"host"}, []policy.Party{backend}, f.Service())))
	}
	return all
}

// MasqueradedClients follows the host's filter of masqueraded clients, which counts its denials and does
// not log them. The zero value is ready to use.
type MasqueradedClients struct {
	filters []datapath.ClientFilter
	denied  uint64
	last    time.Time // when denied was last seen to grow
	hasRead bool
}

// Observe takes the filters and their counter, and reports whether they have recently denied a client.
func (m *MasqueradedClients) Observe(now time.Time, filters []datapath.ClientFilter, denied uint64) bool {
	wereReplaced := len(m.filters) > 0 && !slices.EqualFunc(filters, m.filters, datapath.ClientFilter.Equal)
	switch {
	case wereReplaced || !m.hasRead: // the denials may be those of another policy, or long past
		m.last = time.Time{}
	case denied > m.denied:
		m.last = now
	}
	m.filters, m.denied, m.hasRead = filters, denied, true
	return now.Sub(m.last) <= recentDenial
}

// DeniedByOwnAddress names the ports on which the host's filters deny masqueraded clients. forwards are
// those of z's namespace, and clients is the subnet that such clients are expected in.
func DeniedByOwnAddress(filters []datapath.ClientFilter, z *zone.Zone, forwards []datapath.PortForward, clients string) (all []problem.Problem) {
	for _, f := range forwards {
		isFiltered := slices.ContainsFunc(filters, func(c datapath.ClientFilter) bool {
			return c.Proto == f.Proto && c.At == netip.AddrPortFrom(f.At, f.Port)
		})
		if !isFiltered || len(f.To) == 0 {
			continue
		}

		var backends []policy.Party
		for _, b := range f.To {
			if r := z.RecordAt(b.At.Addr()); r != nil {
				backends = append(backends, policy.PartiesOf(r)...)
			}
		}
		target := overlay.PortRange(f.To[0].At.Port(), max(1, int(f.Count))) + "/" + f.Proto
		all = append(all, problem.New(problem.PolicyDeniesMasqueraded, problem.Network(z.Name),
			"clients that the host masquerades were denied, and on published port %d/%s the policy of network %s allows `host`, but not every client's own address",
			f.Port, f.Proto, z.Name).
			Fix("unless that is intended, add %s", policy.NarrowestRule([]string{clients}, backends, target)))
	}
	return all
}
