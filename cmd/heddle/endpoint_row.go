package main

import (
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// endpointRow is an endpoint whose field names match its JSON output, so that templates use the
// same names.
type endpointRow struct {
	ID        overlay.EndpointID
	Name      string
	Node      string
	NodeID    overlay.NodeID
	Network   string
	NetworkID overlay.NetworkID
	Driver    string // of the network
	Scope     string // of the network
	IPv4      string // with the prefix length; "" if there is no address
	IPv6      string
	MAC       overlay.MAC
	State     overlay.EndpointState
	// Health is "" if there is no health check. The cause of a failure follows a colon.
	Health    string            `json:",omitempty"`
	Interface string            `json:",omitempty"`
	Namespace string            `json:",omitempty"`
	Publish   []publishRow      `json:",omitempty"` // set only on the endpoint's own node
	Aliases   []string          `json:",omitempty"`
	Service   string            `json:",omitempty"`
	Labels    map[string]string `json:",omitempty"`
	Tags      []string          `json:",omitempty"`
	Host      bool              `json:",omitempty"` // the workload is its node's host
	// IgnoredTags are those that the policy does not let the endpoint's node assign.
	IgnoredTags []string `json:",omitempty"`
	// RateIn and RateOut are the bandwidth limits. They are set only on the endpoint's own node.
	RateIn  string `json:",omitempty"`
	RateOut string `json:",omitempty"`
	// The remaining fields, except Device, are also set only there.
	BurstIn        uint64             `json:",omitempty"` // in bytes, unless it is the default
	BurstOut       uint64             `json:",omitempty"`
	AllowAddresses []netip.Addr       `json:",omitempty"`
	AllowSources   []netip.Prefix     `json:",omitempty"`
	HealthCheck    *endpointCheck     `json:",omitempty"`
	GwPriority     int                `json:",omitempty"`
	Routing        overlay.Routing    `json:",omitzero"`
	DNSServers     overlay.DNSServers `json:",omitzero"`
	DNS            bool               `json:",omitempty"`
	Container      *containerRow      `json:",omitempty"` // the container that --container follows
	VM             bool               `json:",omitempty"`
	Tap            *tapRow            `json:",omitempty"`
	Device         *endpointDevice    `json:",omitempty"`
}

// These types differ from the API's only in that their JSON keys match their field names.
type (
	containerRow struct{ Engine, ID string }
	tapRow       struct {
		Name        string
		User        uint32
		SingleQueue bool
	}
	endpointDevice struct {
		PublicKey     overlay.WireGuardKey
		Expires       time.Time `json:",omitzero"`
		LastHandshake time.Time `json:",omitzero"`
	}
)

// endpointCheck is an endpoint's own health check.
type endpointCheck struct {
	Kind              overlay.HealthKind
	Port              uint16 `json:",omitempty"`
	Path              string `json:",omitempty"`
	Command           string `json:",omitempty"`
	Interval, Timeout string
	Rise, Fall        int
}

func newEndpointCheck(h overlay.Health) *endpointCheck {
	h = h.DefaultHealth()
	if h.Kind == "" {
		return nil
	}
	return &endpointCheck{
		Kind:     h.Kind,
		Port:     h.Port,
		Path:     h.Path,
		Command:  h.Command,
		Interval: h.Interval.String(),
		Timeout:  h.Timeout.String(),
		Rise:     h.Rise,
		Fall:     h.Fall,
	}
}

// unlessZero returns a pointer to v, or nil if v is zero.
func unlessZero[T comparable](v T) *T {
	var zero T
	if v == zero {
		return nil
	}
	return &v
}

func endpointRows(all []overlay.Endpoint) []endpointRow {
	rows := make([]endpointRow, len(all))
	for i, e := range all {
		rows[i] = newEndpointRow(e)
	}
	return rows
}

func newEndpointRow(e overlay.Endpoint) endpointRow {
	return endpointRow{
		ID:        e.ID,
		Name:      e.Name,
		Node:      e.NodeName,
		NodeID:    e.Node,
		Network:   e.NetworkName,
		NetworkID: e.NetworkID,
		Driver:    e.Driver,
		Scope:     e.Scope,
		IPv4:      formatPrefix(e.IPv4),
		IPv6:      formatPrefix(e.IPv6),
		MAC:       e.MAC,
		State:     e.State,
		Health:    e.Health,
		Interface: e.Interface,
		Namespace: e.Namespace,
		Publish:   publishRows(e.Publish),
		Aliases:   e.Aliases,
		Service:   e.Service,
		Labels:    e.Labels,
		Tags:      e.Tags,
		Host:      e.Host,

		IgnoredTags:    e.IgnoredTags,
		RateIn:         formatLimit(e.Bandwidth.In),
		RateOut:        formatLimit(e.Bandwidth.Out),
		BurstIn:        e.Bandwidth.In.Burst,
		BurstOut:       e.Bandwidth.Out.Burst,
		AllowAddresses: e.Allow.Addresses,
		AllowSources:   e.Allow.Sources,
		HealthCheck:    newEndpointCheck(e.HealthCheck),
		GwPriority:     e.GwPriority,
		Routing:        e.Routing,
		DNSServers:     e.DNSServers,
		DNS:            e.DNS,
		Container:      unlessZero(containerRow(e.Container)),
		VM:             e.VM,
		Tap:            unlessZero(tapRow(e.Tap)),
		Device:         (*endpointDevice)(e.Device),
	}
}

func formatPrefix(p netip.Prefix) string {
	if !p.IsValid() {
		return ""
	}
	return p.String()
}
