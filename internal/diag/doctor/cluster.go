//go:build linux

package doctor

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
)

// Cluster is what is read of the cluster, as this node sees it.
type Cluster struct {
	Follows  string // the manager that the facts come from, or ""
	Leader   string // of the managers, or "" where none leads: then nothing can be decided
	Managers []string
	Revision uint64
	Self     string
	Role     string // why the manager on this node does not run
	// StandsStill says that it does not, since its state is not that of the others.
	StandsStill bool
	Ahead       []string // nodes that have heard more of the managers than these know
	Level       int      // that is in force
	Behind      []string
	Now         time.Time // by this node's clock
	Expires     time.Time // this node's certificate, then
	Conflicts   []string  // about data-path addresses
	Disputes    []string  // about MACs and WireGuard keys

	Link    Link
	Ports   Ports
	Peers   []Peer
	Uplinks []Way
	Transit Transit
}

// Ports are this cluster's.
type Ports struct{ Control, Gossip, DataPath, WireGuard uint16 }

// readCluster reads what a node knows of its cluster, and how its peers answer.
func (n Node) readCluster(ctx context.Context, m *Membership, x kernelReader) Cluster {
	f, g := m.Facts, m.Gossip
	c := Cluster{
		Leader: f.Nodes[m.Leader].Name, Follows: f.Nodes[m.Follows].Name, Revision: f.Revision,
		Self: m.self().Name, StandsStill: m.StandsStill, Ahead: m.Ahead,
		Level: f.Level, Behind: m.Behind, Conflicts: g.Conflicts(), Disputes: n.Agent.Disputes(ctx),
		Ports: m.Ports, Now: m.Credentials.Now(), Expires: m.expires(),
	}
	for _, n := range f.Managers() {
		c.Managers = append(c.Managers, n.Name)
	}
	if m.ManagerErr != nil {
		c.Role = strings.ReplaceAll(m.ManagerErr.Error(), "\n", "; ")
	}
	c.Link, c.Transit = x.readLink(m.DataPath), m.readTransit(x)
	for link, a := range x.uplinks() {
		c.Uplinks = append(c.Uplinks, x.way("what workloads send out", a.Prefix.Addr(), link))
	}
	eps, _ := n.Agent.Endpoints(ctx)
	ask := m.peers(eps)
	c.Peers = make([]Peer, len(ask))
	var wg sync.WaitGroup
	slots := make(chan struct{}, askWidth)
	for i, id := range ask {
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			c.Peers[i] = m.readPeer(ctx, x, id, c.Link, eps)
		})
	}
	wg.Wait()
	states := map[string]string{}
	for _, p := range g.Peers() {
		states[p.Name] = p.State
	}
	for i, p := range c.Peers {
		c.Peers[i].State = states[p.Name]
	}
	x.findDroppingRoutes(c.Peers)
	return c
}

// expires is when this node's certificate does.
func (m *Membership) expires() time.Time {
	cert, err := x509.ParseCertificate(m.Credentials.Identity().Cert)
	if err != nil {
		return time.Time{}
	}
	return cert.NotAfter
}

func managers(c Cluster) (out findings) {
	const name = "managers"
	if c.Role != "" {
		mend := "systemctl restart heddle"
		if c.StandsStill {
			mend = fmt.Sprintf("heddle node demote %s && heddle node promote %[1]s", c.Self)
		}
		out = finding(name, overlay.Problem, mend,
			"no manager runs on this node, which should be one: %s", c.Role)
	}
	if len(c.Ahead) > 0 {
		out.add(name, overlay.Problem,
			"heddle recover   # after `systemctl stop heddle` on the other managers",
			"%s heard more of the managers than they know: their disks were set back",
			overlay.Several(c.Ahead))
	}
	if c.Leader == "" {
		return append(out, c.quorum(name)...)
	}
	return out.orGood(name, "%s is followed, revision %d", c.Follows, c.Revision)
}

// quorum tells why no manager leads: more than half of them have to reach each other.
func (c Cluster) quorum(name string) findings {
	const goesOn = "networks and leases can't change; workloads and their addresses go on"
	var missing []string
	mend := ""
	for _, p := range c.Peers {
		if !slices.Contains(c.Managers, p.Name) || p.Control == "" {
			continue
		}
		missing = append(missing, p.Name)
		if strings.HasPrefix(mend, startIt) && strings.HasPrefix(p.revive(), startIt) {
			mend += ", " + p.Name
		}
		mend = cmp.Or(mend, p.revive())
	}
	if len(missing) == 0 {
		return finding(name, overlay.Problem, "heddle doctor   # on "+overlay.Several(c.Managers),
			"no manager leads, though %s answer: %s", overlay.Several(c.Managers), goesOn)
	}
	return finding(name, overlay.Problem, mend,
		"%d of %d managers answer, not %s, and %d are needed: %s",
		len(c.Managers)-len(missing), len(c.Managers), overlay.Several(missing),
		len(c.Managers)/2+1, goesOn)
}

// upgrade installs the newest release over an older one.
const upgrade = "curl -fsSL https://github.com/heddle-net/heddle/releases/latest/download/install.sh | sudo sh"

func level(c Cluster) findings {
	if len(c.Behind) > 0 && c.Level < overlay.Level {
		var on []string
		for _, who := range c.Behind {
			on = append(on, strings.Fields(who)[0])
		}
		return finding("feature level", overlay.Warning,
			upgrade+"   # on "+overlay.Several(on), "level %d (%s) waits for %s",
			overlay.Level, overlay.Features, overlay.Several(c.Behind))
	}
	return finding("feature level", overlay.Good, "", "%d", c.Level)
}

// certificate looks at this node's own. It is renewed when half of its 90 days are over.
func certificate(c Cluster) findings {
	const name = "certificate"
	const soon, late = 7 * 24 * time.Hour, 30 * 24 * time.Hour
	left := c.Expires.Sub(c.Now)
	if left > late {
		return finding(name, overlay.Good, "", "good for %d days", left/(24*time.Hour))
	}
	verdict := overlay.Warning
	if left < soon {
		verdict = overlay.Problem
	}
	mend := "journalctl -u heddle   # says why it was not renewed"
	if q := c.quorum(name); c.Leader == "" {
		mend = q[0].Mend
	}
	return finding(name, verdict, mend, "this node's ends on %s, and could not be renewed for weeks: managers renew it, as soon as more than half of them run",
		c.Expires.Format(time.DateOnly))
}

func addresses(c Cluster) (out findings) {
	const name = "data-path address"
	if c.Link.Err != "" {
		out = finding(name, overlay.Problem, fmt.Sprintf("ip addr add %s dev LINK", c.Link.Addr),
			"%s: no overlay reaches another node", c.Link.Err)
	}
	if c.Link.Claimant != "" {
		out.add(name, overlay.Problem, fmt.Sprintf("ip addr del %s dev LINK   # on the machine whose link has the MAC %s", c.Link.Addr, c.Link.Claimant),
			"another machine on the segment of %s has %s, too: what is for this node goes there at times", c.Link.Name, c.Link.Addr)
	}
	for _, line := range c.Conflicts {
		out.add(name, overlay.Problem, "", "%s", line)
	}
	return out.orGood(name, "%s on %s", c.Link.Addr, c.Link.Name)
}

// disputes are about what one node says that it has, and another had first.
func disputes(c Cluster) (out findings) {
	const name = "MACs and keys"
	for _, line := range c.Disputes {
		out.add(name, overlay.Problem, "", "%s", line)
	}
	return out.orGood(name, "no two nodes say that they have the same")
}

// clocks compares this node's clock with those of the nodes that answer. Where most of them agree,
// they are the witness of which one is off.
func clocks(c Cluster) (out findings) {
	const name = "clock"
	const forgiven, near = time.Hour, time.Minute
	var same []string
	var ahead []time.Duration
	for _, p := range c.Peers {
		if p.Control == "" {
			ahead = append(ahead, p.Ahead)
		}
	}
	verdict := func(off time.Duration) overlay.Verdict {
		if off.Abs() >= forgiven {
			return overlay.Problem
		}
		return overlay.Warning
	}
	others, off := pki.OffClock(ahead, len(ahead)+1, near)
	if off {
		out.add(name, verdict(others), "timedatectl set-ntp true", "this node's is off by %s: those of most others agree with each other", others.Abs().Round(time.Second))
	}
	for _, p := range c.Peers {
		apart := p.Ahead - others
		switch {
		case p.Control != "":
		case apart.Abs() < near:
			same = append(same, p.Name)
		case len(ahead) > 1:
			out.add(name, verdict(apart), "timedatectl set-ntp true   # on "+p.Name,
				"that of %s is off by %s: others do not agree with it", p.Name,
				apart.Abs().Round(time.Second))
		default:
			out.add(name, verdict(apart), "timedatectl set-ntp true   # here and on "+p.Name,
				"that of %s and this node's are %s apart", p.Name, apart.Abs().Round(time.Second))
		}
	}
	if len(out) == 0 && len(same) == 0 {
		return nil
	}
	return out.orGood(name, "within a minute of that of %s", overlay.Several(same))
}
