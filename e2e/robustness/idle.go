//go:build linux

package robustness

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// idleConn is a connection that sends nothing after its first message. A session cannot stand in for it,
// because its next message would provoke the reset that the nodes must send.
type idleConn struct {
	model.IdleConnection
	sockets [2]*os.File // nil once closed
}

// openIdle gives each working TCP path its idle connections.
func (r *run) openIdle() {
	if len(r.state.Impaired()) > 0 {
		return
	}
	intact := map[model.Path]int{}
	for _, k := range r.idle {
		if k.IsIntact() {
			intact[k.Path]++
		}
	}

	for path, w := range r.monitor.watchers {
		if path.Port != model.TCP || path.Route == model.Outbound || w.enforced.Promise != model.Always {
			continue
		}
		for range connectionsFor(path, w.enforced) - intact[path] {
			client, deliveries, err := w.target.open(r.bed.ctx, patience)
			if err != nil {
				r.report(newConnections, "%s: %v", path, err)
				return
			}

			// With a copy of the socket, the station's Close sends nothing, so neither end can end the other.
			accepted := deliveries[0].conn.(*net.TCPConn)
			server, err := accepted.File()
			r.bed.must(errors.Join(err, accepted.SetKeepAlive(false)))
			r.idle = append(r.idle, &idleConn{r.state.Connect(path, deliveries[0].receiver), [2]*os.File{client, server}})
		}
	}
}

func (r *run) followIdle(s model.Step, before, during, after *model.Cluster) {
	r.dropIdle(func(k *idleConn) bool {
		k.IdleConnection = k.Follow(s, before, during, after)
		return k.Abandoned
	})
}

func (r *run) dropIdle(match func(*idleConn) bool) {
	r.idle = slices.DeleteFunc(r.idle, func(k *idleConn) bool {
		if !match(k) {
			return false
		}
		for _, socket := range k.sockets {
			if socket != nil {
				socket.Close()
			}
		}
		return true
	})
}

// hangUp closes the sockets that go in one of these ways.
func (r *run) hangUp(exits ...model.Exit) {
	for _, k := range r.idle {
		for i, socket := range k.sockets {
			if socket == nil || !slices.Contains(exits, k.Ends[i].Exit) {
				continue
			}
			if k.Ends[i].Exit == model.Vanishes { // in repair mode, a socket closes without a FIN or a reset
				r.bed.must(control(socket, func(fd int) error { return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_REPAIR, 1) }))
			}
			socket.Close()
			k.sockets[i] = nil
		}
	}
}

// checkIdle compares both ends of each idle connection with the model, once a step has settled.
func (r *run) checkIdle() {
	deadline := time.Now().Add(settleTimeout)
	r.dropIdle(func(k *idleConn) bool {
		fates, isFinal := r.state.Fates(k.IdleConnection)
		for i, fate := range fates {
			end := fmt.Sprintf("%s, idle to %s: the %s", k.Path, k.Ends[1].Name, [2]string{"client", "server"}[i])
			if fate == model.MustSurvive && r.hasEnded(k.sockets[i]) {
				r.report(openConnections, "%s got EOF or a reset", end)
				isFinal = true
			}
			if fate != model.MustEnd {
				continue
			}
			if err := cluster.Eventually(r.bed.ctx, time.Until(deadline), func(context.Context) error {
				if !r.hasEnded(k.sockets[i]) {
					return errors.New("still waits")
				}
				return nil
			}); err != nil {
				r.report(deadConnections, "%s got neither EOF nor a reset in %s", end, settleTimeout)
			}
		}
		return isFinal
	})
}

// hasEnded reports whether a read would return. The station may already have consumed the socket's error.
func (r *run) hasEnded(socket *os.File) (ended bool) {
	r.bed.must(control(socket, func(fd int) error {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		ended = err == nil && info.State != unix.BPF_TCP_ESTABLISHED
		return err
	}))
	return ended
}

// control avoids File.Fd, which would also make the station's copy of the socket blocking.
func control(socket *os.File, fn func(fd int) error) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	var failure error
	err = raw.Control(func(fd uintptr) { failure = fn(int(fd)) })
	return errors.Join(err, failure)
}
