package mismatch

import (
	"cmp"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// FloatingIP compares a floating IP with a request.
func FloatingIP(have overlay.FloatingRow, want overlay.FloatingAddress) (l List) {
	Value(&l, "--interface", have.Interface, want.Interface)
	Map(&l, "--node-label", have.NodeLabels, want.NodeLabels)
	return l
}

// EgressIP compares an egress IP with a request that gives its network and node by name.
func EgressIP(have overlay.EgressIPRow, want overlay.EgressIPRequest) (l List) {
	node := ""
	if !have.Floating {
		node = cmp.Or(strings.Join(have.Gateways, ", "), "a removed node")
	}

	Value(&l, "--network", have.Network, want.Network)
	Set(&l, "--address", have.Addresses, want.Addresses)
	Value(&l, "--node", node, want.Node)
	Set(&l, "--tag", have.Tags, want.Tags)
	Set(&l, "--to", have.To, want.To)
	return l
}
