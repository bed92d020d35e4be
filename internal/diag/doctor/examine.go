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
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/datapath/lb"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/gossip"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// Node is a daemon that runs, by the parts that are looked at.
type Node struct {
	Version    string
	DataDir    string
	Kernel     *kernel.Kernel
	Reconciler *reconcile.Loop
	FastPath   fastpath.Status
	Balancer   *lb.Loop
	Servers    *dns.Servers                     // the host's name servers
	Zones      map[overlay.NetworkID]*zone.Zone // of this node's workloads
	Agent      *agent.Agent                     // nil while the node has no networks
	Floating   []string                         // as in Readings
	Engines    []string                         // as in Readings
	Removed    string                           // as in Readings
	// that a network could have; the zero value where there is none
	FreeSubnet func(v4 bool) netip.Prefix
	Cluster    *Membership // nil outside of one
}

// Membership is what a node has of its cluster.
type Membership struct {
	Facts       *overlay.Facts
	Follows     overlay.NodeID // the manager that the facts come from, or ""
	Leader      overlay.NodeID // of the managers, or ""
	Behind      []string       // as in Cluster
	ManagerErr  error          // why the manager that should run on this node does not, or nil
	StandsStill bool           // as in Cluster
	Ahead       []string       // as in Cluster
	Gossip      *gossip.Node
	Credentials *pki.Credentials
	DataPath    netip.Addr // this host's own
	Ports       Ports
	FramePorts  []uint16 // UDP, by which frames come in
}

// self is this node's row.
func (m *Membership) self() overlay.Node { return m.Facts.Nodes[m.Credentials.Identity().Node] }

// examineTime is how long is looked at most: a kernel of 10,000 entries is read, and peers that
// do not answer are waited for meanwhile.
const examineTime = 10 * time.Second

// Examine reads a node, and how others answer it, and judges that. It needs no manager.
func Examine(ctx context.Context, n Node) overlay.Diagnosis {
	ctx, cancel := context.WithTimeout(ctx, examineTime)
	defer cancel()
	x := kernelReader{n.Kernel, n.Reconciler.Wanted()}
	if x.want == nil {
		x.want = &datapath.Config{}
	}
	r := Readings{
		Removed: n.Removed, Engines: n.Engines, Floating: n.Floating, FastPath: &n.FastPath,
	}
	name, _ := os.Hostname()
	var ports []datapath.Port
	var f overlay.Facts
	if n.Cluster != nil {
		f = *n.Cluster.Facts
	}
	var beside sync.WaitGroup // what waits for others waits at the same time
	var gone *Removals
	beside.Go(func() { gone = x.removals(ctx, n.Reconciler) })
	beside.Go(func() { r.Workloads = n.readWorkloads(ctx, x, f) })
	beside.Go(func() { r.Host = readHost(ctx, n.Kernel, n.DataDir, n.Servers) })
	if m := n.Cluster; m != nil {
		if n.Removed == "" {
			name = m.self().Name
		}
		c := n.readCluster(ctx, m, x)
		r.Cluster = &c
		ports = []datapath.Port{
			{Proto: "tcp", Port: c.Ports.Control},
			{Proto: "tcp", Port: c.Ports.Gossip},
			{Proto: "udp", Port: c.Ports.Gossip},
		}
		for _, port := range m.FramePorts {
			ports = append(ports, datapath.Port{Proto: "udp", Port: port})
		}
		for i := range ports {
			ports[i].At, ports[i].Link = c.Link.Addr, c.Link.Name
		}
	}
	k := x.readKernel(ports)
	k.HiddenPrograms, k.KeptByPrograms = x.programsAtPorts(f)
	k.PublishedTwice, k.MissingAddresses = x.publishedTwice(f), x.missingAddresses()
	n.readDrift(ctx, x, &k)
	r.Kernel = &k
	beside.Wait()
	k.Removals = gone
	r.Host.Links = x.hostLinks()
	return overlay.Diagnosis{
		Name: name, Version: n.Version, Member: n.Cluster != nil,
		Drift: Drift(r.Kernel), Repaired: n.Reconciler.Status().Drift, Findings: Findings(r),
	}
}

// ExamineHost is what is said where no daemon answers, and why it does not.
func ExamineHost(version, dataDir, why string) (overlay.Diagnosis, error) {
	if os.Geteuid() != 0 {
		return overlay.Diagnosis{}, overlay.Errorf(overlay.Denied,
			"%s; as root, this looks at the host without it", why)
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

// daemonProcess is a process of this host that was started as `heddle daemon`, or 0.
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

// reason is what of an error a reader needs who knows what was tried.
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
