package rollout

import (
	"archive/tar"
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/hostconn"
	"github.com/heddle-net/heddle/rollout/plan"
)

func (h *host) examine(ctx context.Context) error {
	if err := cmp.Or(h.findContainers(ctx), h.findImages(ctx), h.findFormerNetworks(ctx)); err != nil {
		return err
	}
	return h.compare(ctx)
}

// compare finds out how the file differs from the containers on the host. Compose decides, except for
// what it overlooks or cannot know yet.
func (h *host) compare(ctx context.Context) error {
	listed := map[*service][]dockerContainer{}
	counts := map[string]int{}
	var placeholders []string
	for _, c := range h.found {
		if c.Labels[composelabel.ConfigHash] == placeholderHash {
			placeholders = append(placeholders, c.ID)
		}
	}
	for _, s := range h.services {
		containers, err := s.list(ctx, s.Name)
		if err = cmp.Or(err, s.findFiles(ctx)); err != nil {
			return err
		}
		listed[s] = slices.DeleteFunc(containers, dockerContainer.isPlaceholder)
		if n := len(listed[s]); n > 0 && s.evidentChange() == "" {
			counts[s.Name] = n
			if s.ContainerName != "" { // Compose refuses to scale it
				counts[s.Name] = 1
			}
		}
	}

	verdicts, err := h.askCompose(ctx, counts, placeholders)
	if err != nil {
		return err
	}
	for _, s := range h.services {
		for _, c := range listed[s] {
			if s.changes[c.ID], err = s.changeOf(ctx, c, verdicts); err != nil {
				return err
			}
		}
	}
	return nil
}

func (h *host) askCompose(ctx context.Context, counts map[string]int, hidden []string) (verdicts compose.Verdicts, err error) {
	if len(counts) == 0 {
		return nil, nil
	}
	edits := h.mountEdits()
	if h.stack != nil {
		edits = append(edits, h.stack.Simulated(h.networks)...)
	}
	cli, err := h.project.With(edits)
	if err != nil {
		return nil, err
	}
	err = h.conn.WithFilter(hostconn.Filter{Hidden: slices.Concat(hidden, h.formerNetworks)}, func(address string) (err error) {
		verdicts, err = cli.At(address).DryRun(ctx, counts)
		return err
	})
	return verdicts, err
}

// evidentChange returns a change for which Compose's dry run would fail.
func (s *service) evidentChange() string {
	if s.image.ID == "" {
		return "new image"
	}
	for _, parent := range s.Parents() {
		isParent := func(c listedContainer) bool {
			return c.Labels[composelabel.Service] == parent.Name && c.Labels[composelabel.ConfigHash] != placeholderHash
		}
		if !slices.ContainsFunc(s.host.found, isParent) {
			return "new " + parent.Name
		}
	}
	return ""
}

func (s *service) changeOf(ctx context.Context, c dockerContainer, verdicts compose.Verdicts) (string, error) {
	isReplaced, isJudged := verdicts[c.Name]
	switch {
	case s.evidentChange() != "":
		return s.evidentChange(), nil
	case isReplaced && c.Image != s.image.ID:
		return "new image", nil
	case isReplaced:
		return "new settings", nil
	case s.host.Recreate && (!s.wanted().IsJob || slices.Contains(s.host.Services, s.Name)): // a migration may not be safe to repeat
		return "--force-recreate", nil
	case !isJudged && s.hasKeptRunning(ctx, c):
		return "", fmt.Errorf("cannot tell from `docker compose --dry-run up` whether %s has changed; use a supported version of Compose", c.Name)
	}

	// Compose 5 compares only the networks that exist, and only for a running container.
	for key := range s.Networks {
		name := s.host.project.Networks[key].Name
		if _, isConnected := c.NetworkSettings.Networks[name]; !isConnected {
			return "new network " + name, nil
		}
	}
	for _, name := range s.host.formerNames { // connectOldContainers may have given it the new one too
		if _, isConnected := c.NetworkSettings.Networks[name]; isConnected && s.host.stack != nil {
			return "old network " + name, nil
		}
	}
	return s.changedFile(ctx, c)
}

func (s *service) hasKeptRunning(ctx context.Context, c dockerContainer) bool {
	now, err := s.host.docker.inspect(ctx, c.ID)
	return err == nil && now.State.Status == plan.Running && now.State.StartedAt.Equal(c.State.StartedAt)
}

// changedFile compares the configs, the secrets and the sent mounts, of which Compose compares only the names.
func (s *service) changedFile(ctx context.Context, c dockerContainer) (string, error) {
	files := s.Files()
	for _, target := range s.sentMounts() {
		files = append(files, s.sent[target].File)
	}
	for _, f := range files {
		isCurrent, err := s.hasFile(ctx, c, f)
		if err != nil {
			return "", fmt.Errorf("failed to read %s in %s: %w", f.Target, c.Name, err)
		}
		if !isCurrent {
			return "new " + f.Target, nil
		}
	}
	return "", nil
}

func (s *service) hasFile(ctx context.Context, c dockerContainer, f compose.File) (bool, error) {
	if sent, isSent := s.sent[f.Target]; isSent {
		return s.hasSentFile(ctx, c, sent)
	}
	if f.HostPath != "" {
		return slices.ContainsFunc(c.Mounts, func(m dockerMount) bool { return m.Source == f.HostPath }), nil
	}
	header, content, err := s.host.docker.readFile(ctx, c.ID, f.Target)
	return f.Equals(string(content)) && (header == nil || header.Typeflag == tar.TypeReg), err
}

// followParents marks the containers as changed if one whose namespace or volumes they share is replaced.
func (s *service) followParents() {
	for _, parent := range s.Parents() {
		if p := s.host.service(parent.Name); p != nil && p.isReplaced {
			for id, change := range s.changes {
				s.changes[id] = cmp.Or(change, "new "+parent.Name)
			}
		}
	}
}
