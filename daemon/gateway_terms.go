//go:build linux

package daemon

import (
	"context"
	"maps"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// gatewayTermsInterval is how often a node with gateway terms compares them with its peers'.
const gatewayTermsInterval = time.Second

// restoreGatewayTerms continues with the terms of the record that was saved before a restart.
// Without them, peers would stop using this gateway until it is elected again.
func (r *nodeRecord) restoreGatewayTerms(saved overlay.Signed) {
	var old overlay.NodeRecord
	if saved.Decode(overlay.DomainNodeRecord, &old) == nil {
		r.gatewayTerms.Store(&old.GatewayTerms)
	}
}

func (r *nodeRecord) currentGatewayTerms() map[netip.Addr]uint64 {
	if terms := r.gatewayTerms.Load(); terms != nil {
		return *terms
	}
	return nil
}

// followGatewayTerms publishes the egress IPs for which this node has become the gateway.
func (r *nodeRecord) followGatewayTerms(ctx context.Context) error {
	m := r.m
	for {
		current := r.currentGatewayTerms()
		next := m.state().NextGatewayTerms(m.nodeID(), current, m.floating.Active(), m.gossip.Load().Record)
		if !maps.Equal(current, next) {
			r.gatewayTerms.Store(&next)
			r.republish()
		}

		var recheck <-chan time.Time
		if len(next) > 0 {
			recheck = time.After(gatewayTermsInterval)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-r.gatewayChanged:
		case <-recheck:
		}
	}
}
