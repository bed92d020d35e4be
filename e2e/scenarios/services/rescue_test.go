//go:build linux

package services

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// No attempt fails when a backend's host is cut off, under a policy. The sockets that have moved still name
// that backend, but outlast its resets, its removal and a restart of the daemon.
func TestNoAttemptFailsAtACut(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2, Lab: lab.Config{IPv6: true}})
	c := closeAfterService(env, env.Host(1), env.Host(2), nil)
	live := env.Host(3)
	toLive := c.startEcho(live, "survivor", "--service", "shop")
	env.ApplyPolicy("net", "[[allow]]\nfrom = ['*']\nto = ['*']\nports = ['8080/tcp']\n", c.near, c.far, live)
	bystanders, doomed := c.connect(c.near, "client", toLive...), c.connect(c.near, "client", c.direct...)

	env.Must(env.Cut(c.far))
	all := c.dialAtOnce(slices.Repeat(c.vips, 30))
	env.Sh(c.near, "ip netns exec client nft list table inet heddle-moves")
	all = append(all, bystanders...)
	c.wantOpen(all)

	c.wantRead(doomed, syscall.ECONNRESET)
	env.WaitForOutput(c.near, []string{"events", "--since", "10m", "--until", "0s"}, "connections=2")
	c.wantOpen(all)

	env.Must(env.Lab.Join(c.far))
	doomed = c.connect(c.near, "client", c.direct...)
	c.wantOpen(all)
	env.RunFinalChecks() // later, the removed node is tearing down its workloads

	env.Must(env.Cut(c.far))
	env.Heddle(c.near, "node", "rm", "--force", c.far.Name())
	c.wantRead(doomed, syscall.ECONNRESET, syscall.ECONNABORTED)
	env.StopDaemons(c.near)
	env.StartDaemons(c.near)
	c.wantOpen(all)

	env.Heddle(live, "detach", "survivor")
	c.wantRead(all[:len(all)-len(bystanders)], syscall.ECONNRESET, syscall.ECONNABORTED)
	env.Must(env.Lab.Join(c.far))
}

// dialAtOnce makes one attempt of five seconds to connect the client to each address.
func (c closeAfterEnv) dialAtOnce(addrs []netip.AddrPort) []net.Conn {
	c.T.Helper()
	all, errs := make([]net.Conn, len(addrs)), make([]error, len(addrs))
	var attempts sync.WaitGroup
	for i, to := range addrs {
		attempts.Go(func() {
			errs[i] = c.inside(c.near, "client", func() (err error) {
				if all[i], err = (&net.Dialer{KeepAlive: -1, Timeout: 5 * time.Second}).Dial("tcp", to.String()); err == nil {
					c.T.Cleanup(func() { all[i].Close() })
				}
				return err
			})
		})
	}
	attempts.Wait()
	c.Must(errors.Join(errs...))
	return all
}
