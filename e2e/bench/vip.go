//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// vip compares traffic to a VIP with direct traffic in a network that has no services.
func (b *bench) vip(ctx context.Context) error {
	if err := client(b.c.Host(1)).createNetwork(ctx, "direct"); err != nil {
		return err
	}
	direct, err := b.attachPair(ctx, "direct", "plain", "")
	if err != nil {
		return err
	}
	if err := client(b.c.Host(1)).createNetwork(
		ctx, "vips", "10.211.0.0/16", "fd00:211::/64",
	); err != nil {
		return err
	}
	viaVIP, err := b.attachPair(ctx, "vips", "flow", "flow")
	if err != nil {
		return err
	}
	if viaVIP.via, err = b.createService(ctx, "vips", "flow", nil); err != nil {
		return err
	}
	if err := awaitVIPs(ctx, b.c.Host(1), "flow", viaVIP.via[ipv4]); err != nil {
		return err
	}
	for _, k := range []struct {
		name, unit string
		open       func(netPath, family) (flow, error)
		want       target
		time       bool // compare durations instead of rates
	}{
		{tcp, "Gbit/s", netPath.tcpStream, atLeast(median, 0.95), false},
		{"one-byte TCP connections", "1,000/s", netPath.tcpConnections, atLeast(median, 0.85), false},
		{"TCP round-trip time", "us", netPath.tcpRoundTrips, atMost(median, 1.12), true},
	} {
		for _, f := range []family{ipv4, ipv6} {
			r, err := interleave(ctx, pairs, func() (flow, error) { return k.open(viaVIP, f) },
				func() (flow, error) { return k.open(direct, f) })
			if err != nil {
				return fmt.Errorf("%s over %s: %w", k.name, f, err)
			}
			ours, ratios := r.measured, r.ratios()
			if k.time {
				for i := range ratios {
					ratios[i], ours[i] = 1/ratios[i], 1000/ours[i]
				}
			}
			low, high := medianInterval(ratios)
			name := fmt.Sprintf("%s over %s to a VIP", k.name, f)
			b.add(result{
				Name: name + ", relative to direct traffic", Unit: "ratio", Targets: []target{k.want},
				Interval: []float64{low, high},
				Note: fmt.Sprintf("interleaved pairs; 95%% CI of the median %.3f to %.3f",
					low, high),
			}, ratios)
			b.add(result{Name: name, Unit: k.unit}, ours)
		}
	}
	return b.vipPackets(ctx, direct)
}

// vipPackets compares UDP to a VIP, which uses DNAT rules, with direct UDP. It uses a separate
// network because those rules would slow TCP down too.
func (b *bench) vipPackets(ctx context.Context, direct netPath) error {
	if err := client(b.c.Host(1)).createNetwork(ctx, "packets"); err != nil {
		return err
	}
	viaVIP, err := b.attachPair(ctx, "packets", "datagrams", "packets")
	if err != nil {
		return err
	}
	viaVIP.via, err = b.createServiceFromSpec(ctx, map[string]any{
		"network": "packets", "name": "packets", "mode": "vip",
		"ports": []map[string]any{
			{"proto": "udp", "port": flowPort, "target": flowPort},
			{"proto": "tcp", "port": flowPort, "target": flowPort},
		},
	})
	if err != nil {
		return err
	}
	if err := awaitVIPs(ctx, b.c.Host(1), "datagrams", viaVIP.via[ipv4]); err != nil {
		return err
	}
	r, err := interleave(ctx, pairs, func() (flow, error) { return viaVIP.udpBurst(ipv4) },
		func() (flow, error) { return direct.udpBurst(ipv4) })
	if err != nil {
		return err
	}
	name := udp + " over IPv4 to a VIP, relative to direct traffic"
	b.add(result{Name: name, Unit: "ratio", Note: "interleaved pairs"}, r.ratios())
	return nil
}

// attachPair attaches a workload on each of the first two hosts. The second is a backend of
// service, if that is not empty.
func (b *bench) attachPair(ctx context.Context, network, name, service string) (w netPath, err error) {
	w.addr = map[family]netip.Addr{}
	for i, end := range []*string{&w.from, &w.to} {
		h := b.c.Host(1 + i)
		request := map[string]any{"name": name, "network": network}
		if i == 1 && service != "" {
			request["service"] = service
		}
		e, err := client(h).attachWith(ctx, request)
		if err != nil {
			return w, err
		}
		*end = h.Path("/run/netns/" + name)
		w.addr[ipv4], w.addr[ipv6] = e.IPv4.Addr(), e.IPv6.Addr()
	}
	return w, nil
}

// createService creates a service and returns its VIPs.
func (b *bench) createService(
	ctx context.Context, network, name string, selector map[string]string,
) (map[family]netip.Addr, error) {
	spec := map[string]any{
		"network": network, "name": name, "mode": "vip", "selector": selector,
		"ports": []map[string]any{{"proto": "tcp", "port": flowPort, "target": flowPort}},
	}
	return b.createServiceFromSpec(ctx, spec)
}

func (b *bench) createServiceFromSpec(ctx context.Context, spec map[string]any) (map[family]netip.Addr, error) {
	raw, err := client(b.c.Host(1)).Call(ctx, http.MethodPost, "/v1/services", spec)
	if err != nil {
		return nil, err
	}
	var row struct{ VIPs []netip.Addr }
	if err := json.Unmarshal(raw, &row); err != nil || len(row.VIPs) != 2 {
		return nil, fmt.Errorf("unexpected response for service %s: %s: %w", spec["name"], raw, err)
	}
	return map[family]netip.Addr{ipv4: row.VIPs[0], ipv6: row.VIPs[1]}, nil
}

const (
	requestsPerRun = 300 // requests in a run
	connsPerRun    = 100 // connections in a run
)

// tcpRoundTrips opens a TCP connection for one-byte requests and responses.
func (w netPath) tcpRoundTrips(f family) (flow, error) {
	return w.open(f, unix.SOCK_STREAM, func(out, in int) (rate float64, err error) {
		err = <-pinned(cores()[0], func() error {
			b, start := make([]byte, 1), time.Now()
			for range requestsPerRun {
				for _, ends := range [][2]int{{out, in}, {in, out}} {
					if err := ignoringEINTR(func() error {
						_, err := unix.Write(ends[0], b)
						return err
					}); err != nil {
						return fmt.Errorf("write: %w", err)
					}
					if err := ignoringEINTR(func() error {
						_, err := unix.Read(ends[1], b)
						return err
					}); err != nil {
						return fmt.Errorf("read: %w", err)
					}
				}
			}
			rate = requestsPerRun / time.Since(start).Seconds() / 1000
			return nil
		})
		return rate, err
	})
}

// tcpConnections opens a listener. Each run opens connections to it and sends one byte on each.
func (w netPath) tcpConnections(f family) (flow, error) {
	to := w.to
	listener, at, err := listenIn(to, w.addr[f])
	if err != nil {
		return flow{}, err
	}
	if via := w.via[f]; via.IsValid() {
		at = sockaddr(via)
	}
	out, err := unix.Dup(listener) // flow.close closes two descriptors
	return flow{
		out, listener, func(_, in int) (float64, error) { return connectAll(w.from, in, at) },
	}, err
}

func listenIn(ns string, addr netip.Addr) (fd int, at unix.Sockaddr, err error) {
	at = sockaddr(addr)
	if fd, err = socketIn(ns, domainOf(addr), unix.SOCK_STREAM); err != nil {
		return 0, nil, err
	}
	return fd, at, errors.Join(unix.Bind(fd, at), unix.Listen(fd, 16))
}

func connectAll(from string, listener int, at unix.Sockaddr) (rate float64, err error) {
	domain := unix.AF_INET
	if _, six := at.(*unix.SockaddrInet6); six {
		domain = unix.AF_INET6
	}
	var fds []int
	defer func() {
		for _, fd := range fds {
			unix.Close(fd)
		}
	}()
	for range connsPerRun {
		fd, err := socketIn(from, domain, unix.SOCK_STREAM)
		if err != nil {
			return 0, err
		}
		fds = append(fds, fd)
	}
	err = <-pinned(cores()[0], func() error {
		b, start := make([]byte, 1), time.Now()
		for _, out := range fds {
			in := 0
			err := ignoringEINTR(func() error { return unix.Connect(out, at) })
			// An interrupted connect continues in the background.
			if err != nil && err != unix.EALREADY && err != unix.EISCONN {
				return fmt.Errorf("connect: %w", err)
			}
			if err := ignoringEINTR(func() (err error) {
				in, _, err = unix.Accept4(listener, unix.SOCK_CLOEXEC)
				return err
			}); err != nil {
				return fmt.Errorf("accept: %w", err)
			}
			err = ignoringEINTR(func() error { _, err := unix.Write(out, b); return err })
			if err == nil {
				err = ignoringEINTR(func() error { _, err := unix.Read(in, b); return err })
			}
			unix.Close(in)
			if err != nil {
				return err
			}
		}
		rate = connsPerRun / time.Since(start).Seconds() / 1000
		return nil
	})
	return rate, err
}

// ignoringEINTR retries call while it fails with EINTR.
func ignoringEINTR(call func() error) error {
	for {
		if err := call(); err != unix.EINTR {
			return err
		}
	}
}

// vipClients is the number of workloads on the first host that watch for backend changes.
const vipClients = 10

// backendChanges measures how soon adding or removing a backend takes effect in all workloads of
// another node, with 10 and with 1,000 services of 10 backends each.
func (b *bench) backendChanges(ctx context.Context) error {
	local, remote := client(b.c.Host(1)), client(b.c.Host(2))
	if err := local.createNetwork(ctx, "changes", "10.213.0.0/16", "fd00:213::/64"); err != nil {
		return err
	}
	changing, err := b.createService(ctx, "changes", "changing", nil)
	if err != nil {
		return err
	}
	checkers, end, err := b.vipCheckers(ctx, changing[ipv4])
	defer end()
	if err != nil {
		return err
	}
	for i := range 10 {
		if _, err := remote.attachWith(ctx, map[string]any{
			"name": fmt.Sprint("behind", i), "network": "changes",
			"labels": map[string]string{"tier": "all"},
		}); err != nil {
			return err
		}
	}
	medians := map[string][]float64{}
	var created []netip.Addr
	for _, services := range []int{10, 1000} {
		for len(created) < services {
			vips, err := b.createService(ctx, "changes", fmt.Sprint("many", len(created)),
				map[string]string{"tier": "all"})
			if err != nil {
				return err
			}
			created = append(created, vips[ipv4])
		}
		added, removed, err := b.toggleBackend(ctx, checkers, created)
		if err != nil {
			return err
		}
		for name, s := range map[string][]float64{"attached": added, "detached": removed} {
			f := result{
				Name: fmt.Sprintf("backend %s → effective in %d workloads on another node, %d services", name, vipClients, services), Unit: "ms",
			}
			f.summarize(s)
			medians[name] = append(medians[name], f.Median)
			f.Targets = []target{atMost(median, 50)}
			if name == "detached" {
				f.Targets = append(f.Targets, atMost(statMax, 100))
			}
			b.add(f, s)
		}
	}
	for name, m := range medians {
		b.add(result{
			Name: "backend " + name + ": time with 1,000 services relative to 10",
			Unit: "ratio", Targets: []target{atMost(median, 1.3)},
		}, []float64{m[1] / m[0]})
	}
	return nil
}

// vipCheckers attaches the clients and returns a vipChecker for each.
func (b *bench) vipCheckers(ctx context.Context, vip netip.Addr) (all []vipChecker, end func(), err error) {
	end = func() {
		for _, a := range all {
			a.close()
		}
	}
	for i := range vipClients {
		name := fmt.Sprint("client", i)
		if _, err := client(b.c.Host(1)).attach(ctx, name, "changes"); err != nil {
			return all, end, err
		}
		a, err := newVIPChecker(b.c.Host(1), name, vip, flowPort)
		if err != nil {
			return all, end, err
		}
		all = append(all, a)
	}
	return all, end, nil
}

// toggleBackend repeatedly attaches and detaches a backend, and returns the times until all clients
// saw each change. It first waits until the VIPs in created are programmed.
func (b *bench) toggleBackend(
	ctx context.Context, checkers []vipChecker, created []netip.Addr,
) (added, removed []float64, err error) {
	for i := range vipClients {
		if err := awaitVIPs(ctx, b.c.Host(1), fmt.Sprint("client", i), created...); err != nil {
			return nil, nil, err
		}
	}
	remote := client(b.c.Host(2))
	measure := func(hasBackend bool, step func() error) (float64, error) {
		start, done := time.Now(), make(chan error, 1)
		go func() { done <- step() }()
		last, err := awaitBackend(checkers, hasBackend)
		return ms(last.Sub(start)), errors.Join(err, <-done)
	}
	for range max(10, b.n/2) {
		in, err := measure(true, func() error {
			_, err := remote.attachWith(ctx,
				map[string]any{"name": "one", "network": "changes", "service": "changing"})
			return err
		})
		if err != nil {
			return nil, nil, err
		}
		// Wait until the new workload's own VIPs are loaded.
		if err := awaitVIPs(ctx, b.c.Host(2), "one", created...); err != nil {
			return nil, nil, err
		}
		out, err := measure(false, func() error { return remote.detach(ctx, "one") })
		if err != nil {
			return nil, nil, err
		}
		added, removed = append(added, in), append(removed, out)
	}
	return added, removed, nil
}
