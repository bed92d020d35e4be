package main

import (
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

func (fakeCluster) EgressIPs(context.Context) ([]overlay.EgressIPRow, error) {
	return []overlay.EgressIPRow{
		{
			Name: "partner", Network: "blue", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.50")}, Tags: []string{"billing"},
			To: []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24")}, Floating: true, Gateways: []string{"n1"},
		},
		{Name: "cloud", Network: "blue", Gateways: []string{"n2"}, Problem: "node n2 is down"},
	}, nil
}

func (f fakeCluster) EgressIP(ctx context.Context, name string) (overlay.EgressIPRow, error) {
	rows, _ := f.EgressIPs(ctx)
	return overlay.Find("egress IP", name, rows, func(r overlay.EgressIPRow) (string, string) { return "", r.Name })
}

func (f fakeCluster) CreateEgressIP(ctx context.Context, r overlay.EgressIPRequest) (overlay.EgressIPRow, error) {
	return f.EgressIP(ctx, r.Name)
}

func (fakeCluster) RemoveEgressIP(context.Context, string) error { return nil }
