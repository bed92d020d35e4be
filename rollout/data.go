package rollout

import (
	"context"
	"fmt"
	"maps"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/hostconn"
	"github.com/heddle-net/heddle/rollout/plan"
)

// This file keeps a service on the hosts that have its data.

// checkData checks each host on which a service does not run yet.
func (r *rollout) checkData(ctx context.Context, instances []*service) error {
	first := instances[0]
	wanted, hosts := first.wanted(), r.placements[first.Name].all
	if wanted.Replicas == 0 {
		return nil
	}

	isPinned := r.fileNamesHosts && wanted.OwnsData()
	if _, isInherited := first.Hosts(); isPinned && isInherited && len(hosts) > 1 && !wanted.IsGlobal {
		return &Refusal{ // package review chooses the host
			error: fmt.Errorf(
				"%s: cannot run it on all %d hosts, because each would have its own copy of %s; give it a list of its own in x-heddle.hosts",
				first.Name, len(hosts), describeStorage(wanted)),
		}
	}

	var planned []plan.Copy
	for _, s := range instances {
		var err error
		switch {
		case len(s.steps) == 0 || s.wasRunning():
		case len(s.before) == 0:
			err = s.checkFirstStart(ctx, planned)
			planned = append(planned, plan.Copy{Host: s.host.name()})
		case isPinned:
			err = s.checkReturn()
		}
		if err != nil {
			return s.wrap(err)
		}
	}
	return nil
}

func describeStorage(s plan.Service) string {
	return strings.ReplaceAll(strings.Join(s.Writable, " and "), compose.AnonymousCaveat, "")
}

// hostsWithData returns the hosts that have a container of the service, or else one with its data, if any.
func hostsWithData(ctx context.Context, instances []*service) (names []string) {
	for _, s := range instances {
		if len(s.before) > 0 {
			names = append(names, s.host.address.Name())
		}
	}
	for _, s := range instances {
		hasData := func(source string) bool { return s.host.contentOf(ctx, source) == hostconn.SomeData }
		if names == nil && len(instances) > 1 && slices.ContainsFunc(s.OwnStorage(), hasData) {
			names = []string{s.host.address.Name()}
		}
	}
	return names
}

// isListed reports whether a host is one of the service's. h is nil for one without a connection.
func (s *service) isListed(h *host) bool {
	return h != nil && slices.Contains(s.host.placements[s.Name].all, h.address)
}

// checkReturn refuses to start a stopped container on old data while the service runs on another host.
func (s *service) checkReturn() error {
	placed := s.host.placements[s.Name]
	for _, c := range s.host.sightings() {
		mayBeListed := s.isListed(c.host) || c.host == nil && len(placed.targeted) < len(placed.all)
		if c.Service == s.Name && c.isRunning && !mayBeListed {
			return plan.ErrMove(c.Host)
		}
	}
	return nil
}

// checkFirstStart gathers the facts for plan.FirstStart. planned are the hosts that precede this one.
func (s *service) checkFirstStart(ctx context.Context, planned []plan.Copy) error {
	r, wanted := s.host.rollout, s.wanted()
	if wanted.OwnsData() {
		if err := r.connectToAll(ctx); err != nil {
			return fmt.Errorf("cannot check whether another host has its data: %w; if that host is gone, restore the data here, and remove the host from x-heddle", err)
		}
	}

	facts := plan.FirstStart{Service: wanted, Storage: describeStorage(wanted), IsPlaced: r.fileNamesHosts}
	if r.isViewPartial {
		facts.Unseen = "the cluster's other hosts"
	}
	for _, c := range r.sightings() {
		if c.Service == s.Name {
			facts.Copies = append(facts.Copies, plan.Copy{Host: c.Host, IsRunning: c.isRunning, IsUnlisted: !s.isListed(c.host)})
		} else if c.host == nil {
			facts.Unseen = c.Host + ", which also runs this project,"
		}
	}
	facts.Copies = append(facts.Copies, planned...)
	if len(wanted.Writable) > 0 {
		facts.Namesake = s.findNamesake(ctx)
	}

	for _, source := range slices.Sorted(maps.Values(s.Mounted())) {
		stores, isOwn := s.usesElsewhere(ctx, source), slices.Contains(s.OwnStorage(), source)
		if len(stores) == 0 && (facts.Unseen == "" || !isOwn) {
			continue
		}
		content := s.host.contentOf(ctx, source)
		if content == hostconn.SomeData && isOwn {
			facts.Unseen = ""
		}
		for _, store := range stores {
			if store.IsEmptyHere = content == hostconn.NoData; content != hostconn.SomeData {
				facts.Stores = append(facts.Stores, store)
			}
		}
	}

	text, refusal := facts.Judge()
	if text != "" {
		isSecondCopy := !r.fileNamesHosts && len(facts.Copies) > 0
		r.risks = append(r.risks, risk{subject: s.host.name() + ": " + s.Name, text: text, isProgress: isSecondCopy})
	}
	return refusal
}

// usesElsewhere returns the other hosts on which a volume or path is written, or may have the service's data.
func (s *service) usesElsewhere(ctx context.Context, source string) (stores []plan.Store) {
	r := s.host.rollout
	for _, name := range slices.Sorted(maps.Keys(r.project.Services)) {
		other, hosts := r.project.Services[name], r.placements[name].all
		writes := other.Replicas() > 0 && slices.Contains(slices.Collect(maps.Values(other.Storage())), source)
		if writes && len(hosts) > 0 && !slices.Contains(hosts, s.host.address) {
			stores = append(stores, plan.Store{Source: source, Host: hostNames(hosts), Writer: name})
		}
	}

	if !slices.Contains(slices.Collect(maps.Values(s.Storage())), source) {
		return stores
	}
	isOwn := slices.Contains(s.OwnStorage(), source)
	for _, h := range r.hosts {
		if h != s.host && h.contentOf(ctx, source) != hostconn.NoData {
			stores = append(stores, plan.Store{Source: source, Host: h.name(), IsUnlisted: isOwn && !s.isListed(h)})
		}
	}
	return stores
}

// findNamesake describes a workload outside the project that has one of the service's names in one of its
// networks, or returns "". Only Docker knows those that are stopped or on a bridge.
func (s *service) findNamesake(ctx context.Context) string {
	describe := func(name, host, network string, labels map[string]string) string {
		if project := labels[composelabel.Project]; project != "" {
			name += " of project " + project
		}
		return fmt.Sprintf("%s on %s in network %s", name, host, network)
	}

	names := s.NetworkNames()
	for _, e := range s.host.strangers {
		isShared := func(name string) bool { return name == e.Name || name == e.Service || slices.Contains(e.Aliases, name) }
		isInReach := e.Scope != string(overlay.ScopeNode) || e.Node == s.host.status.Node
		if isInReach && slices.ContainsFunc(names[e.NetworkName], isShared) {
			return describe(e.Name, e.NodeName, e.NetworkName, e.Labels)
		}
	}

	others, _ := s.host.docker.list(ctx, composelabel.Service+"="+s.Name, composelabel.OneOff+"=False") // the start would fail too
	for _, c := range others {
		for network := range c.NetworkSettings.Networks {
			if names[network] != nil {
				return describe(c.name(), s.host.name(), network, c.Labels)
			}
		}
	}
	return ""
}

// contentOf examines a volume or a path, once.
func (h *host) contentOf(ctx context.Context, source string) hostconn.Content {
	if _, isKnown := h.contents[source]; !isKnown {
		h.contents[source] = h.readContent(ctx, source)
	}
	return h.contents[source]
}

func (h *host) readContent(ctx context.Context, source string) hostconn.Content {
	if path.IsAbs(source) {
		return h.conn.ContentOf(source)
	}

	var volume struct {
		Driver, Mountpoint string
		Options            map[string]string
	}
	switch err := h.docker.get(ctx, "/volumes/"+url.PathEscape(source), &volume); {
	case isNotFound(err):
		return hostconn.NoData
	case err != nil || volume.Driver != "local" || len(volume.Options) > 0: // it is mounted only while in use
		return hostconn.Unknown
	}
	return h.conn.ContentOf(volume.Mountpoint)
}
