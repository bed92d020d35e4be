//go:build linux

package robustness

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// busyInterval is the time between the datagrams of a UDP flow.
const busyInterval = 100 * time.Millisecond

// flow is a client's socket with a fixed port, which stays open during a change of policy. With UDP, it
// keeps sending.
type flow struct {
	task
	target
	conn *os.File
}

// newFlowPorts returns a range below the ephemeral ports and one above their start. No other probe uses them.
func newFlowPorts() []*portCycle {
	return []*portCycle{{first: 600, last: 1023}, {first: 61000, last: 65535}}
}

// openFlows opens flows on the direct paths whose rules a step may change.
func (r *run) openFlows(s model.Step, before *model.Cluster) (flows []*flow) {
	changesRules := s.Event == "policy-apply" || s.Event == "declare-policy" || s.Event == "retag"
	// Without a policy, a node does not record which end has opened a flow.
	recordsCallers := before.Networks[s.Network].Policy != "" && before.Upgraded()
	if !changesRules || !recordsCallers {
		return nil
	}

	for path, e := range before.Expectations() {
		if path.Route != model.Direct || path.Network != s.Network || e.Promise != model.Always || !before.HasRule(path) {
			continue
		}
		for _, ports := range r.flowPorts {
			f := &flow{target: r.directory.locate(before, path)}
			f.ports = ports
			if err := f.open(r.bed.ctx); err != nil {
				r.report(newConnections, "%s, with a fixed port: %v", path, err)
				continue
			}
			flows = append(flows, f)
		}
	}
	return flows
}

func (f *flow) open(ctx context.Context) (err error) {
	if f.conn, _, err = f.target.open(ctx, patience); err != nil {
		return err
	}
	if f.Port == model.TCP {
		return nil
	}
	f.start(busyInterval, func(context.Context) (bool, error) {
		_, err := f.conn.WriteString("busy " + f.payload)
		return false, err
	}, nil)
	return nil
}

func (f *flow) close() {
	if f.Port == model.TCP {
		_ = abort(f.conn) // a blocked FIN would be repeated in later steps
		return
	}
	f.stop()
	f.conn.Close()
}

// checkFlows checks that each flow has ended with its rule, and still works otherwise.
func (r *run) checkFlows(flows []*flow, expected model.Expectations) {
	var checks sync.WaitGroup
	for _, f := range flows {
		e, server := expected[f.Path], r.directory.stations[f.To]
		checks.Go(func() {
			switch {
			case len(e.Allowed) == 0:
				if err := f.checkClosed(server); err != nil {
					r.report(isolation, "%s, open before the change: %v", f.Path, err)
				}
			case e.Promise == model.Always:
				if _, err := f.exchange(patience); err != nil {
					r.report(openConnections, "%s, open before the change: %v", f.Path, err)
				}
			}
		})
	}
	checks.Wait()
}

// checkClosed checks that no request arrives. With UDP, the server first sends a late reply, which the new
// rules may allow as a call.
func (f *flow) checkClosed(server *station) error {
	client, err := f.localAddr()
	if err != nil {
		return err
	}
	if f.Port == model.UDP {
		_, _ = server.udp.WriteTo([]byte("late "+f.payload), net.UDPAddrFromAddrPort(client)) // the rules may as well deny it
	}

	for range probesToSettle {
		if deliveries, _ := f.exchange(shortPatience); len(deliveries) > 0 {
			return fmt.Errorf("the flow from port %d has outlived its rule", client.Port())
		}
	}
	return nil
}

// exchange sends a message until its own echo arrives. The socket also holds the echoes of others.
func (f *flow) exchange(patience time.Duration) ([]delivery, error) {
	id, collect := f.from.inbox.expect()
	message := fmt.Sprintf("%d %s\n", id, f.payload)
	if f.Port == model.TCP {
		err := exchangeStream(f.conn, message, patience)
		return collect(), err
	}

	buf := make([]byte, len(message))
	for end := time.Now().Add(patience); time.Now().Before(end); {
		_, err := f.conn.WriteString(message)
		err = errors.Join(err, f.conn.SetReadDeadline(time.Now().Add(min(resendInterval, patience))))
		for n := 0; err == nil; {
			if n, err = f.conn.Read(buf); string(buf[:n]) == message {
				return collect(), nil
			}
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return collect(), err
		}
	}
	return collect(), fmt.Errorf("no reply within %s", patience)
}

func (f *flow) localAddr() (netip.AddrPort, error) {
	duplicate, err := net.FileConn(f.conn)
	if err != nil {
		return netip.AddrPort{}, err
	}
	defer duplicate.Close()
	return netip.ParseAddrPort(duplicate.LocalAddr().String())
}
