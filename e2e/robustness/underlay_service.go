//go:build linux

package robustness

import (
	"context"
	"fmt"
	"net/netip"
	"os"

	"github.com/heddle-net/heddle/e2e/robustness/model"
	"github.com/heddle-net/heddle/e2e/robustness/underlay"
)

// underlayService is in both networks. Its backends are the nodes' first workloads.
const underlayService = "web"

var underlayPayloads = map[string]string{encryptedNetwork: secretPayload, plainNetwork: publicPayload}

func underlayVIP(network string) netip.Addr {
	return netip.MustParseAddr(model.Subnets[network] + ".0.250")
}

// heldPath identifies a connection between the first workloads of two nodes.
type heldPath struct {
	pair    underlay.Pair
	network string
	route   model.Route
}

func (r *underlayRun) works(p underlay.Pair, network string) bool {
	if network == plainNetwork {
		return r.world.WorksUnencrypted(p[0], p[1])
	}
	return r.world.Works(p[0], p[1])
}

func (w *workload) tcpTarget(to netip.Addr, payload string) target {
	return target{
		Path: model.Path{Port: model.TCP}, from: w.station,
		to: netip.AddrPortFrom(to, portNumbers[model.TCP]), payload: payload,
	}
}

// serviceChecks require that all of a node's new connections succeed, whichever peers it has lost. It
// always has a backend of its own.
func (r *underlayRun) serviceChecks(n *underlay.Node) (checks []check) {
	for network, payload := range underlayPayloads {
		w := r.workloads[slot{n, network, true}]
		if w == nil {
			continue
		}
		checks = append(checks, func(ctx context.Context) error {
			for range connectionsPerService {
				if _, err := w.tcpTarget(underlayVIP(network), payload).try(ctx, underlayPatience); err != nil {
					return fmt.Errorf("%s cannot use the service: %w", w.name, err)
				}
			}
			return nil
		})
	}
	return checks
}

// useConnections requires that the open connections of each working pair have survived, even if the
// pair did not work in between. It opens those that are missing.
func (r *underlayRun) useConnections() {
	for network := range underlayPayloads {
		for _, p := range r.world.Pairs() {
			if r.works(p, network) {
				r.bed.do(func() error { return r.useConnection(heldPath{p, network, model.Direct}) })
				r.bed.do(func() error { return r.useConnection(heldPath{p, network, model.VirtualIP}) })
			}
		}
	}
}

func (r *underlayRun) useConnection(p heldPath) error {
	from, to := r.workloads[slot{p.pair[0], p.network, true}], r.workloads[slot{p.pair[1], p.network, true}]
	payload := underlayPayloads[p.network]
	if conn := r.held[p]; conn != nil {
		if err := exchangeStream(conn, payload+"\n", 2*patience); err != nil {
			return fmt.Errorf("the open connection from %s to %s (%s) broke: %w", from.name, to.name, p.route, err)
		}
		return nil
	}

	addr := to.ip
	if p.route == model.VirtualIP {
		addr = underlayVIP(p.network)
	}
	r.bed.await(fmt.Sprintf("%s connects to %s (%s)", from.name, to.name, p.route), func(ctx context.Context) (err error) {
		r.held[p], err = from.tcpTarget(addr, payload).openTo(ctx, to.name)
		return err
	})
	return r.bed.err
}

// openTo opens a connection, and fails unless it leads to the receiver.
func (t target) openTo(ctx context.Context, receiver string) (*os.File, error) {
	conn, deliveries, err := t.open(ctx, underlayPatience)
	if err != nil {
		return nil, err
	}
	if got := deliveries[0].receiver; got != receiver {
		conn.Close()
		return nil, fmt.Errorf("it reached %s", got)
	}
	return conn, nil
}
