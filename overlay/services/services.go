// Package services determines the backends of each service, and which of them receive new
// connections.
//
// It does no I/O. DNS, virtual IPs and published ports are all derived from its results. The
// subpackages cover health checks, the connections to failed backends, Traefik routes and Prometheus
// targets.
package services

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/health"
	"github.com/heddle-net/heddle/overlay/terms"
)

// Input is a node's view of one network.
type Input struct {
	Services  []overlay.Service
	Index     *Index            // of Services; reuse it while they are unchanged; built if nil
	Records   []*overlay.Record // one per live endpoint; each is examined for every Input
	Claims    []*overlay.Claim  // more endpoints, sorted; only changes are examined, and those of Self are ignored
	Nodes     map[overlay.NodeID]overlay.Node
	Suspended map[overlay.NodeID]time.Time        // when each unreachable node was suspended
	Impaired  map[overlay.NodeID]overlay.DataPath // see ImpairedIn
	Self      overlay.NodeID
	Policy    *overlay.NetworkPolicy // may be nil
	// Now is zero while Records may be incomplete. Backends found then are not new, so they get no
	// slow start.
	Now time.Time
}

// Service is a service with its backends. It is immutable.
type Service struct {
	overlay.Service
	Backends []Backend // sorted by endpoint ID
}

// Inactive says for each backend that receives no new connections why that is so.
func (s *Service) Inactive(nodeName func(overlay.NodeID) string) []string {
	return s.describe(nodeName, func(b Backend) bool { return !b.Active })
}

// LastResorts says for each backend that is in use as a last resort what is wrong with it.
func (s *Service) LastResorts(nodeName func(overlay.NodeID) string) []string {
	return s.describe(nodeName, Backend.IsLastResort)
}

func (s *Service) describe(nodeName func(overlay.NodeID) string, include func(Backend) bool) (reasons []string) {
	for _, b := range s.Backends {
		if !include(b) {
			continue
		}
		text := fmt.Sprintf("%s on %s is %s", b.Workload, nodeName(b.Node), terms.BackendState.Text(string(b.Reason)))
		if b.Detail != "" {
			text += " (" + b.Detail + ")"
		}
		reasons = append(reasons, text)
	}
	return reasons
}

// Backend is an endpoint that belongs to a service.
type Backend struct {
	Endpoint overlay.EndpointID
	Workload string
	Node     overlay.NodeID
	IPs      []netip.Addr

	Rank   Rank
	Active bool      // it is in DNS and receives new connections
	Reason Reason    // why it should not receive them, or ""
	Detail string    // the cause that its node reported
	Since  time.Time // when its node was suspended, or else its health last changed; zero if unknown

	candidate     Candidate
	local, inZone bool // it is on this node; it is in this node's zone
	stepsLeft     int  // remaining slow start steps
}

// LastBackend names a backend that a service has, or the last that it had. Nodes store it.
type LastBackend struct {
	Workload string `json:"workload"`
	Node     string `json:"node"`
}

// Reason is why a backend is not active, or is used only as a last resort.
type Reason string

const (
	Starting  Reason = "starting"  // its health checks have not passed yet
	Unhealthy Reason = "unhealthy" // its health checks fail
	Leaving   Reason = "leaving"   // it is being detached or stopped; established connections continue
	Draining  Reason = "draining"  // its node is draining; established connections continue
	Drained   Reason = "drained"   // it was taken out of service; established connections continue
	Suspended Reason = "suspended" // its node is unreachable, or the data path to it is impaired
	CutOff    Reason = "cut off"   // the policy allows clients to reach only other backends
)

// KeepsFlows reports whether established flows of a protocol stay with the backend. Connections do
// for as long as it exists, because neither a failed check nor an unreachable daemon shows that they
// are broken. A UDP flow has no end, so it moves to another backend instead.
func (b Backend) KeepsFlows(proto string) bool {
	inGracePeriod := b.Reason == Leaving && b.Detail != overlay.DetailDrained
	isFinishing := (inGracePeriod || b.Reason == Draining) && !b.Unreachable()
	return proto != "udp" || b.Active || isFinishing
}

// backend returns the Backend for a record, without what depends on its service.
func (in Input) backend(r *overlay.Record) Backend {
	state, detail := overlay.SplitHealth(health.Actual(r.Health))
	b := Backend{
		Endpoint: r.Endpoint,
		Workload: r.Workload,
		Node:     r.Owner,
		IPs:      r.IPs,
		Detail:   detail,
	}
	if r.Since != 0 {
		b.Since = time.Unix(r.Since, 0)
	}

	node, known := in.Nodes[r.Owner]
	zone := node.Labels[overlay.ZoneLabel]
	b.local = r.Owner == in.Self
	b.inZone = zone != "" && zone == in.Nodes[in.Self].Labels[overlay.ZoneLabel]

	suspendedSince, suspended := in.Suspended[r.Owner]
	path := in.Impaired[r.Owner]
	switch {
	case state == overlay.HealthOutOfService:
		b.Reason = Drained
	case state == overlay.HealthLeaving:
		b.Reason = Leaving
	case known && node.Availability == overlay.Drain:
		b.Reason = Draining
	case state == overlay.HealthUnhealthy:
		b.Reason = Unhealthy
	case state == overlay.HealthStarting:
		b.Reason = Starting
	case path.Impaired():
		b.Reason, b.Detail, b.Since = Suspended, path.Reason(), path.Since
	case suspended:
		b.Reason = Suspended
		b.Since = suspendedSince
	}
	b.candidate = Candidate{
		Health: health.Parse(r.Health), DataPath: path.State,
		Unreachable: suspended, Drained: node.Availability == overlay.Drain,
	}
	return b
}

func (b Backend) equal(other Backend) bool {
	return b.Endpoint == other.Endpoint &&
		b.Workload == other.Workload &&
		b.Node == other.Node &&
		b.candidate == other.candidate &&
		b.Rank == other.Rank &&
		b.Active == other.Active &&
		b.Reason == other.Reason &&
		b.inZone == other.inZone &&
		b.stepsLeft == other.stepsLeft &&
		b.Detail == other.Detail &&
		b.Since.Equal(other.Since) &&
		slices.Equal(b.IPs, other.IPs)
}
