package main

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// serviceRow is a service whose field names match its JSON output, so that templates use the same
// names.
type serviceRow struct {
	ID        overlay.ServiceID
	Name      string
	Network   string
	NetworkID overlay.NetworkID
	Mode      overlay.EndpointMode
	VIPs      []netip.Addr
	Aliases   []string     `json:",omitempty"`
	External  []netip.Addr `json:",omitempty"`
	Ports     []portRow
	Publish   []publishRow
	Selector  map[string]string `json:",omitempty"`
	Health    *healthRow        `json:",omitempty"`
	Labels    map[string]string `json:",omitempty"`
	Created   uint64
	Updated   uint64
	Backends  []overlay.BackendRow

	Policy      balancingRow        `json:",omitzero"`
	AllowCounts overlay.AllowCounts `json:",omitzero"`

	IngressNodes  []string `json:",omitempty"` // every node if empty
	PublishClosed bool     `json:",omitempty"` // the network is internal
}

type portRow struct {
	Name   string `json:",omitempty"`
	Proto  string
	Port   uint16
	Target uint16
}

type publishRow struct {
	Addr   netip.Addr `json:",omitzero"`
	Port   uint16     `json:",omitempty"` // zero until a port is allocated
	Target uint16
	Proto  string
	Mode   overlay.PublishMode `json:",omitempty"`
	// Count is the size of a range, which maps ports from Port onwards to ports from Target
	// onwards.
	Count uint16 `json:",omitempty"`
}

type healthRow struct {
	Kind     overlay.HealthKind
	Port     uint16 `json:",omitempty"`
	Path     string `json:",omitempty"`
	Command  string `json:",omitempty"`
	Interval string
	Timeout  string
	Rise     int
	Fall     int
}

func newServiceRow(s overlay.ServiceRow) serviceRow {
	r := serviceRow{
		ID:          s.ID,
		Name:        s.Name,
		Network:     s.Network,
		NetworkID:   s.NetworkID,
		Mode:        s.Mode,
		VIPs:        orEmpty(s.VIPs),
		Aliases:     s.Aliases,
		External:    s.External,
		Ports:       make([]portRow, len(s.Ports)),
		Publish:     publishRows(s.Publish),
		Selector:    s.Selector,
		Health:      newHealthRow(s.Health),
		Labels:      s.Labels,
		Created:     s.Created,
		Updated:     s.Updated,
		Backends:    orEmpty(s.Backends),
		Policy:      newBalancingRow(s.Policy),
		AllowCounts: s.AllowCounts,

		IngressNodes:  s.IngressNodes,
		PublishClosed: s.PublishClosed,
	}
	for i, p := range s.Ports {
		r.Ports[i] = portRow(p)
	}
	return r
}

// publishRows returns one row per port, as scripts expect. More than 256 ports are kept as ranges.
func publishRows(all []overlay.Publish) []publishRow {
	all = overlay.Singly(all)
	rows := make([]publishRow, len(all))
	for i, p := range all {
		rows[i] = publishRow(p)
	}
	return rows
}

// newHealthRow returns a health check with its defaults filled in, or nil if there is none.
func newHealthRow(h overlay.Health) *healthRow {
	if h.Kind == "" {
		return nil
	}
	h = h.DefaultHealth()
	return &healthRow{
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

// orEmpty replaces a nil slice with an empty one, so that JSON shows [] instead of null.
func orEmpty[T any](all []T) []T {
	if all == nil {
		return []T{}
	}
	return all
}

// forwardedPorts returns the PORTS cell of a service: what its virtual IPs forward.
func forwardedPorts(r serviceRow) string {
	if r.Mode != overlay.ModeVIP {
		return joinCell(r.Ports)
	}
	if len(r.Ports) == 0 {
		return "all"
	}

	var spec overlay.ServiceSpec
	for _, p := range r.Ports {
		spec.Ports = append(spec.Ports, overlay.ServicePort(p))
	}
	for _, p := range r.Publish {
		spec.Publish = append(spec.Publish, overlay.Publish(p))
	}

	var cells []string
	var implied []overlay.Publish // so that consecutive ports are shown as a range
	for i, p := range spec.VirtualPorts() {
		switch {
		case i < len(r.Ports):
			cells = append(cells, portRow(p).String())
		case p.Port == overlay.AnyPort:
			cells = append(cells, "all/"+p.Proto)
		default:
			implied = append(implied, overlay.Publish{Proto: p.Proto, Port: p.Port, Target: p.Port})
		}
	}
	for _, p := range overlay.Ranges(implied) {
		cells = append(cells, overlay.PortRange(p.Port, p.Size())+"/"+p.Proto)
	}
	return strings.Join(cells, ", ")
}

func (p portRow) String() string {
	s := strconv.Itoa(int(p.Port))
	if p.Target != p.Port {
		s += ":" + strconv.Itoa(int(p.Target))
	}
	if p.Name != "" {
		s = p.Name + ":" + s
	}
	return s + "/" + p.Proto
}

func (p publishRow) String() string {
	size := overlay.Publish(p).Size()
	s := "?"
	if p.Port != 0 {
		s = overlay.PortRange(p.Port, size)
	}
	switch {
	case p.Addr.Is6():
		s = "[" + p.Addr.String() + "]:" + s
	case p.Addr.IsValid():
		s = p.Addr.String() + ":" + s
	}

	s += "->" + overlay.PortRange(p.Target, size) + "/" + p.Proto
	if p.Mode == overlay.PublishLocal {
		s += " local"
	}
	return s
}

// formatPublished formats published ports for a table cell, merging consecutive ports into ranges.
func formatPublished(rows []publishRow) string {
	all := make([]overlay.Publish, len(rows))
	for i, p := range rows {
		all[i] = overlay.Publish(p)
	}

	var ranges []publishRow
	for _, p := range overlay.Ranges(all) {
		ranges = append(ranges, publishRow(p))
	}
	return joinCell(ranges)
}

// joinCell joins values for a table cell. It returns "-" if there are none.
func joinCell[T fmt.Stringer](all []T) string { return joinCellOr(all, "-") }

// joinCellOr is like joinCell, with another text for no values.
func joinCellOr[T fmt.Stringer](all []T, none string) string {
	s := make([]string, len(all))
	for i, v := range all {
		s[i] = v.String()
	}
	return cmp.Or(strings.Join(s, ", "), none)
}

// publishedCell returns a service's published ports for a table.
func publishedCell(r serviceRow) string {
	if r.PublishClosed {
		return formatPublished(r.Publish) + " (closed)"
	}
	isIngress := func(p publishRow) bool { return p.Mode == overlay.PublishIngress }
	if len(r.IngressNodes) > 0 && slices.ContainsFunc(r.Publish, isIngress) {
		return formatPublished(r.Publish) + " (ingress on " + overlay.Several(r.IngressNodes) + ")"
	}
	return formatPublished(r.Publish)
}
