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

// Cluster is this node's view of the cluster.
type Cluster struct {
	Follows  string // the manager that this node gets the cluster state from, or ""
	Leader   string // the Raft leader, or "" if there is none
	Managers []string
	Revision uint64
	Self     string
	Role     string // why this node's manager is not running, or ""
	// Halted is set if the manager halted because its state diverged from the others'.
	Halted     bool
	Ahead      []string // nodes whose cluster state is newer than the managers'
	Level      int      // the cluster's feature level
	Behind     []string
	Now        time.Time // according to this node's clock
	Expires    time.Time // when this node's certificate expires
	Conflicts  []string  // duplicate data-path addresses
	Duplicates []string  // duplicate MAC addresses and WireGuard keys

	Link    Link
	Ports   Ports
	Peers   []Peer
	Relays  []Relay
	Paths   []overlay.PeerStatus
	Uplinks []ReturnPath
	Transit Transit
}

// Ports holds the cluster's port numbers.
type Ports struct{ Control, Gossip, DataPath, WireGuard uint16 }

// readCluster collects this node's view of the cluster and probes its peers.
func (n Node) readCluster(ctx context.Context, m *Membership, x kernelReader) Cluster {
	f, g := m.ClusterState, m.Gossip
	c := Cluster{
		Leader: f.Nodes[m.Leader].Name, Follows: f.Nodes[m.Follows].Name, Revision: f.Revision,
		Self: m.self().Name, Halted: m.Halted, Ahead: m.Ahead,
		Level: f.Level, Behind: m.Behind, Conflicts: g.Conflicts(), Duplicates: n.Agent.Conflicts(ctx),
		Ports: m.Ports, Now: m.Credentials.Now(), Expires: m.expires(),
	}
	for _, n := range f.Managers() {
		c.Managers = append(c.Managers, n.Name)
	}
	if m.ManagerErr != nil {
		c.Role = strings.ReplaceAll(m.ManagerErr.Error(), "\n", "; ")
	}
	c.Relays, c.Paths = m.readRelays(), m.Paths
	c.Link, c.Transit = x.readLink(m.DataPath), m.readTransit(x)
	for link, a := range x.uplinks() {
		c.Uplinks = append(c.Uplinks, x.returnPath("workloads", a.Prefix.Addr(), link))
	}
	eps, _ := n.Agent.Endpoints(ctx)
	ask := m.peers(eps)
	c.Peers = make([]Peer, len(ask))
	var wg sync.WaitGroup
	slots := make(chan struct{}, peerConcurrency)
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

// expires returns when this node's certificate expires.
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
		fix := "systemctl restart heddle"
		if c.Halted {
			fix = fmt.Sprintf("heddle node demote %s && heddle node promote %[1]s", c.Self)
		}
		out = finding(name, overlay.Problem, fix,
			"this node is a manager, but its manager is not running: %s", c.Role)
	}
	if len(c.Ahead) > 0 {
		out.add(name, overlay.Problem,
			"heddle recover   # after `systemctl stop heddle` on the other managers",
			"the cluster state on %s is newer than the managers': they were restored from an old snapshot",
			overlay.Several(c.Ahead))
	}
	if c.Leader == "" {
		return append(out, c.quorum(name)...)
	}
	return out.orGood(name, "connected to %s, revision %d", c.Follows, c.Revision)
}

// quorum explains why there is no leader. An election needs a majority of the managers.
func (c Cluster) quorum(name string) findings {
	const impact = "networks and leases cannot be changed, but workloads keep running with their addresses"
	var missing []string
	fix := ""
	for _, p := range c.Peers {
		if !slices.Contains(c.Managers, p.Name) || p.Control == "" {
			continue
		}
		missing = append(missing, p.Name)
		if strings.HasPrefix(fix, startDaemon) && strings.HasPrefix(p.revive(), startDaemon) {
			fix += ", " + p.Name
		}
		fix = cmp.Or(fix, p.revive())
	}
	if len(missing) == 0 {
		return finding(name, overlay.Problem, "heddle doctor   # on "+overlay.Several(c.Managers),
			"there is no leader, although all managers are reachable (%s): %s", overlay.Several(c.Managers), impact)
	}
	return finding(name, overlay.Problem, fix,
		"no quorum: %d of %d managers are reachable (missing: %s) and %d are needed; %s",
		len(c.Managers)-len(missing), len(c.Managers), overlay.Several(missing),
		len(c.Managers)/2+1, impact)
}

// upgrade installs locally built packages over an older version, as docs/guide/upgrading.md
// describes.
const upgrade = "sudo HEDDLE_RELEASES=dist sh dist/install.sh"

func level(c Cluster) findings {
	if len(c.Behind) > 0 && c.Level < overlay.Level {
		var on []string
		for _, who := range c.Behind {
			on = append(on, strings.Fields(who)[0])
		}
		return finding("feature level", overlay.Warning,
			upgrade+"   # on "+overlay.Several(on), "level %d (%s) requires an upgrade of %s; see docs/guide/upgrading.md for how to build and install it",
			overlay.Level, overlay.Features, overlay.Several(c.Behind))
	}
	return finding("feature level", overlay.Good, "", "%d", c.Level)
}

// certificate checks this node's certificate, which is normally renewed after half of its 90 days.
func certificate(c Cluster) findings {
	const name = "certificate"
	const soon, late = 7 * 24 * time.Hour, 30 * 24 * time.Hour
	left := c.Expires.Sub(c.Now)
	if left > late {
		return finding(name, overlay.Good, "", "valid for %d days", left/(24*time.Hour))
	}
	verdict := overlay.Warning
	if left < soon {
		verdict = overlay.Problem
	}
	fix := "journalctl -u heddle   # shows why it was not renewed"
	if q := c.quorum(name); c.Leader == "" {
		fix = q[0].Mend
	}
	return finding(name, verdict, fix, "this node's certificate expires on %s, and renewal has been failing for weeks: it requires a quorum of managers",
		c.Expires.Format(time.DateOnly))
}

func addresses(c Cluster) (out findings) {
	const name = "data-path address"
	if c.Link.Err != "" {
		out = finding(name, overlay.Problem, fmt.Sprintf("ip addr add %s dev LINK", c.Link.Addr),
			"%s: overlay traffic cannot reach other nodes", c.Link.Err)
	}
	if c.Link.Claimant != "" {
		out.add(name, overlay.Problem, fmt.Sprintf("ip addr del %s dev LINK   # on the machine whose link has the MAC %s", c.Link.Addr, c.Link.Claimant),
			"another machine on the segment of %s also uses %s: it receives some of this node's traffic", c.Link.Name, c.Link.Addr)
	}
	for _, line := range c.Conflicts {
		out.add(name, overlay.Problem, "", "%s", line)
	}
	return out.orGood(name, "%s on %s", c.Link.Addr, c.Link.Name)
}

// disputes reports MAC addresses and WireGuard keys that more than one node claims.
func disputes(c Cluster) (out findings) {
	const name = "MACs and keys"
	for _, line := range c.Duplicates {
		out.add(name, overlay.Problem, "", "%s", line)
	}
	return out.orGood(name, "no duplicates between nodes")
}

// clocks compares this node's clock with those of the reachable peers. If a majority agrees, its
// time is taken to be correct.
func clocks(c Cluster) (out findings) {
	const name = "clock"
	const tolerated, near = time.Hour, time.Minute
	var same []string
	var ahead []time.Duration
	for _, p := range c.Peers {
		if p.Control == "" {
			ahead = append(ahead, p.Ahead)
		}
	}
	verdict := func(off time.Duration) overlay.Verdict {
		if off.Abs() >= tolerated {
			return overlay.Problem
		}
		return overlay.Warning
	}
	others, off := pki.ClockSkew(ahead, len(ahead)+1, near)
	if off {
		out.add(name, verdict(others), "timedatectl set-ntp true", "this node's clock differs from the majority of nodes by %s", others.Abs().Round(time.Second))
	}
	for _, p := range c.Peers {
		apart := p.Ahead - others
		switch {
		case p.Control != "":
		case apart.Abs() < near:
			same = append(same, p.Name)
		case len(ahead) > 1:
			out.add(name, verdict(apart), "timedatectl set-ntp true   # on "+p.Name,
				"the clock of %s differs from the other nodes by %s", p.Name,
				apart.Abs().Round(time.Second))
		default:
			out.add(name, verdict(apart), "timedatectl set-ntp true   # here and on "+p.Name,
				"the clocks of %s and this node are %s apart", p.Name, apart.Abs().Round(time.Second))
		}
	}
	if len(out) == 0 && len(same) == 0 {
		return nil
	}
	return out.orGood(name, "within a minute of %s", overlay.Several(same))
}
