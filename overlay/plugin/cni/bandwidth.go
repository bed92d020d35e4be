package cni

import (
	"math"

	"github.com/heddle-net/heddle/overlay"
)

// bandwidth is the argument of the bandwidth capability. Rates are in bits per second and bursts in
// bits. Ingress is the traffic to the container.
type bandwidth struct {
	IngressRate, IngressBurst uint64
	EgressRate, EgressBurst   uint64
}

func (b bandwidth) update() overlay.BandwidthUpdate {
	return overlay.BandwidthUpdate{
		In:  limit(b.IngressRate, b.IngressBurst),
		Out: limit(b.EgressRate, b.EgressBurst),
	}
}

func limit(rate, burst uint64) *overlay.Limit {
	if rate == 0 {
		return nil
	}
	// A burst is mandatory, so runtimes pass the largest 32-bit number if the user chose none.
	if burst >= math.MaxInt32 {
		burst = 0
	}
	return &overlay.Limit{Rate: overlay.Rate(rate), Burst: burst / 8}
}
