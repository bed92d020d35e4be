package stack

import (
	"cmp"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/manifest"
)

// This file decides which networks and services a project has at each point of a rollout.

// Stage says how far the update of a service is. Each stage makes the changes that would have harmed before it.
type Stage int

const (
	Pending Stage = iota // additions
	Begun                // a new target port or endpoint mode, without which new containers would not get ready
	Serving              // ports and names from other services, once a host has a new container
	Done                 // removals, once the whole rollout has succeeded
)

// Progress describes a service that a rollout updates.
type Progress struct {
	Stage    Stage
	OwnsData bool

	Nodes      []string // on which its ports can open now
	KnowsNodes bool     // it has no others
	HasOld     bool     // containers that it replaces still run, and publish no ports themselves
	HoldsPorts bool     // an old container on another node still publishes them itself
}

// Moment is a point of a rollout. It implements apply.Planner.
type Moment struct {
	*Stack
	Initial  overlay.Definitions // before the rollout
	Progress map[string]Progress // by Compose service
	Prunes   bool                // the services that have left the file
	// IsDefined reports whether the file has a service in any profile.
	IsDefined func(service string) bool
}

// Plan returns the changes for a cluster. It starts from the existing objects, and so keeps what was set manually.
func (m Moment) Plan(c manifest.Cluster, o manifest.Options) (manifest.Plan, error) {
	rows, err := m.rows(c.Definitions)
	if err != nil {
		return manifest.Plan{}, err
	}
	m.update(rows, c.Definitions)

	var services []overlay.ServiceRequest
	for _, r := range rows.sorted() {
		if !m.isLeftOver(r, c) {
			services = append(services, r.request())
		}
	}
	return plan(m.Project, m.networks(c.Definitions), services, c, o)
}

func plan(project string, networks []overlay.NetworkSpec, services []overlay.ServiceRequest, c manifest.Cluster, o manifest.Options) (manifest.Plan, error) {
	declared, err := manifest.New(Owner(project), networks, services)
	if err != nil {
		return manifest.Plan{}, err
	}
	o.Prune, o.Replace = true, true
	p, err := declared.Plan(c, o)
	p.Warnings = nil // they advise flags of `heddle apply`
	return p, err
}

// networks keeps those that have left the file, as Compose does. A stopped container may need one.
func (m Moment) networks(d overlay.Definitions) (declared []overlay.NetworkSpec) {
	missing := map[string]Network{}
	for _, n := range m.Networks {
		missing[n.Name] = n
	}
	for _, n := range d.Networks {
		if n.Labels[overlay.LabelOwner] == Owner(m.Project) {
			n.Labels = maps.Clone(n.Labels)
			maps.Copy(n.Labels, missing[n.Name].Labels)
			declared = append(declared, n.NetworkSpec)
		}
		delete(missing, n.Name)
	}
	for _, n := range missing {
		declared = append(declared, n.newSpec())
	}
	return declared
}

// rows returns the project's services. After `heddle export` and `heddle apply`, only the label shows which they are.
func (m Moment) rows(d overlay.Definitions) (rows, error) {
	byName := map[string]string{}
	for name := range m.Services {
		byName[m.ServiceName(name)] = name
	}

	all := rows{}
	for key, s := range servicesOf(d) {
		name, isDerived := byName[s.Name], s.IsDerived()
		switch {
		case isDerived && (s.Labels[overlay.LabelOwner] == Owner(m.Project) || s.Selector[composelabel.Project] == m.Project):
			all[key] = parseRow(cmp.Or(name, s.Selector[composelabel.Service]), s)
		case s.Labels[overlay.LabelOwner] == Owner(m.Project):
			all[key] = parseRow(name, s)
		case name != "" && m.Services[name].isIn(s.Network):
			return nil, overlay.Errorf(overlay.Exists,
				"%s: cannot create service %s, because one of that name was created without this project; run `heddle service rm %[2]s`", name, key)
		}
	}
	return all, nil
}

func (s *Service) isIn(network string) bool {
	return hasKey(s.Names, network) || len(s.Ports) > 0 && s.PortNetwork == network
}

func servicesOf(d overlay.Definitions) map[rowKey]overlay.ServiceRequest {
	names := map[overlay.NetworkID]string{}
	for _, n := range d.Networks {
		names[n.ID] = n.Name
	}
	all := map[rowKey]overlay.ServiceRequest{}
	for _, s := range d.Services {
		all[rowKey{names[s.Network], s.Name}] = overlay.ServiceRequest{Network: names[s.Network], ServiceSpec: s.ServiceSpec}
	}
	return all
}

// want is what the file asks of a service in one network.
type want struct {
	mode    overlay.EndpointMode
	aliases []string
	ports   portMap
}

func (m Moment) wantIn(network, name string) want {
	s, w := m.Services[name], want{mode: overlay.ModeDNSRR}
	if s == nil {
		return w
	}
	if hasKey(s.Names, network) && s.AllowsVIP && !m.Progress[name].OwnsData {
		w.mode, w.aliases = overlay.ModeVIP, s.Names[network]
	}
	if s.PortNetwork == network {
		w.ports = byHostPort(s.Ports)
	}
	return w
}

func (m Moment) update(all rows, d overlay.Definitions) {
	wants := map[*row]want{}
	for _, name := range slices.Sorted(maps.Keys(m.Progress)) {
		m.addRows(all, name)
	}
	for _, r := range all {
		if wants[r] = m.wantIn(r.Network, r.service); m.isInactive(r) {
			wants[r] = want{ports: r.ports}
		}
	}

	taken := map[rowKey]bool{} // the DNS names that the rollout must leave alone
	for key, s := range servicesOf(d) {
		for _, name := range s.DNSNames() {
			taken[rowKey{s.Network, name}] = all[key] == nil || !all[key].aliases[name] || m.isInactive(all[key])
		}
	}

	initial, _ := m.rows(m.Initial) // Plan has reported the error
	earlier := map[string]portMap{}
	for _, r := range initial {
		if len(r.ports) > 0 {
			earlier[r.service] = r.ports
		}
	}

	sorted := all.sorted()
	for _, r := range sorted {
		progress, isUpdated := m.Progress[r.service]
		if !isUpdated || !m.Services[r.service].isIn(r.Network) {
			continue
		}
		u := rowUpdate{row: r, want: wants[r], Progress: progress, all: sorted, wants: wants}
		if before, existed := initial[r.key()]; existed && progress.Stage == Pending {
			u.holdBack(before)
		}
		if progress.HasOld && (progress.Stage == Pending || earlier[r.service] == nil) { // otherwise readiness needs them
			u.withhold(earlier[r.service])
		}
		u.setMode()
		u.setAliases(taken)
		u.setPorts()
		u.setSilence(m.Services[r.service].MayFinish)
	}
}

// isInactive reports whether a service is in another profile, and so keeps all that it has.
func (m Moment) isInactive(r *row) bool {
	return m.Services[r.service] == nil && m.IsDefined(r.service)
}

// addRows creates those that a service lacks. One in a renamed network keeps its predecessor's settings.
func (m Moment) addRows(all rows, name string) {
	s := m.Services[name]
	spec := overlay.ServiceSpec{
		Name:     m.ServiceName(name),
		Selector: map[string]string{composelabel.Project: m.Project, composelabel.Service: name, composelabel.OneOff: "False"},
	}
	for _, r := range all.sorted() {
		if r.service == name && !s.isIn(r.Network) {
			spec.Policy, spec.Health, spec.Ports = r.Policy, r.Health, r.Ports
		}
	}

	for _, network := range append(slices.Collect(maps.Keys(s.Names)), s.PortNetwork) {
		w, key := m.wantIn(network, name), rowKey{network, spec.Name}
		if isNeeded := w.mode == overlay.ModeVIP || len(w.ports) > 0; isNeeded && all[key] == nil {
			spec.Mode = w.mode
			all[key] = parseRow(name, overlay.ServiceRequest{Network: network, ServiceSpec: spec})
		}
	}
}

// isLeftOver reports whether a service has left the file or the network, and has no container there.
func (m Moment) isLeftOver(r *row, c manifest.Cluster) bool {
	s, progress := m.Services[r.service], m.Progress[r.service]
	switch {
	case !m.Prunes:
		return false
	case s == nil:
		return !m.IsDefined(r.service) && !hasBackends(r.ServiceRequest, c)
	}
	// The managers may still list the containers that this rollout has replaced.
	return progress.Stage == Done && !s.isIn(r.Network) && (progress.KnowsNodes || !hasBackends(r.ServiceRequest, c))
}

func hasBackends(s overlay.ServiceRequest, c manifest.Cluster) bool {
	i := slices.IndexFunc(c.Rows, func(n overlay.NetworkRow) bool { return n.Name == s.Network })
	return i >= 0 && slices.ContainsFunc(c.Rows[i].Endpoints, func(e overlay.Endpoint) bool {
		return s.Selects(&overlay.Record{Service: e.Service, Labels: e.Labels})
	})
}

// Ports describes how a rollout changes the published ports of a service.
type Ports struct {
	ChangedTargets []string // host ports, from which old containers are then cut off
	Added          []overlay.Publish
	FormerNetwork  string // the one that has had them, if that is another
	HasOwnNodes    bool   // the list of ingress nodes was set manually
}

// Ports compares the file with the services before the rollout.
func (m Moment) Ports() map[string]Ports {
	all, _ := m.rows(m.Initial) // Plan reports the error
	changes := map[string]Ports{}
	for name := range m.Progress {
		s, change, r := m.Services[name], Ports{}, &row{}
		for _, other := range all {
			if other.service == name && len(other.ports) > 0 && r.Network != s.PortNetwork {
				r = other
			}
		}
		if len(s.Ports) > 0 && r.Network != s.PortNetwork {
			change.FormerNetwork = r.Network
		}
		change.HasOwnNodes = len(s.Ports) > 0 && r.hasOwnNodes()

		for _, p := range s.Ports {
			port := overlay.ProtoPort{Proto: p.Proto, Port: p.Port}
			if old := r.settled(port); len(old) == 0 {
				change.Added = append(change.Added, p)
			} else if !slices.ContainsFunc(old, func(o overlay.Publish) bool { return o.Target == p.Target }) {
				change.ChangedTargets = append(change.ChangedTargets, port.String())
			}
		}
		changes[name] = change
	}
	return changes
}
