package rollout

import (
	"context"
	"fmt"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/internal/rollout/compose"
	"github.com/heddle-net/heddle/internal/rollout/hostconn"
)

// This file keeps a service on the hosts that have its data.

// checkData looks at a service whose storage only one container may use.
func (r *rollout) checkData(ctx context.Context, instances []*service) error {
	first := instances[0]
	wanted, hosts := first.wanted(), r.placements[first.Name].all
	if !wanted.OwnsData() || wanted.Replicas == 0 {
		return nil
	}
	storage := strings.ReplaceAll(strings.Join(wanted.Writable, " and "), compose.AnonymousCaveat, "")

	if _, isInherited := first.Hosts(); r.fileNamesHosts && isInherited && len(hosts) > 1 {
		return &Refusal{
			Service: first.Name, Line: fmt.Sprintf("x-heddle: {hosts: [%s]}", suggestHosts(instances)),
			error: fmt.Errorf(
				"%s: cannot run it on all %d hosts, because each would have its own copy of %s; give it a list of its own in x-heddle.hosts",
				first.Name, len(hosts), storage),
		}
	}
	if r.fileNamesHosts {
		return r.checkMove(ctx, instances)
	}

	others := slices.DeleteFunc(r.sightings(), func(c sighting) bool { return c.Service != first.Name })
	for _, s := range instances {
		if len(s.before) == 0 && len(others) > 0 && !wanted.IsJob {
			s.say("warning: this starts a second copy under the same name as that on %s, but with separate data in %s; unless it replicates its data, keep it on one host with x-heddle.hosts",
				others[0].Host, storage)
		}
		others = append(others, sighting{Replica: Replica{Host: s.host.name()}})
	}
	return nil
}

// suggestHosts returns, in YAML, the hosts that have a container of the service, or else the first.
func suggestHosts(instances []*service) string {
	holders := slices.DeleteFunc(slices.Clone(instances), func(s *service) bool { return len(s.before) == 0 })
	if len(holders) == 0 {
		holders = instances[:1]
	}
	var names []string
	for _, s := range holders {
		name := s.host.address.Name()
		if strings.Contains(name, ":") {
			name = strconv.Quote(name)
		}
		names = append(names, name)
	}
	return strings.Join(names, ", ")
}

// checkMove refuses to start a service on one host while another, which is no longer its own, has its data.
func (r *rollout) checkMove(ctx context.Context, instances []*service) error {
	i := slices.IndexFunc(instances, func(s *service) bool { return len(s.steps) > 0 && !s.wasRunning() })
	if i < 0 {
		return nil
	}
	s := instances[i]
	isFirstStart := len(s.before) == 0
	if isFirstStart {
		if err := r.connectToAll(ctx); err != nil {
			return s.wrap(fmt.Errorf("cannot check whether another host has its data: %w; if that host is gone, remove it from x-heddle", err))
		}
	}

	own := r.placements[s.Name].all
	containers := slices.DeleteFunc(r.sightings(), func(c sighting) bool { return c.Service != s.Name })
	for _, c := range containers {
		isOwn := c.host != nil && slices.Contains(own, c.host.address)
		mayBeOwn := c.host == nil && !isFirstStart && len(instances) < len(own)
		if !isOwn && !mayBeOwn && (c.isRunning || isFirstStart && !s.wanted().IsJob) {
			return s.wrap(fmt.Errorf(
				"cannot move it here from %[1]s, which has its data; add %[1]s to its x-heddle.hosts, or run `docker compose rm --stop %[2]s` there and copy the data",
				c.Host, s.Name))
		}
	}
	if len(containers) > 0 {
		return nil
	}
	return s.wrap(s.checkDataLeftBehind(ctx))
}

// checkDataLeftBehind finds the data of a service that has no container anywhere.
func (s *service) checkDataLeftBehind(ctx context.Context) error {
	own := s.host.placements[s.Name].all
	for _, source := range s.OwnStorage() {
		if s.host.contentOf(ctx, source) != hostconn.NoData {
			continue
		}
		for _, h := range s.host.hosts {
			if !slices.Contains(own, h.address) && h.contentOf(ctx, source) != hostconn.NoData {
				return fmt.Errorf("cannot move it here from %s, which has its data in %s; copy that to this host, or delete it there to start empty", h.name(), source)
			}
		}
	}
	return nil
}

// contentOf examines a volume or a path.
func (h *host) contentOf(ctx context.Context, source string) hostconn.Content {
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
