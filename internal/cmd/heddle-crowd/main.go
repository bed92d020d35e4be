// Command heddle-crowd creates thousands of synthetic endpoints for benchmarks, without interfaces
// or namespaces. Run it while the node's daemon is stopped. It leases addresses and signs records
// as the daemon would, and saves them in the node's store; the daemon publishes them when it
// starts. It prints the MAC address of each endpoint.
package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/records"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "heddle-crowd:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) != 3 {
		return fmt.Errorf("usage: heddle-crowd DATA-DIR NETWORK COUNT (the node must participate in NETWORK)")
	}
	count, err := strconv.Atoi(args[2])
	if err != nil {
		return fmt.Errorf("invalid COUNT: %w", err)
	}
	id, err := pki.LoadIdentity(filepath.Join(args[0], "identity.json"))
	if err != nil {
		return err
	}
	disk, err := store.Open(filepath.Join(args[0], "node.db"), id.Node)
	if err != nil {
		return err
	}
	defer disk.Close()
	n, err := leaseAddresses(disk, id, args[1], count)
	if err != nil {
		return err
	}
	c, err := n.crowd(count)
	if err != nil {
		return err
	}
	return disk.Save(c)
}

// network is the node's state in one network.
type network struct {
	id      pki.Identity
	counter records.Counter
	grant   agent.NetworkLeases
	digest  string          // digest of the lease
	free    [2][]netip.Addr // unused IPv4 and IPv6 addresses in the lease
}

const (
	maxGrant = 1024 // most addresses per family that the managers grant at once
	// spare is how many addresses at the start of the lease are left for real endpoints.
	spare = 512
)

// leaseAddresses leases enough addresses for count endpoints.
func leaseAddresses(disk *store.Store, id pki.Identity, name string, count int) (*network, error) {
	state, err := disk.LoadClusterState()
	if err != nil {
		return nil, err
	}
	saved, err := disk.Load()
	if err != nil {
		return nil, err
	}
	cred, err := pki.NewCredentials(id, func(pki.Subject) bool { return false }, time.Now)
	if err != nil {
		return nil, err
	}
	client := rpc.NewClient(id.Node, cred, rpc.Managers(state))
	defer client.Close()
	used := map[netip.Addr]bool{}
	for _, e := range saved.Endpoints {
		for _, ip := range e.IPs {
			used[ip] = true
		}
	}
	n := &network{id: id}
	for missing := spare + count; missing > 0; missing = spare + count - min(len(n.free[0]),
		len(n.free[1])) {
		g, err := client.Grant(context.Background(),
			rpc.GrantRequest{Network: name, Want: min(missing, maxGrant)})
		if err != nil {
			return nil, err
		}
		n.grant, n.counter = agent.NetworkLeases(g), saved.Counters[g.Network.ID]
		if err := n.loadLease(used); err != nil {
			return nil, err
		}
	}
	return n, nil
}

// loadLease updates the digest and the free addresses from the current lease.
func (n *network) loadLease(used map[netip.Addr]bool) error {
	signed := n.grant.Leases[n.id.Node]
	var lease overlay.Lease
	if err := signed.Decode(overlay.DomainLease, &lease); err != nil {
		return err
	}
	n.digest, n.free = signed.Digest(), [2][]netip.Addr{}
	for _, g := range lease.Grants {
		family := 0
		if g.First.Is6() {
			family = 1
		}
		for ip := g.First; g.Has(ip); ip = ip.Next() {
			if !used[ip] {
				n.free[family] = append(n.free[family], ip)
			}
		}
	}
	return nil
}

// crowd returns the store change that adds count endpoints.
func (n *network) crowd(count int) (agent.Change, error) {
	c := agent.Change{Network: n.grant.Network.ID, Grant: &n.grant}
	for i := range count {
		n.counter.Number++
		r := overlay.Record{
			V: 1, Place: n.id.Place, Network: c.Network, Owner: n.id.Node, Lease: n.digest,
			Incarnation: n.counter.Incarnation, Number: n.counter.Number,
			Endpoint: overlay.NewID[overlay.EndpointID]([16]byte{
				0: 0xc0, 12: byte(i >> 16), 13: byte(i >> 8), 14: byte(i),
			}),
			Workload: fmt.Sprintf("crowd-%d", i), Names: []string{fmt.Sprintf("crowd-%d", i)},
			MAC: overlay.MAC{2, 0xc0, 0, byte(i >> 16), byte(i >> 8), byte(i)},
			IPs: []netip.Addr{n.free[0][spare+i], n.free[1][spare+i]},
		}
		s, err := overlay.Sign(overlay.DomainRecord, n.id.Key, r)
		if err != nil {
			return c, err
		}
		c.Records = append(c.Records,
			records.Statement{Network: c.Network, Endpoint: r.Endpoint, Signed: s})
		fmt.Println(r.MAC)
	}
	c.Counter = n.counter
	return c, nil
}
