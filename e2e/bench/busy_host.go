//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

const (
	busyWorkloads   = 50
	busyConnections = 20_000
	busySamples     = 3
	busyChanges     = 3 // in each sample
)

// busyService is a service without clients. It has the name of its network.
type busyService struct {
	network, kind string
	ports         []map[string]any
}

// busyHost compares the CPU time that a node spends on a backend change of an unused service, with many
// other connections and with none. The node has 50 workloads in the service's network, and the connections are on
// their loopback. The first changes do not count, because the first removal lists each new workload's sockets once.
func (b *bench) busyHost(ctx context.Context) error {
	// Only the second service has its workloads track connections, whose entries outlast them.
	for _, s := range []busyService{
		{"one-port", "with --port", []map[string]any{{"proto": "tcp", "port": 80, "target": 80}}},
		{"all-ports", "without --port", nil},
	} {
		if err := b.compareBusyHost(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

func (b *bench) compareBusyHost(ctx context.Context, s busyService) error {
	clients, backends := b.c.Host(1), b.c.Host(2)
	if err := b.addUnusedService(ctx, s, clients, backends); err != nil {
		return err
	}
	sample := func(int) (float64, error) {
		cost, err := cpuPerNode(ctx, []*lab.Host{clients}, func() error { return replaceBackends(ctx, backends, s.network) })
		return cost / busyChanges, err
	}

	idle, err := repeat(busySamples, sample)
	if err != nil {
		return err
	}
	for i := range busyWorkloads {
		hangUp, err := holdConnections(clients.Path(fmt.Sprint("/run/netns/", s.network, i)), busyConnections/busyWorkloads)
		if err != nil {
			return err
		}
		defer hangUp()
	}
	busy, err := repeat(busySamples, sample)
	if err != nil {
		return err
	}

	name := "daemon CPU time per backend change of an unused service " + s.kind
	note := fmt.Sprintf("on a node with %d workloads in its network", busyWorkloads)
	b.add(result{Name: name + ", no connections", Unit: "ms", Note: note}, idle)
	b.add(result{Name: name + ", 20,000 other connections", Unit: "ms", Note: note}, busy)
	var ratios []float64
	for _, cost := range busy {
		ratios = append(ratios, cost/medianOf(idle))
	}
	b.add(result{
		Name: "CPU time per backend change on a busy host, service " + s.kind, Unit: "ratio",
		Targets: []target{atMost(median, 2)},
	}, ratios)
	return nil
}

// addUnusedService creates a service and its network, with workloads that could be its clients.
func (b *bench) addUnusedService(ctx context.Context, s busyService, clients, backends *lab.Host) error {
	if err := client(clients).createNetwork(ctx, s.network); err != nil {
		return err
	}
	spec := map[string]any{"network": s.network, "name": s.network, "mode": "vip", "ports": s.ports}
	if _, err := b.createServiceFromSpec(ctx, spec); err != nil {
		return err
	}

	apis, closeAll := persistentClients(clients, 4)
	defer closeAll()
	err := distribute(apis, busyWorkloads, func(a *api, i int) error {
		_, err := a.attach(ctx, fmt.Sprint(s.network, i), s.network)
		return err
	})
	if err != nil {
		return err
	}

	// This keeps the network on the backends' node. The first removal lists each new workload's sockets.
	if _, err := client(backends).attach(ctx, s.network+"-stays", s.network); err != nil {
		return err
	}
	return errors.Join(replaceBackends(ctx, backends, s.network), sleepUntil(ctx, time.After(settle)))
}

// replaceBackends adds a backend to the service of a network and removes it again, several times.
func replaceBackends(ctx context.Context, h *lab.Host, network string) error {
	for range busyChanges {
		_, err := client(h).attachWith(ctx, map[string]any{"name": "backend", "network": network, "service": network})
		if err != nil {
			return err
		}
		if err := client(h).detach(ctx, "backend"); err != nil {
			return err
		}
	}
	return nil
}

// holdConnections opens n connections within a namespace. A child process holds them, because one process
// may not have enough descriptors for all namespaces.
func holdConnections(netns string, n int) (hangUp func(), err error) {
	holder := exec.Command("cat")
	defer func() {
		for _, f := range holder.ExtraFiles {
			f.Close()
		}
	}()
	err = lab.InNetNS(netns, func() (err error) {
		holder.ExtraFiles, err = connectLocally(n)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to open connections in %s: %w", netns, err)
	}

	input, err := holder.StdinPipe()
	if err != nil {
		return nil, err
	}
	return func() {
		input.Close()
		_ = holder.Wait()
	}, holder.Start()
}

// connectLocally returns a listener in the calling thread's namespace, and n connections that wait in its
// queue. Closing the listener resets them.
func connectLocally(n int) (sockets []*os.File, err error) {
	open := func() (int, error) {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err == nil {
			sockets = append(sockets, os.NewFile(uintptr(fd), "socket"))
		}
		return fd, err
	}

	at := &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: flowPort}
	listener, err := open()
	if err == nil {
		err = errors.Join(unix.Bind(listener, at), unix.Listen(listener, n))
	}
	for i := 0; i < n && err == nil; i++ {
		var fd int
		if fd, err = open(); err == nil {
			err = unix.Connect(fd, at)
		}
	}
	return sockets, err
}
