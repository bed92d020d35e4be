//go:build linux

package daemon

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/datapath/linux/rawudp"
	"github.com/heddle-net/heddle/overlay"
)

// The pause between two probes of a NATed node's ports doubles from the first to the last.
const (
	firstProbePause = 2 * time.Second
	lastProbePause  = 15 * time.Second
	behindNATPause  = 5 * time.Minute
)

var errTranslated = errors.New("it is behind NAT")

// seekReachability has a NATed node's ports probed until they are open, and then registers its addresses.
// See docs/dev/decisions/0106.
func (m *member) seekReachability(ctx context.Context) error {
	if !m.isNATed() || m.addrs.DataPath.Is6() != m.state().Params.DataPath6 {
		return nil
	}

	var reason string
	for pause := firstProbePause; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}

		err := m.registerIfReachable(ctx)
		if err == nil || ctx.Err() != nil {
			return nil
		}
		if err.Error() != reason {
			reason = err.Error()
			m.log.Info("this node remains a NATed node", "reason", reason)
		}

		pause = min(2*pause, lastProbePause)
		if errors.Is(err, errTranslated) {
			pause = behindNATPause
		}
	}
}

// registerIfReachable replaces this node's placeholder address if every manager reaches its ports. One
// would not do, because it may be behind the same firewall.
func (m *member) registerIfReachable(ctx context.Context) error {
	state, cfg := m.state(), m.core.cfg
	r := rpc.PortsRequest{Advertise: m.addrs.Advertise, DataPath: m.addrs.DataPath}
	_, _ = rand.Read(r.Nonce[:]) // never fails
	for id, leases := range state.Leases {
		if _, participates := leases[m.nodeID()]; participates && state.Networks.At(id).Encrypted {
			r.WireGuard = true
		}
	}

	var echoes sync.WaitGroup
	defer echoes.Wait()
	for _, at := range []struct {
		addr  netip.Addr
		ports [2]uint16
	}{
		{r.Advertise, [2]uint16{cfg.GossipPort}},
		{r.DataPath, [2]uint16{state.Params.DataPathPort}},
		{r.DataPath, [2]uint16(cfg.WireGuardPorts())},
	} {
		// A raw socket gets what the firewall lets through, whether or not the port is in use.
		conn, err := rawudp.Listen(at.addr.Is6(), at.ports, rpc.ProbeMagic)
		if err != nil {
			return err
		}
		defer conn.Close()
		echoes.Go(func() { echoProbes(conn, r.Probe()) })
	}

	for _, manager := range state.Managers() {
		if err := m.probeFrom(ctx, manager, r); err != nil {
			return err
		}
	}
	_, err := m.client.UpdateSelf(ctx, rpc.Addresses{
		Control: netip.AddrPortFrom(r.Advertise, cfg.ControlPort),
		Gossip:  netip.AddrPortFrom(r.Advertise, cfg.GossipPort),
		Probed:  true,
	})
	return err
}

// echoProbes returns the datagrams that equal probe, until conn is closed.
func echoProbes(conn *rawudp.Conn, probe []byte) {
	conn.Serve(func(port int, from netip.AddrPort, payload []byte) {
		if bytes.Equal(payload, probe) {
			_ = conn.Send(port, from, 0, payload) // the manager repeats its probe
		}
	})
}

// probeFrom returns nil if a manager reaches all of this node's ports.
func (m *member) probeFrom(ctx context.Context, manager overlay.Node, r rpc.PortsRequest) error {
	reply, err := m.peers.ProbePorts(ctx, manager.ID, r)
	switch {
	case err != nil:
		return err
	case reply.BehindNAT:
		return errTranslated
	case len(reply.Blocked) == 0:
		return nil
	}

	var ports []string
	for _, b := range reply.Blocked {
		ports = append(ports, fmt.Sprintf("%s/%s", b.Addr, b.Proto))
	}
	return fmt.Errorf("manager %s cannot reach %s", manager.Name, strings.Join(ports, ", "))
}

// isNATOutdated reports whether a cluster state has made this node reachable since the member was built,
// or NATed again, as the restore of an older backup does.
func (m *member) isNATOutdated(state *overlay.ClusterState) bool {
	row, ok := state.Nodes[m.nodeID()]
	return ok && row.NATed() != m.isNATed()
}

// watchNAT asks for the member to be restarted for as long as isNATOutdated holds.
func (m *member) watchNAT(ctx context.Context) error {
	for m.watcher.Load().Await(ctx, m.isNATOutdated) == nil {
		m.membership.natChanged.Send()
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(registerInterval):
		}
	}
	return nil
}

// followNAT serves the requests of watchNAT, because a member cannot stop itself.
func (ms *membership) followNAT(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ms.natChanged:
			ms.applyNAT()
		}
	}
}

func (ms *membership) applyNAT() {
	ms.changeMu.Lock()
	defer ms.changeMu.Unlock()

	m := ms.current()
	if m == nil || !m.isNATOutdated(m.state()) {
		return
	}
	if m.watcher.Load().Save() != nil { // the next member starts from the disk; the watcher logs the error
		return
	}

	row, _ := m.self()
	m.log.Info("this node's reachability has changed; restarting on the new address", "addr", overlay.DisplayAddr(row.Control))
	ms.restart(m, m.addrs.Advertise)
}
