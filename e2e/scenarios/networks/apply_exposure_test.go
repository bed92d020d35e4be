//go:build linux

package networks

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Each of several files keeps a client out in another way. No datagram gets in while the nodes
// change from one to another, or while the backend's node has missed a change or catches up with it.
//
//heddle:tier core
func TestApplyExposesNothingInBetween(t *testing.T) {
	harness.Parallel(t)
	const (
		service   = "[[service]]\nname = 'admin'\nnetwork = 'net'\n"
		published = service + "publish = '9100:80/udp'\n"
		denyAll   = "[[policy]]\nnetwork = 'net'\nmode = 'enforce'\n"
		allowAll  = denyAll + "[[policy.allow]]\nfrom = ['outside']\nto = ['*']\n"

		byPolicy    = published + denyAll
		byAllowlist = published + "allow-from = '192.0.2.0/24'\n" + allowAll
		unpublished = service + allowAll
		newNetwork  = "[[network]]\nname = 'new'\n[[service]]\nname = 'web'\nnetwork = 'new'\npublish = '9200:80'\n"
	)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	manager, worker, client := env.Host(1), env.Host(2), env.Host(3)
	apply := func(file string, informed ...*lab.Host) {
		t.Helper()
		env.WriteFile(manager, "/run/net.toml", file)
		env.Heddle(manager, "apply", "/run/net.toml")
		for _, h := range informed { // an attach returns once the node has applied its plan
			env.Heddle(h, "attach", "on-"+h.Name(), "--network", "net")
		}
	}
	env.Heddle(manager, "network", "create", "net")
	apply(unpublished, manager, worker)
	env.Heddle(worker, "attach", "backend", "--network", "net", "--service", "admin")
	received := countDatagrams(env, worker, "backend", ":80")
	sendDatagrams(env, client, netip.AddrPortFrom(manager.Addr(), 9100), netip.AddrPortFrom(worker.Addr(), 9100))

	for _, file := range []string{
		byPolicy, unpublished, byAllowlist, byPolicy, byAllowlist, unpublished, byPolicy, byAllowlist + newNetwork,
	} {
		apply(file, manager, worker)
		if n := received.Swap(0); n > 0 {
			t.Errorf("%d datagrams arrived during the change to:\n%s", n, file)
		}
	}

	for _, file := range []string{byPolicy, unpublished, byPolicy, byAllowlist, byPolicy, unpublished, byAllowlist} {
		env.Must(worker.KillDaemon())
		apply(file)
		env.Must(worker.StartDaemon())
		env.AwaitRecovered(worker)
		apply(file, worker)
		if n := received.Swap(0); n > 0 {
			t.Errorf("%d datagrams arrived while a starting daemon changed to:\n%s", n, file)
		}
	}

	env.AwaitShell(worker, "nft list table inet heddle-ingress | grep 9100")
	env.Must(worker.StopDaemon())
	apply(byPolicy, manager)
	if n := received.Swap(0); n > 0 {
		t.Errorf("%d datagrams arrived while only the ingress node had the new policy", n)
	}

	apply(published+allowAll, manager)
	env.WaitFor(testenv.Timeout, "datagrams arrive once a file allows them", func(context.Context) error {
		if received.Load() == 0 {
			return fmt.Errorf("none came through %s", manager.Name())
		}
		return nil
	})
	env.Must(worker.StartDaemon())
}

// countDatagrams counts what a workload receives on a UDP address until the test ends.
func countDatagrams(env harness.Env, h *lab.Host, workload, address string) *atomic.Int64 {
	var conn net.PacketConn
	env.Must(lab.InNetNS(harness.NetnsPath(h, workload), func() (err error) {
		conn, err = net.ListenPacket("udp4", address)
		return err
	}))
	env.T.Cleanup(func() { conn.Close() })

	var count atomic.Int64
	go func() {
		for {
			if _, _, err := conn.ReadFrom(make([]byte, 1)); err != nil {
				return
			}
			count.Add(1)
		}
	}()
	return &count
}

// sendDatagrams sends a datagram to each destination every millisecond until the test ends.
func sendDatagrams(env harness.Env, h *lab.Host, destinations ...netip.AddrPort) {
	var conn *net.UDPConn
	env.Must(lab.InNetNS(h.Path("/proc/1/ns/net"), func() (err error) {
		conn, err = net.ListenUDP("udp4", nil)
		return err
	}))

	var sending sync.WaitGroup
	env.T.Cleanup(sending.Wait)
	sending.Go(func() {
		defer conn.Close()
		for tick := time.Tick(time.Millisecond); env.T.Context().Err() == nil; <-tick {
			for _, to := range destinations {
				_, _ = conn.WriteToUDPAddrPort([]byte("?"), to)
			}
		}
	})
}
