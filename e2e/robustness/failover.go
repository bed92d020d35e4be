//go:build linux

package robustness

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// connectionsPerService are likely to include one to each backend.
const connectionsPerService = 12

var failoverActions = map[string]action{
	"partition-pair": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.note(s.Host, "(is cut off from %s)", s.Value)
		b.must(b.lab.Partition(b.onSwitch(s.Host), b.onSwitch(s.Value)))
	},
	"block-vxlan":     blockPorts(lab.VXLANPort),
	"block-wireguard": blockPorts(lab.WireGuardPort, lab.SecondWireGuardPort),
	"loss": func(b *testbed, _ *model.Cluster, s model.Step) {
		const percent = 30
		b.note(s.Host, "(loses %d%% of its packets to and from the other nodes)", percent)
		b.must(b.lab.LossBetween(b.onSwitch(s.Host), b.onSwitch(nodesExcept(s.Host)...), percent))
	},
	"close-after": func(b *testbed, c *model.Cluster, s model.Step) {
		for _, network := range c.Services[s.Service].Networks {
			b.manage(c, "service", "update", network+"/"+s.Service, "--close-after", model.CloseAfter)
		}
	},
}

func blockPorts(ports ...int) action {
	return func(b *testbed, _ *model.Cluster, s model.Step) {
		b.note(s.Host, "(the UDP ports %v are blocked to and from %s)", ports, s.Value)
		b.must(b.lab.BlockPorts(b.onSwitch(s.Host), b.onSwitch(s.Value), ports...))
	}
}

// failover holds what a step's fault must lead to, apart from what the monitor checks.
type failover struct {
	balanced []target // paths that must avoid a backend
	reused   []target // the same, each with a source port that was used before the nodes reacted
	lookups  []target // of their services' backends
	doomed   []doomedConn
}

// doomedConn is an open connection that --close-after must reset.
type doomedConn struct {
	*os.File
	path model.Path
	// mustSend is set if the host cannot see the connection while it is idle.
	mustSend bool
}

// prepareFailover is called before a step, with the expectations before and after it.
func (r *run) prepareFailover(before, after model.Expectations) *failover {
	f := &failover{}
	if len(r.state.Impaired()) > 0 {
		return f
	}

	for path, e := range after {
		if path.Port != model.TCP || before[path].Promise != model.Always {
			continue
		}
		t := r.directory.locate(r.state, path)
		if len(e.Reset) > 0 {
			f.doomed = append(f.doomed, r.connectTo(t, e.Reset)...)
		}
		if len(e.Avoided) == 0 || e.Promise != model.Always {
			continue
		}
		f.balanced = append(f.balanced, t)
		if path.Route == model.VirtualIP {
			f.lookups = append(f.lookups, r.backendLookup(path, e.Avoided))
		}
	}
	return f
}

// connectTo returns a connection to one of the receivers, or none if the path prefers others.
func (r *run) connectTo(t target, receivers []string) []doomedConn {
	for range connectionsPerService {
		conn, deliveries, err := t.open(r.bed.ctx, patience)
		if err != nil {
			r.report(newConnections, "%s: %v", t.Path, err)
			return nil
		}
		if slices.Contains(receivers, deliveries[0].receiver) {
			return []doomedConn{{conn, t.Path, t.Route == model.Direct && r.state.Workloads[t.From].Kind == model.VM}}
		}
		conn.Close()
	}
	return nil
}

func (r *run) backendLookup(service model.Path, avoided []string) target {
	service.Route, service.Port = model.Lookup, ""
	t := r.directory.locate(r.state, service)
	t.question, t.answer = "tasks."+t.question, netip.Addr{}
	for _, backend := range avoided {
		t.unwanted = append(t.unwanted, r.directory.addrs[member{backend, service.Network}])
	}
	return t
}

// abandonConnections starts connections just after the fault, when some still go to the lost backend.
func (r *run) abandonConnections(f *failover) {
	const firstPort, ports = 10000, 20000 // below those of all other probes
	for _, t := range slices.Repeat(f.balanced, connectionsPerService) {
		r.abandoned++
		port := firstPort + r.abandoned%ports
		t.ports = &portCycle{first: port, last: port}
		if err := t.abandon(); err != nil {
			r.report(newConnections, "%s: %v", t.Path, err)
		}
		f.reused = append(f.reused, t)
	}
}

// abandon sends a SYN, and frees its source port.
func (t target) abandon() error {
	conn, err := t.from.dial(unix.SOCK_STREAM, t.source, t.ports, t.to)
	if err != nil {
		return err
	}
	return abort(conn)
}

// abort closes a TCP socket, after which it sends nothing but one reset.
func abort(conn *os.File) error {
	defer conn.Close()
	return unix.SetsockoptLinger(int(conn.Fd()), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
}

// checkFailover is called once new connections have recovered.
func (r *run) checkFailover(f *failover) {
	for _, t := range f.reused {
		if _, err := t.try(r.bed.ctx, patience); err != nil {
			r.report(newConnections, "%s, from the reused source port %d: %v", t.Path, t.ports.first, err)
			break
		}
	}

	end := time.Now().Add(settleTimeout)
	for _, t := range f.lookups {
		if err := cluster.Eventually(r.bed.ctx, time.Until(end), func(ctx context.Context) error {
			_, err := t.try(ctx, patience)
			return err
		}); err != nil {
			r.report(names, "%s: %v", t.Path, err)
			break
		}
	}

	var resets []check
	for _, conn := range f.doomed {
		resets = append(resets, conn.awaitReset)
	}
	if err := concurrently(r.bed.ctx, resets); err != nil {
		r.report(settings, "connections were not reset despite --close-after:\n%v", err)
	}
}

func (c doomedConn) awaitReset(context.Context) error {
	if err := c.SetDeadline(time.Now().Add(settleTimeout)); err != nil {
		return err
	}

	var err error
	if c.mustSend {
		_, err = c.WriteString("\n")
	}
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	if errors.Is(err, unix.ECONNRESET) || errors.Is(err, unix.ECONNABORTED) {
		return nil
	}
	return fmt.Errorf("%s: a blocked read returned %v", c.path, err)
}

func (f *failover) close() {
	for _, conn := range f.doomed {
		conn.Close()
	}
}
