package rollout

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay/manifest"
	"github.com/heddle-net/heddle/rollout/plan"
	"github.com/heddle-net/heddle/rollout/stack"
)

// This file prints the plan. It has no values, which may be secrets.

func (r *rollout) printScope() {
	var files, hosts []string
	for _, f := range r.project.Files {
		files = append(files, f.Path)
	}
	for _, h := range r.targets() {
		if h.SSH == "" {
			hosts = append(hosts, "this host")
		} else {
			hosts = append(hosts, h.Name())
		}
	}
	r.Note(fmt.Sprintf("plan: project %s, from %s, on %s", r.project.Name, strings.Join(files, ", "), strings.Join(hosts, ", ")))
}

func (r *rollout) printChanges(ctx context.Context, definitions []manifest.Change) {
	anyChanges := len(definitions) > 0
	for _, change := range definitions {
		r.Note("plan: " + stack.Describe(change))
	}
	r.printDerived(anyChanges)

	for _, selected := range r.project.Selected {
		for _, s := range r.instances[selected.Name] {
			if change := s.summary(ctx); change != "" {
				r.Note(fmt.Sprintf("plan: %s on %s: %s", s.Name, s.host.name(), change))
				if len(s.sent) > 0 && s.creates() {
					r.Note(fmt.Sprintf("plan: %s on %s: send %s", s.Name, s.host.name(), strings.Join(s.sentNames(), ", ")))
				}
				anyChanges = true
			}
		}
	}
	if !anyChanges {
		r.Note("plan: no changes")
	}
}

// printDerived names what new containers get that the file does not give them. A plain update does not repeat that.
func (r *rollout) printDerived(changesDefinitions bool) {
	isNews := func(s *service) bool { return s.creates() && (changesDefinitions || len(s.before) == 0) }
	var restarting, labeled, listening []string
	for _, c := range r.project.Selected {
		if r.stack == nil || !slices.ContainsFunc(r.instances[c.Name], isNews) {
			continue
		}
		if r.stack.Services[c.Name].GetsRestart {
			restarting = append(restarting, c.Name)
		}
		if len(c.Deploy.Labels) > 0 {
			labeled = append(labeled, c.Name)
		}
		if len(r.stack.Services[c.Name].Ports) > 0 {
			listening = append(listening, c.Name)
		}
	}

	for _, line := range []struct {
		names []string
		text  string
	}{
		{restarting, "restart unless stopped"}, {labeled, "apply deploy.labels"}, {listening, "a container is ready once it listens on one of its ports"},
	} {
		if len(line.names) > 0 {
			r.Note(fmt.Sprintf("plan: %s: %s", strings.Join(line.names, ", "), line.text))
		}
	}
}

// summary says what happens to the service, or returns "".
func (s *service) summary(ctx context.Context) string {
	changed := slices.IndexFunc(s.before, func(c container) bool { return c.Change != "" })
	switch {
	case len(s.steps) == 0 && s.mayGetImage:
		return "replace if its image changes"
	case len(s.steps) == 0:
		return ""
	case len(s.before) == 0:
		return "create"
	case s.Replicas() == 0:
		return "remove"
	case changed >= 0 && s.plans(plan.Recreate) && s.wasRunning():
		return "replace, stop-first (" + s.differences(ctx, s.before[changed]) + ")"
	case changed >= 0:
		return "replace (" + s.differences(ctx, s.before[changed]) + ")"
	case s.wasMidway:
		return "finish an interrupted rollout"
	case len(s.before) != s.Replicas():
		return fmt.Sprintf("scale from %d to %d", len(s.before), s.Replicas())
	case s.plans(plan.Restart):
		return "restart"
	}
	return "start or activate its existing containers"
}

// differences names the keys in which the file differs from a container.
func (s *service) differences(ctx context.Context, c container) string {
	var keys []string
	if c.imageID != s.image.ID || c.image != s.Image && c.image != c.imageID {
		keys = append(keys, "image")
	}

	d := &s.host.docker
	if actual, err := d.definitionOf(ctx, c.ID); err == nil {
		var image struct{ Config settings }
		_ = d.get(ctx, "/images/"+c.imageID+"/json", &image) // it may be gone
		keys = append(keys, differingKeys(s.Settings, actual, image.Config)...)
		keys = append(keys, s.differingAttachments(actual)...)
	}

	if c.Change != "new settings" && c.Change != "new image" {
		keys = append(keys, c.Change)
	}
	for _, parent := range s.Parents() {
		if p := s.host.service(parent.Name); p != nil && p.isReplaced && !slices.Contains(keys, "new "+p.Name) {
			keys = append(keys, "new "+p.Name)
		}
	}
	if len(keys) == 0 {
		return "other settings"
	}
	return strings.Join(keys, ", ")
}
