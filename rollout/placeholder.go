package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/rollout/plan"
)

// This file keeps the way back on the host. See docs/dev/decisions/0115-a-placeholder-is-the-way-back.md.

const (
	placeholderSuffix = ".previous"
	// placeholderHash matches no file, so `compose up` replaces or removes a placeholder.
	placeholderHash = "heddle-placeholder"
	// placeholderCommand does not exist. Docker quotes it to whoever tries to start a placeholder.
	placeholderCommand = "/a rollout was interrupted; run heddle rollout again"
	// placeholderOffset is added to the original's number. `compose up` then prefers the real containers, and
	// does not give two of its own the same name.
	placeholderOffset = 1000

	recordPath   = "/.heddle-previous.json"
	recordFormat = 1
)

// record is the file in a placeholder. It has secrets, which a label would pass on to logs and metrics.
type record struct {
	Format int
	plan.Placeholder
	Name       string
	Definition definition
	Parents    map[string]string // the services of Definition.sharedNamespaces
	Files      []byte            // a tar archive of the configs and secrets
	HasImage   bool              // the placeholder has the original's image, or a copy
}

func (c dockerContainer) isPlaceholder() bool {
	return c.Config.Labels[composelabel.ConfigHash] == placeholderHash
}

// recordOf returns a placeholder's record, which is the zero value if it was not written in full.
func (s *service) recordOf(ctx context.Context, id string) (record, error) {
	if r, isKnown := s.records[id]; isKnown {
		return r, nil
	}
	_, text, err := s.host.docker.readFile(ctx, id, recordPath)
	if err != nil || !json.Valid(text) {
		return record{}, err
	}

	var r record
	if err := json.Unmarshal(text, &r); err != nil || r.Format != recordFormat {
		return r, fmt.Errorf("cannot read the saved configuration in container %.12s, which has format %d; upgrade heddle on this machine", id, r.Format)
	}
	s.records[id] = r
	return r, nil
}

func (s *service) keep(ctx context.Context, containers []plan.Container) error {
	if err := s.host.project.CheckUnchanged(ctx); err != nil {
		return err
	}
	return s.createPlaceholders(context.WithoutCancel(ctx), containers)
}

func (s *service) createPlaceholders(ctx context.Context, containers []plan.Container) error {
	for _, c := range containers {
		diedWithParent := strings.HasPrefix(s.PID, "service:") && c.ExitCode != 0
		wasRunning := c.State != plan.Exited && c.State != plan.Created || diedWithParent || s.wasRunning() && len(s.Parents()) > 0
		if err := s.createPlaceholder(ctx, plan.Placeholder{Original: c.ID, WasRunning: wasRunning, SetSize: len(containers)}); err != nil {
			return fmt.Errorf("failed to save the configuration of %s for rollback, so it was not stopped: %w", c.Name, err)
		}
	}
	return nil
}

func (s *service) createPlaceholder(ctx context.Context, p plan.Placeholder) error {
	d := &s.host.docker
	original, err := d.inspect(ctx, p.Original)
	if err != nil {
		return err
	}
	r := record{Format: recordFormat, Placeholder: p, Name: original.Name}
	if r.Definition, err = d.definitionOf(ctx, original.ID); err != nil {
		return err
	}
	if r.Files, err = d.archiveCopiedFiles(ctx, original, s.Files()); err != nil {
		return err
	}
	image, err := s.imageOf(ctx, original)
	if err != nil {
		return err
	}
	r.Parents, r.HasImage = s.parentsOf(r.Definition), image != ""

	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if len(text) > maxFileSize {
		return fmt.Errorf("its configs and secrets take more than %d MiB; mount the large ones as files", maxFileSize>>20)
	}
	id, err := d.createContainer(ctx, original.Name+placeholderSuffix, placeholderRequest(r.Definition, cmp.Or(image, s.image.ID)))
	if err != nil {
		return err
	}
	if err := d.writeFile(ctx, id, recordPath, text); err != nil {
		return err
	}
	s.records[id] = r
	return nil
}

func placeholderLabels(config map[string]json.RawMessage) map[string]string {
	labels := field[map[string]string](config, "Labels")
	maps.DeleteFunc(labels, func(key, _ string) bool { return !strings.HasPrefix(key, composelabel.Prefix) })
	labels[composelabel.ConfigHash] = placeholderHash
	addToNumber(labels, placeholderOffset)
	return labels
}

func placeholderRequest(original definition, image string) map[string]any {
	mounts, binds := original.inheritableMounts()
	return map[string]any{
		"Image": image, "Labels": placeholderLabels(original.Config), "Entrypoint": []string{placeholderCommand},
		"HostConfig": map[string]any{"NetworkMode": "none", "Init": false, "Mounts": mounts, "Binds": binds},
	}
}

func addToNumber(labels map[string]string, offset int) {
	number, _ := strconv.Atoi(labels[composelabel.Number])
	labels[composelabel.Number] = strconv.Itoa(number + offset)
}

// showOriginalNumber makes the rollout's own Compose name a placeholder's successor like the original.
func showOriginalNumber(labels map[string]string) {
	if labels[composelabel.ConfigHash] == placeholderHash {
		addToNumber(labels, -placeholderOffset)
	}
}

// imageOf returns the ID of a container's image. The containerd store drops an image when a build takes its
// tag, and the container's files then serve as one.
func (s *service) imageOf(ctx context.Context, c dockerContainer) (string, error) {
	image, err := s.host.docker.image(ctx, c.Image)
	if err != nil || image.ID != "" {
		return image.ID, err
	}
	s.say("export %s as an image for rollback, because Docker no longer has its image", c.Name)
	return s.host.conn.CopyToImage(c.ID)
}

// parentsOf names the services whose namespaces a container shares. Their containers may be gone.
func (s *service) parentsOf(d definition) map[string]string {
	inFile := map[string]string{"NetworkMode": s.NetworkMode, "IpcMode": s.IPC, "PidMode": s.PID}
	parents := map[string]string{}
	for key, id := range d.sharedNamespaces() {
		if i := slices.IndexFunc(s.host.found, func(c listedContainer) bool { return c.ID == id }); i >= 0 {
			parents[key] = s.host.found[i].Labels[composelabel.Service]
		} else if name, isService := strings.CutPrefix(inFile[key], "service:"); isService {
			parents[key] = name
		}
	}
	return parents
}
