//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// natSites is a lab with two public hosts, which can relay, and two hosts behind home routers.
type natSites struct {
	*lab.Lab
	wan *lab.Router // nil if there is no delay
	// path leads from one NATed host to the other, and public between the public hosts.
	path, public netPath
}

// The hosts of natSites.
const (
	relay1 = iota + 1
	relay2
	homeA
	homeB
	routerA
	routerB
)

// natSystem is an overlay network under test.
type natSystem struct {
	name  string
	start func(ctx context.Context, roundTrip time.Duration) (*natSites, error)
}

func newNATSites(l *lab.Lab, roundTrip time.Duration) (*natSites, error) {
	s := &natSites{Lab: l}
	err := errors.Join(l.NAT(lab.HomeNAT, l.Host(routerA), l.Host(homeA)), l.NAT(lab.HomeNAT, l.Host(routerB), l.Host(homeB)))
	if err == nil && roundTrip > 0 {
		if s.wan, err = l.Route(false); err == nil {
			s.wan.SetRoundTrip(roundTrip)
		}
	}
	return s, err
}

func (s *natSites) close() error {
	if s.wan != nil {
		s.wan.Close()
	}
	return s.Close()
}

// cutDirect drops everything between the two homes.
func (s *natSites) cutDirect(ctx context.Context) error {
	return s.Host(routerA).Run(ctx, "nft", fmt.Sprintf(
		"add table ip cut; add chain ip cut forward { type filter hook forward priority 0; }; add rule ip cut forward ip saddr %[1]s drop; add rule ip cut forward ip daddr %[1]s drop",
		s.Host(routerB).Addr()))
}

func (s *natSites) restoreDirect(ctx context.Context) error {
	return s.Host(routerA).Run(ctx, "nft", "delete table ip cut")
}

// heddleBehindNAT returns a cluster whose last attach has just returned.
func heddleBehindNAT(ctx context.Context, roundTrip time.Duration) (s *natSites, err error) {
	c, err := newHosts(ctx, "nat", cluster.Config{Managers: 1, Workers: 1, Spare: 4})
	if err != nil {
		return nil, err
	}
	if s, err = newNATSites(c.Lab, roundTrip); err == nil {
		err = s.formCluster(ctx, c)
	}
	if err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

func (s *natSites) formCluster(ctx context.Context, c *cluster.Cluster) error {
	if err := c.Form(ctx); err != nil {
		return err
	}
	token, err := c.Do(ctx, c.Host(relay1), "token", "create", "worker", "-q")
	if err != nil {
		return err
	}
	for _, i := range []int{homeA, homeB} {
		if _, err := c.Do(ctx, c.Host(i), "join", c.Host(relay1).Addr().String(), "--token", strings.TrimSpace(token)); err != nil {
			return err
		}
	}
	if _, err := c.Do(ctx, c.Host(relay1), "network", "create", "sealed", "--encrypted"); err != nil {
		return err
	}
	addrs := map[int]netip.Addr{}
	for _, i := range []int{relay1, relay2, homeA, homeB} {
		e, err := client(c.Host(i)).attach(ctx, "flow", "sealed")
		if err != nil {
			return err
		}
		addrs[i] = e.IPv4.Addr()
	}
	between := func(from, to int, name string) netPath {
		return netPath{
			from: c.Host(from).Path("/run/netns/flow"), to: c.Host(to).Path("/run/netns/flow"),
			addr: map[family]netip.Addr{ipv4: addrs[to]}, userspace: true, name: name,
		}
	}
	s.path, s.public = between(homeA, homeB, "heddle"), between(relay1, relay2, "the same network without NAT")
	return nil
}

// nebulaBehindNAT returns Nebula hosts that have reached their lighthouses, but not each other.
func nebulaBehindNAT(ctx context.Context, roundTrip time.Duration) (s *natSites, err error) {
	l, err := lab.New(ctx, "nebula-nat", lab.Config{Hosts: routerB})
	if err != nil {
		return nil, err
	}
	if s, err = newNATSites(l, roundTrip); err == nil {
		err = s.startNebula(ctx)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("failed to start Nebula: %w", err), s.close())
	}
	return s, nil
}

func (s *natSites) startNebula(ctx context.Context) error {
	const certificates = `cd "$1"; nebula-cert ca -name bench; for i in 1 2 3 4; do nebula-cert sign -name n$i -ip 10.202.0.$i/24; done`
	if err := s.Host(relay1).Run(ctx, "sh", "-ec", certificates, "sh", s.Dir()); err != nil {
		return err
	}
	for i := relay1; i <= homeB; i++ {
		h, role := s.Host(i), nebulaLighthouse
		if i >= homeA {
			role = fmt.Sprintf(nebulaHome, s.Host(relay1).Addr(), s.Host(relay2).Addr())
		}
		file := filepath.Join(s.Dir(), h.Name()+".yml")
		if err := os.WriteFile(file, fmt.Appendf(nil, nebulaNATConfig, s.Dir(), h.Name(), role), 0o600); err != nil {
			return err
		}
		if _, err := h.Start(lab.Command{Args: []string{"setsid", "nebula", "-config", file}}); err != nil {
			return err
		}
	}
	s.path = netPath{
		from: s.Host(homeA).Path("/proc/1/ns/net"), to: s.Host(homeB).Path("/proc/1/ns/net"),
		addr: map[family]netip.Addr{ipv4: netip.MustParseAddr("10.202.0.4")}, userspace: true, name: "Nebula",
	}
	return cluster.Eventually(ctx, 30*time.Second, func(ctx context.Context) error {
		const ping = "for i in 1 2; do ping -c1 -W1 -Inebula0 10.202.0.$i; done"
		return errors.Join(s.Host(homeA).Run(ctx, "sh", "-ec", ping), s.Host(homeB).Run(ctx, "sh", "-ec", ping))
	})
}

// Nebula has its default timers, and the MTU that heddle uses with NATed nodes.
const (
	nebulaNATConfig = `
pki: {ca: "%[1]s/ca.crt", cert: "%[1]s/%[2]s.crt", key: "%[1]s/%[2]s.key"}
listen: {host: 0.0.0.0, port: 4242, read_buffer: 7340032, write_buffer: 7340032}
tun: {dev: nebula0, mtu: 1280}
punchy: {punch: true, respond: true}
firewall:
  outbound: [{port: any, proto: any, host: any}]
  inbound: [{port: any, proto: any, host: any}]
%[3]s
`
	nebulaLighthouse = `lighthouse: {am_lighthouse: true}
relay: {am_relay: true}`
	nebulaHome = `static_host_map: {"10.202.0.1": ["%s:4242"], "10.202.0.2": ["%s:4242"]}
lighthouse: {hosts: [10.202.0.1, 10.202.0.2]}
relay: {relays: [10.202.0.1, 10.202.0.2]}`
)
