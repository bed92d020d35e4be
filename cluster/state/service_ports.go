package state

import (
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// choosePorts checks a service's published ports for conflicts and allocates those that are
// unspecified.
func (t *tables) choosePorts(id overlay.ServiceID, spec overlay.ServiceSpec) ([]overlay.Publish, error) {
	for _, p := range spec.Publish {
		if p.Port == 0 {
			continue
		}
		if err := t.checkRequestedPort(id, p, spec.IngressNodes); err != nil {
			return nil, err
		}
	}

	ports := slices.Clone(spec.Publish)
	for i, p := range ports {
		if p.Port != 0 {
			continue
		}
		free, ok := t.freePort(id, p, ports)
		if !ok {
			return nil, overlay.Errorf(overlay.Exhausted,
				"all %s ports from %d to %d are published; specify a port outside that range",
				p.Proto, overlay.FirstDynamicPort, overlay.LastDynamicPort)
		}
		ports[i].Port = free
	}
	return ports, nil
}

// checkRequestedPort returns an error if another service, or heddle itself, uses a port of p.
func (t *tables) checkRequestedPort(id overlay.ServiceID, p overlay.Publish, nodes []string) error {
	if port, service := t.findPortConflict(id, p, nodes); service != "" {
		if len(nodes) > 0 {
			return overlay.Errorf(overlay.Exists,
				"port %d/%s is already published by service %s on some of the same nodes; choose another port, or give the services different nodes with --ingress-node",
				port, p.Proto, service)
		}
		return overlay.Errorf(overlay.Exists,
			"port %d/%s is already published by service %s; choose another port, or omit it to get a free one",
			port, p.Proto, service)
	}
	if port, use := t.nodeListener(p); use != "" {
		return overlay.Errorf(overlay.Exists,
			"cannot publish port %d/%s, on which %s; choose another port, or omit it to get a free one",
			port, p.Proto, use)
	}
	return nil
}

// freePort returns the lowest unpublished dynamic port, or the first port of such a range. own holds
// the service's other ports.
func (t *tables) freePort(id overlay.ServiceID, p overlay.Publish, own []overlay.Publish) (uint16, bool) {
	p.Mode = overlay.PublishIngress // so that the port stays free whatever the nodes of either service become
	for port := overlay.FirstDynamicPort; port+p.Size()-1 <= overlay.LastDynamicPort; port++ {
		p.Port = uint16(port)
		if _, service := t.findPortConflict(id, p, nil); service != "" || slices.ContainsFunc(own, p.Clashes) {
			continue
		}
		if _, use := t.nodeListener(p); use == "" {
			return p.Port, true
		}
	}
	return 0, false
}

// portConflict is a port that is in use. Conflicts are found in map order and end up in recorded
// errors, so the one that is reported must not depend on that order.
type portConflict struct {
	port uint16
	user string // "" if there is no conflict
}

// keepLowest records a conflict if it sorts before the current one.
func (c *portConflict) keepLowest(port uint16, user string) {
	if c.user == "" || user < c.user || (user == c.user && port < c.port) {
		*c = portConflict{port: port, user: user}
	}
}

// findPortConflict returns a conflicting port and the service that publishes it, or "" if there is
// none. nodes are the ingress nodes of the service that has p.
func (t *tables) findPortConflict(
	id overlay.ServiceID, p overlay.Publish, nodes []string,
) (port uint16, service string) {
	var conflict portConflict
	scope := overlay.PortScope{Mode: p.Mode, IngressNodes: nodes}
	consider := func(other overlay.ServiceID, mode overlay.PublishMode, port uint16) {
		if other != id && scope.Excludes(overlay.PortScope{Mode: mode, IngressNodes: t.services.rows[other].IngressNodes}) {
			conflict.keepLowest(port, t.qualifiedName(other))
		}
	}

	for i := range p.Size() {
		single := protoPort(p.Part(i, 1))
		for other, mode := range t.ports[single] {
			consider(other, mode, single.Port)
		}
	}

	for other := range t.rangeServices {
		for _, theirs := range t.services.rows[other].Publish {
			overlaps := theirs.Proto == p.Proto && theirs.Port <= p.Last() && p.Port <= theirs.Last()
			if theirs.Size() > 1 && overlaps {
				consider(other, theirs.Mode, max(theirs.Port, p.Port))
			}
		}
	}
	return conflict.port, conflict.user
}

// nodeListener returns a port of p that the nodes themselves listen on and a description of its
// use, or "" if there is none.
func (t *tables) nodeListener(p overlay.Publish) (port uint16, use string) {
	if p.Proto == "udp" && p.Has(t.Params.DataPathPort) {
		return t.Params.DataPathPort, "nodes receive VXLAN"
	}

	var conflict portConflict
	for _, n := range t.nodes.rows {
		for _, port := range []uint16{n.Gossip.Port(), n.Control.Port()} {
			// The gossip port is reserved for every protocol, and the control port only for TCP.
			isReserved := port == n.Gossip.Port() || p.Proto == "tcp"
			if isReserved && p.Has(port) {
				conflict.keepLowest(port, fmt.Sprintf("node %s answers other nodes", n.Name))
			}
		}
	}
	return conflict.port, conflict.user
}

// indexPorts adds a service's published ports to the lookup tables.
func (t *tables) indexPorts(s *overlay.Service) {
	for _, p := range s.Publish {
		if p.Size() > 1 {
			t.rangeServices[s.ID] = true
			continue
		}
		port := protoPort(p)
		if t.ports[port] == nil {
			t.ports[port] = map[overlay.ServiceID]overlay.PublishMode{}
		}
		t.ports[port][s.ID] = p.Mode
	}

	if s.Ingress() {
		t.ingressCount[s.Network]++
	}
}

// unindexPorts removes a service's published ports from the lookup tables.
func (t *tables) unindexPorts(s *overlay.Service) {
	delete(t.rangeServices, s.ID)
	for _, p := range s.Publish {
		port := protoPort(p)
		delete(t.ports[port], s.ID)
		if len(t.ports[port]) == 0 {
			delete(t.ports, port)
		}
	}

	if s.Ingress() {
		t.ingressCount[s.Network]--
		if t.ingressCount[s.Network] == 0 {
			delete(t.ingressCount, s.Network)
		}
	}
}

func protoPort(p overlay.Publish) overlay.ProtoPort {
	return overlay.ProtoPort{Proto: p.Proto, Port: p.Port}
}
