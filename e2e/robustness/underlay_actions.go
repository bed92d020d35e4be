//go:build linux

package robustness

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/robustness/model"
	"github.com/heddle-net/heddle/e2e/robustness/underlay"
)

// The networks of an underlay plan.
const (
	encryptedNetwork = model.Blue
	plainNetwork     = model.Green
)

var (
	labFamilies = map[underlay.Family]lab.Families{
		underlay.IPv4: lab.IPv4Only, underlay.IPv6: lab.IPv6Only, underlay.DualStack: lab.DualStack,
	}
	labNATs = map[underlay.RouterKind]lab.NATKind{
		underlay.Home: lab.HomeNAT, underlay.Symmetric: lab.SymmetricNAT, underlay.NoUDP: lab.NoUDPNAT,
	}
)

// buildUnderlay wires the hosts as the layout says, and gives each node a DNS name.
func (r *underlayRun) buildUnderlay() {
	b := r.bed
	for _, site := range r.world.Sites {
		r.buildSite(site)
	}
	for _, n := range r.world.Nodes {
		if n.Site == nil {
			b.must(b.lab.SetFamilies(b.host(n.Name), labFamilies[n.Families]))
		}
		r.updateName(n)
	}
	r.updateBlocks()
}

func (r *underlayRun) buildSite(site *underlay.Site) {
	b, router := r.bed, r.bed.host(site.Router)
	var hosts []*lab.Host
	for _, n := range r.world.In(site) {
		hosts = append(hosts, b.host(n.Name))
	}

	if site.Kind == underlay.Cloud {
		var instances []lab.Instance
		for i, h := range hosts {
			instances = append(instances, lab.Instance{Host: h, Private: netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), Public: r.newPublicAddr()})
		}
		b.must(b.lab.Cloud(router, instances...))
	} else {
		b.must(b.lab.NAT(labNATs[site.Kind], router, hosts...))
	}
	b.must(b.lab.SetHairpin(router, site.Hairpin))

	for _, n := range r.world.In(site) {
		if n.Advertises != "" && site.Kind != underlay.Cloud {
			b.must(b.lab.Forward(b.host(n.Name)))
		}
	}
}

func (r *underlayRun) newPublicAddr() netip.Addr {
	r.addrsUsed++
	return netip.AddrFrom4([4]byte{192, 168, 77, 100 + r.addrsUsed})
}

func dnsName(n *underlay.Node) string { return n.Name + ".example.test" }

func (r *underlayRun) updateName(n *underlay.Node) {
	var addrs []netip.Addr
	if n.Families&underlay.IPv4 != 0 {
		addrs = append(addrs, r.bed.host(n.Name).PublicAddr())
	}
	if n.Families&underlay.IPv6 != 0 {
		addrs = append(addrs, r.bed.host(n.Name).Addr6())
	}
	r.bed.note(n.Name, "(%s resolves to %v)", dnsName(n), addrs)
	r.bed.must(r.bed.lab.SetName(dnsName(n), addrs...))
}

func (r *underlayRun) updateBlocks() {
	b := r.bed
	b.must(b.lab.EndPartitions())
	for _, p := range r.world.Dropped() {
		b.must(b.lab.PartitionOneWay([]*lab.Host{b.host(p[0].Name)}, []*lab.Host{b.host(p[1].Name)}))
	}
	for _, p := range r.world.WithoutWireGuard() {
		b.must(b.lab.BlockPorts(r.onSwitch(p[0]), r.onSwitch(p[1]), lab.WireGuardPort, lab.SecondWireGuardPort))
	}
}

func (r *underlayRun) onSwitch(n *underlay.Node) []*lab.Host {
	if n.Site != nil {
		return []*lab.Host{r.bed.host(n.Site.Router)}
	}
	return []*lab.Host{r.bed.host(n.Name)}
}

// argument returns what a user on one node types for another. An address has the cluster's family
// if the user's node has that.
func (r *underlayRun) argument(on, n *underlay.Node, handle underlay.Handle) string {
	family := r.world.Family
	if on.Families&family == 0 {
		family = on.Families
	}

	switch h := r.bed.host(n.Name); {
	case handle == underlay.DNSName:
		return dnsName(n)
	case handle == underlay.PrivateAddr:
		return h.Addr().String()
	case family == underlay.IPv6:
		return h.Addr6().String()
	default:
		return h.PublicAddr().String()
	}
}

func (r *underlayRun) formCluster() {
	b, first := r.bed, r.world.Nodes[0]
	for _, n := range r.world.Nodes {
		b.startDaemon(n.Name)
	}
	b.heddle(first.Name, "init", "--advertise-addr", r.argument(first, first, first.Advertises))

	for _, n := range r.world.Nodes[1:] {
		role := "worker"
		if n.Manager {
			role = "manager"
		}
		args := []string{"join", r.argument(n, n.Joins, n.JoinsBy), "--token", b.heddle(first.Name, "token", "create", role, "-q")}
		if n.Advertises != "" {
			args = append(args, "--advertise-addr", r.argument(n, n, n.Advertises))
		}
		b.heddle(n.Name, args...)
	}

	b.heddle(first.Name, "network", "create", encryptedNetwork, "--subnet", model.Subnets[encryptedNetwork]+".0.0/24", "--encrypted")
	b.heddle(first.Name, "network", "create", plainNetwork, "--subnet", model.Subnets[plainNetwork]+".0.0/24")
	for _, network := range []string{encryptedNetwork, plainNetwork} {
		b.heddle(first.Name, "service", "create", underlayService, "--network", network, "--vip", underlayVIP(network).String())
	}
}

// perform carries out a step that has been applied to the world.
func (r *underlayRun) perform(s underlay.Step) {
	b, name := r.bed, s.Node.Name
	switch s.Event {
	case underlay.Move:
		r.move(s.Node)
	case underlay.LineDown:
		b.must(b.lab.Cut(b.host(s.Node.Site.Router)))
	case underlay.LineUp:
		b.must(b.lab.Join(b.host(s.Node.Site.Router)))
	case underlay.Block, underlay.BlockOneWay, underlay.BlockWireGuard, underlay.Unblock:
		r.updateBlocks()
	case underlay.Stop:
		b.stopDaemon(name, "term")
	case underlay.Start:
		b.startDaemon(name)
	case underlay.Restart:
		b.stopDaemon(name, "term")
		b.startDaemon(name)
	}
}

func (r *underlayRun) move(node *underlay.Node) {
	b, addr := r.bed, r.newPublicAddr()
	old := b.host(node.Name).PublicAddr()
	b.must(b.lab.SetPublicAddr(b.host(node.Name), addr))
	for _, n := range r.world.Moving(node) {
		r.updateName(n)
		if r.world.NeedsUpdate(n) {
			b.heddle(n.Name, "node", "update", n.Name, "--advertise-addr", addr.String())
		}
	}

	// A daemon refuses commands while it restarts at its host's new address.
	if node.Site == nil {
		b.await(node.Name+" has noticed its new address", func(ctx context.Context) error {
			status, err := b.status(ctx, node.Name)
			if err == nil && (!status.Member || status.DataPath == old.String()) {
				return fmt.Errorf("its data path is at %q", status.DataPath)
			}
			return err
		})
	}
}
