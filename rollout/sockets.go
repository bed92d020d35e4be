package rollout

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/review"
)

// This file observes who listens where.

// findHeldPorts notes the ports that an old container publishes itself, and that move to a heddle service.
func (s *service) findHeldPorts(ctx context.Context) error {
	moved := s.host.stack.Services[s.Name].Ports
	for _, c := range s.before {
		d := s.records[c.ID].Definition
		if c.Placeholder == nil && len(moved) > 0 {
			var err error
			if d, err = s.host.docker.definitionOf(ctx, c.ID); ignoreNotFound(err) != nil {
				return err
			}
		}

		for target, bindings := range field[map[string][]struct{ HostPort string }](d.HostConfig, "PortBindings") {
			_, proto, _ := strings.Cut(target, "/")
			for _, b := range bindings {
				port, _ := strconv.ParseUint(b.HostPort, 10, 16) // Docker may choose it
				if held := (overlay.Publish{Proto: proto, Port: uint16(port)}); slices.ContainsFunc(moved, held.Clashes) {
					s.heldPorts = append(s.heldPorts, held)
				}
			}
		}
	}
	return nil
}

// portUsers returns the host ports of containers, other workloads, other projects' services and, for TCP, of processes.
func (h *host) portUsers(ctx context.Context) (users []review.PortUser) {
	var running []struct {
		listedContainer
		Ports []struct {
			IP, Type   string
			PublicPort uint16
		}
	}
	_ = h.docker.get(ctx, "/containers/json", &running) // most have a listening socket too
	for _, c := range running {
		for _, p := range c.Ports {
			addr, _ := netip.ParseAddr(p.IP)
			users = append(users, review.PortUser{Name: "container " + c.name(), Publish: overlay.Publish{Addr: addr, Port: p.PublicPort, Proto: p.Type}})
		}
	}
	for _, e := range h.status.Endpoints {
		for _, p := range e.Publish {
			users = append(users, review.PortUser{Name: "workload " + e.Name, Publish: p})
		}
	}

	view, _ := h.heddle.Copy(ctx) // a lost daemon fails the other checks
	for _, row := range view.Services {
		hasBackend := slices.ContainsFunc(row.Backends, func(b overlay.BackendRow) bool { return b.NodeID == h.status.Node })
		isListed := overlay.ServiceSpec{Publish: row.Publish, IngressNodes: row.IngressNodes}.IngressOn(h.status.Name)
		for _, p := range row.Publish {
			isOpen := p.Mode == overlay.PublishLocal && hasBackend || p.Mode == overlay.PublishIngress && isListed
			if isOpen && row.Selector[composelabel.Project] != h.project.Name {
				users = append(users, review.PortUser{Name: "service " + row.Network + "/" + row.Name, Publish: p})
			}
		}
	}

	for _, at := range h.conn.Listeners(0) {
		users = append(users, review.PortUser{Name: "a process", Publish: overlay.Publish{Addr: at.Addr(), Port: at.Port(), Proto: "tcp"}})
	}
	return users
}

// noteListeners names a server that is bound to its address in only one network, as one that listens on $HOSTNAME is.
func (s *service) noteListeners(ctx context.Context) {
	if len(s.Networks) < 2 {
		return
	}
	containers, _ := s.list(ctx, s.Name) // the steps notice a lost connection
	for _, listed := range containers {
		var c struct {
			State           struct{ Pid int }
			NetworkSettings struct {
				Networks map[string]struct{ IPAddress string }
			}
		}
		if s.host.docker.get(ctx, "/containers/"+listed.ID+"/json", &c) != nil || c.State.Pid == 0 {
			continue
		}

		var networks []review.Attachment
		for _, name := range slices.Sorted(maps.Keys(c.NetworkSettings.Networks)) {
			n, _ := s.host.docker.network(ctx, name)
			addr, _ := netip.ParseAddr(c.NetworkSettings.Networks[name].IPAddress)
			networks = append(networks, review.Attachment{Network: name, Addr: addr, IsHeddle: n.Driver == "heddle"})
		}
		if text := review.CheckListeners(networks, s.host.conn.Listeners(c.State.Pid)); text != "" {
			s.host.note(fmt.Sprintf("%s: %s: note: %s", s.host.name(), s.Name, text))
			return
		}
	}
}
