//go:build linux

// Package monitor observes the traffic of a node's networks that have a policy. It turns the
// packets that the kernel logs into flows between named workloads, and opens the addresses that
// workloads resolve from the names in dns: rules.
//
// It has no socket, goroutine or state for a network without a policy.
package monitor

import (
	"errors"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nflog"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/flows"
)

// Kernel provides the kernel state that a Monitor reads and writes.
type Kernel interface {
	PolicyCounters(datapath.NS) (datapath.PolicyCounters, error)
	ChangeResolved(datapath.NS, []datapath.ResolvedChange) error
	Connections(datapath.NS) ([]sockdiag.Connection, error)
	ServerPorts(datapath.NS) (map[uint16]bool, error)
}

// Cluster describes the cluster's nodes.
type Cluster struct {
	Names   map[overlay.NodeID]string
	Hosts   map[netip.Addr]bool // the nodes' addresses and the floating IPs
	Uplinks []netip.Prefix      // the addresses between this node and its networks
	Transit []netip.Prefix      // the addresses behind which nodes hide the clients of ingress ports
}

// Config configures a Monitor.
type Config struct {
	Kernel  Kernel
	Cluster func() Cluster // called at most once for each table
	Log     *slog.Logger
}

// retention is how long the flows of a network are kept after its last workload has left the node.
const retention = 24 * time.Hour

// Monitor holds the flows and resolved names of a node. It is safe for concurrent use.
type Monitor struct {
	cfg  Config
	view atomic.Pointer[view]

	mu       sync.Mutex // guards networks, and is locked before any of them
	networks map[overlay.NetworkID]*network

	syncMu    sync.Mutex // guards the following, and is locked before mu
	readers   map[overlay.NetworkID]*reader
	lastError string
	reading   sync.WaitGroup
}

// network is the state of one network that has a policy.
type network struct {
	mu        sync.Mutex
	log       flowLog
	clients   map[overlay.EndpointID]*client
	openedFor string    // digest of the policy for which the clients' addresses are open
	leftAt    time.Time // when the network left this node, or zero
	failure   error     // why packets are not being logged
}

// reader receives the log of a network.
type reader struct {
	*nflog.Reader
	inode uint64 // of the namespace
}

// New returns a Monitor with no table.
func New(c Config) *Monitor {
	m := &Monitor{
		cfg:      c,
		networks: map[overlay.NetworkID]*network{},
		readers:  map[overlay.NetworkID]*reader{},
	}
	m.SetTable(&zone.Table{})
	return m
}

// SetTable sets the table that has the policies, and the workloads' names and tags.
func (m *Monitor) SetTable(t *zone.Table) {
	m.view.Store(&view{Table: t, cluster: sync.OnceValue(m.cfg.Cluster)})
}

// network returns the state of a network, creating it if necessary.
func (m *Monitor) network(id overlay.NetworkID) *network {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.networks[id] == nil {
		m.networks[id] = &network{clients: map[overlay.EndpointID]*client{}}
	}
	return m.networks[id]
}

func namespaceOf(id overlay.NetworkID) datapath.NS {
	return datapath.Namespace{Name: overlay.Network{ID: id}.NamespaceName()}.NS()
}

// Sync starts and stops reading logs to match the latest table, and opens the addresses that a
// changed policy allows. It reports whether it must be called again periodically.
func (m *Monitor) Sync() (again bool) {
	m.syncMu.Lock()
	defer m.syncMu.Unlock()
	v := m.view.Load()
	m.closeStaleReaders(v)
	m.prune(v, time.Now())

	var errs error
	for id, z := range v.Zones() {
		if z.Policy == nil {
			continue
		}
		again = true
		n := m.network(id)
		errs = errors.Join(errs, m.listen(id, n), m.reopen(v, z, n))
	}

	if errs != nil {
		lasting.Record(m.cfg.Log, time.Second, "failed to set up flow logs or DNS rules for some networks; retrying", "err", errs)
	}
	if errs == nil {
		m.lastError = ""
	} else if errs.Error() != m.lastError {
		m.lastError = errs.Error()
		m.cfg.Log.Error("failed to set up flow logs or DNS rules for some networks; retrying", "err", errs)
	}
	return again
}

// closeStaleReaders closes the readers of networks whose policy or namespace is gone. A reader's socket
// would keep the namespace alive. The caller holds syncMu.
func (m *Monitor) closeStaleReaders(v *view) {
	for id, r := range m.readers {
		inode, err := netns.Inode(namespaceOf(id).Path)
		if v.policy(id) == nil || err != nil || inode != r.inode {
			r.Close()
			delete(m.readers, id)
		}
	}
}

// prune forgets the networks whose policy was removed, and those that left the node long ago.
func (m *Monitor) prune(v *view, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, n := range m.networks {
		if keep := n.updatePresence(v.Zones()[id], now); !keep {
			delete(m.networks, id)
		}
	}
}

// updatePresence records whether the network is on this node, and reports whether its state is still
// needed. z is nil if the network is not on this node.
func (n *network) updatePresence(z *zone.Zone, now time.Time) (keep bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if z != nil {
		n.leftAt = time.Time{}
		return z.Policy != nil
	}

	if n.leftAt.IsZero() {
		n.leftAt = now
		n.failure = nil
		clear(n.clients)
	}
	return len(n.log.entries) > 0 && now.Sub(n.leftAt) <= retention
}

// listen starts reading a network's log, if its namespace exists. The caller holds syncMu.
func (m *Monitor) listen(id overlay.NetworkID, n *network) (err error) {
	if m.readers[id] != nil {
		return nil
	}
	defer func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.failure = err
		n.openedFor = "" // a new namespace has no addresses
	}()

	ns, err := netns.Open(namespaceOf(id).Path, 0)
	if datapath.FaultOf(err) == datapath.NoNamespace {
		return nil
	}
	if err != nil {
		return err
	}
	defer ns.Close()

	r := &reader{}
	if r.inode, err = netns.InodeOf(ns); err != nil {
		return err
	}
	if r.Reader, err = nflog.Listen(ns, datapath.PolicyLogGroup); err != nil {
		return err
	}
	m.readers[id] = r

	onPacket := func(p nflog.Packet) { n.observe(m.view.Load(), id, p, time.Now()) }
	onLoss := func(lost uint64) {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.log.omitted += lost
	}
	m.reading.Go(func() { r.Read(onPacket, onLoss) })
	return nil
}

// Close stops reading logs. The resolved addresses stay in the kernel until they expire.
func (m *Monitor) Close() {
	m.SetTable(&zone.Table{})
	m.Sync()
	m.reading.Wait()
}

// Read returns this node's flows. q.Network is a network ID or empty.
func (m *Monitor) Read(self overlay.NodeID, q flows.Query) flows.Report {
	v := m.view.Load()
	now := time.Now()
	m.prune(v, now)

	report := flows.Report{Next: map[overlay.NodeID]time.Time{self: now}}
	for id, n := range m.selectNetworks(overlay.NetworkID(q.Network)) {
		counters, _ := m.cfg.Kernel.PolicyCounters(namespaceOf(id)) // fails if the network has left

		n.mu.Lock()
		report.Flows = n.log.appendTo(report.Flows, q.After[self], q.Denied)
		report.Omitted += n.log.omitted + counters.Omitted
		failure := n.failure
		n.mu.Unlock()

		if failure != nil {
			missing := flows.Missing{Node: v.cluster().Names[self], Reason: failure.Error()}
			report.Missing = append(report.Missing, missing)
		}
	}

	for i := range report.Flows {
		f := &report.Flows[i]
		v.updateTags(f.Network, &f.From)
		v.updateTags(f.Network, &f.To)
	}

	if z := v.Zones()[overlay.NetworkID(q.Network)]; z != nil && q.Established {
		report.Flows = append(report.Flows, m.established(v, z, now)...)
	}
	return flows.Merge(q.Limit, report)
}

// selectNetworks returns the state of one network, or of all if only is empty.
func (m *Monitor) selectNetworks(only overlay.NetworkID) map[overlay.NetworkID]*network {
	m.mu.Lock()
	defer m.mu.Unlock()
	selected := map[overlay.NetworkID]*network{}
	for id, n := range m.networks {
		if only == "" || only == id {
			selected[id] = n
		}
	}
	return selected
}
