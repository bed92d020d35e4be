package main

import (
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

func (fakeCluster) Addresses(context.Context) ([]overlay.FloatingRow, error) {
	return []overlay.FloatingRow{
		{Address: netip.MustParseAddr("192.168.100.150"), Node: "n1", Standby: []string{"n2", "n3"}},
		{Address: netip.MustParseAddr("2001:db8::50"), Problems: map[string]string{"n1": "eth1: down", "n2": "eth1: down"}},
	}, nil
}

func (fakeCluster) CreateAddress(_ context.Context, a overlay.FloatingAddress) (overlay.FloatingRow, error) {
	return overlay.FloatingRow{Address: a.Address, Node: "n1"}, nil
}

func (fakeCluster) RemoveAddress(context.Context, string) error { return nil }
