//go:build linux

package doctor

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/datapath/lb"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/gossip"
	"github.com/heddle-net/heddle/internal/relay"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// Node holds the components of a running daemon that are examined.
type Node struct {
	Version    string
	DataDir    string
	Kernel     *kernel.Kernel
	Reconciler *reconcile.Loop
	FastPath   fastpath.Status
	Balancer   *lb.Loop
	Servers    *dns.Servers                     // the host's upstream resolvers
	Zones      map[overlay.NetworkID]*zone.Zone // the networks of local workloads
	Agent      *agent.Agent                     // nil while the node has no networks
	Bypasses   []string                         // see Readings
	Floating   []string                         // see Readings
	Engines    []string                         // see Readings
	Removed    string                           // see Readings
	// FreeSubnet returns an unused subnet, or the zero value if there is none.
	FreeSubnet func(v4 bool) netip.Prefix
	// Inspect returns a client for a node, which may be this one.
	Inspect func(overlay.NodeID) rpc.Inspector
	Cluster *Membership // nil if the node is not in a cluster
}

// Membership holds the components that exist only on a cluster member.
type Membership struct {
	ClusterState *overlay.ClusterState
	Follows      overlay.NodeID // the manager that this node gets the cluster state from, or ""
	Leader       overlay.NodeID // the Raft leader, or ""
	Behind       []string       // see Cluster
	ManagerErr   error          // why this node's manager is not running, or nil
	Halted       bool           // see Cluster
	Ahead        []string       // see Cluster
	Gossip       *gossip.Node
	Relays       []relay.Status
	Paths        []overlay.PeerStatus
	DialNATed    rpc.RelayDialer
	Credentials  *pki.Credentials
	DataPath     netip.Addr // this node's data-path address
	Ports        Ports
	FramePorts   []uint16 // the UDP ports on which overlay traffic arrives
}

// self returns this node's entry in the cluster state.
func (m *Membership) self() overlay.Node { return m.ClusterState.Nodes[m.Credentials.Identity().Node] }

// examineTimeout bounds Examine. It allows for reading 10,000 kernel entries while waiting for
// unreachable peers.
const examineTimeout = 10 * time.Second

// Examine checks a node and its connectivity to its peers. It works without a manager.
func Examine(ctx context.Context, n Node) overlay.Diagnosis {
	ctx, cancel := context.WithTimeout(ctx, examineTimeout)
	defer cancel()
	x := kernelReader{n.Kernel, n.Reconciler.Wanted()}
	if x.want == nil {
		x.want = &datapath.Config{}
	}
	r := Readings{
		Removed: n.Removed, Engines: n.Engines, Floating: n.Floating, Bypasses: n.Bypasses, FastPath: &n.FastPath,
	}
	name, _ := os.Hostname()
	var ports []datapath.Port
	var f overlay.ClusterState
	if n.Cluster != nil {
		f = *n.Cluster.ClusterState
	}
	var wg sync.WaitGroup // steps that wait run concurrently
	var gone *Removals
	wg.Go(func() { gone = x.removals(ctx, n.Reconciler) })
	wg.Go(func() { r.Workloads = n.readWorkloads(ctx, x, f) })
	wg.Go(func() { r.Host = readHost(ctx, n.Kernel, n.DataDir, n.Servers) })
	if m := n.Cluster; m != nil {
		if n.Removed == "" {
			name = m.self().Name
		}
		c := n.readCluster(ctx, m, x)
		r.Cluster, r.Cleartext = &c, m.cleartextNetworks()
		ports = []datapath.Port{
			{Proto: "tcp", Port: c.Ports.Control},
			{Proto: "tcp", Port: c.Ports.Gossip},
			{Proto: "udp", Port: c.Ports.Gossip},
		}
		for _, port := range m.FramePorts {
			ports = append(ports, datapath.Port{Proto: "udp", Port: port})
		}
		if m.self().NATed() { // it needs no open port
			ports = nil
		}
		for i := range ports {
			ports[i].At, ports[i].Link = c.Link.Addr, c.Link.Name
		}
	}
	k := x.readKernel(ports)
	k.HiddenPrograms, k.KeptByPrograms = x.programsAtPorts(f)
	k.PublishedTwice, k.MissingAddresses = x.publishedTwice(f), x.missingAddresses()
	k.EgressIPs = x.egressIPs(f)
	n.readDrift(ctx, x, &k)
	r.Kernel = &k
	wg.Wait()
	k.Removals = gone
	r.Host.Links = x.hostLinks()
	return overlay.Diagnosis{
		Name: name, Version: n.Version, Member: n.Cluster != nil,
		Drift: Drift(r.Kernel), Repaired: n.Reconciler.Status().Drift, Findings: Findings(r),
	}
}

// ExamineHost checks only the host. It is used if the daemon is unreachable; why gives the reason.
func ExamineHost(version, dataDir, why string) (overlay.Diagnosis, error) {
	if os.Geteuid() != 0 {
		return overlay.Diagnosis{}, overlay.Errorf(overlay.Denied,
			"%s; run this command as root to check the host without the daemon", why)
	}
	k := kernel.New(kernel.Config{})
	defer k.Close()
	name, _ := os.Hostname()
	r := Readings{
		Host: readHost(context.Background(), k, dataDir, dns.NewServers()), Daemon: why,
		Process: daemonProcess(),
	}
	return overlay.Diagnosis{
		Name: name, Version: version, Drift: Drift(nil),
		Findings: Findings(r),
	}, nil
}

// daemonProcess returns the PID of a process that was started as `heddle daemon`, or 0.
func daemonProcess() int {
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, f := range files {
		b, _ := os.ReadFile(f)
		args := strings.Split(string(b), "\x00")
		if filepath.Base(args[0]) == "heddle" && slices.Contains(args[1:], "daemon") {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(f)))
			return pid
		}
	}
	return 0
}

// reason returns the cause of a network error without the operation and address, which the finding
// already names.
func reason(err error) string {
	var op *net.OpError
	switch {
	case err == nil:
		return ""
	case errors.Is(err, context.DeadlineExceeded):
		return "no answer"
	case errors.As(err, &op) && op.Timeout():
		return "no answer"
	case errors.As(err, &op):
		return op.Err.Error()
	}
	return err.Error()
}
