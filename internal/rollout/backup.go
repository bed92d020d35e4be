package rollout

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/rollout/compose"
	"github.com/heddle-net/heddle/internal/rollout/plan"
)

// maxExaminedFiles bounds the search for a container's configs and secrets.
const maxExaminedFiles = 100

// backup holds, in memory, what is needed to create a container again. A replacement that takes over a
// container's name and anonymous volumes exists only once Compose has removed the original.
type backup struct {
	dockerContainer
	definition containerDefinition
	files      []byte // a tar archive
}

type containerDefinition struct {
	Config, HostConfig map[string]json.RawMessage
	NetworkSettings    struct {
		Networks map[string]struct {
			IPAMConfig, Links, Aliases, DriverOpts, GwPriority json.RawMessage
		}
	}
}

func (d *docker) backUp(ctx context.Context, id string, files []compose.File) (b backup, err error) {
	if b.dockerContainer, err = d.inspect(ctx, id); err != nil {
		return b, err
	}
	if err := d.get(ctx, "/containers/"+id+"/json", &b.definition); err != nil {
		return b, err
	}
	b.files, err = d.archiveCopiedFiles(ctx, b.dockerContainer, files)
	return b, err
}

// archiveCopiedFiles returns the configs and secrets that Compose has copied into a container. Those that
// the Compose file no longer lists are recognized by being read-only, which is Compose's default.
func (d *docker) archiveCopiedFiles(ctx context.Context, c dockerContainer, files []compose.File) ([]byte, error) {
	var changes []struct{ Path string }
	if err := d.get(ctx, "/containers/"+c.ID+"/changes", &changes); err != nil {
		return nil, err
	}
	isSkipped := map[string]bool{}
	for _, change := range changes {
		isSkipped[path.Dir(change.Path)] = true
	}
	for _, m := range c.Mounts {
		isSkipped[m.Destination] = true
	}

	isListed := map[string]bool{}
	for _, change := range changes {
		if !isSkipped[change.Path] && len(isListed) < maxExaminedFiles {
			isListed[change.Path] = false
		}
	}
	for _, f := range files {
		if !isSkipped[f.Target] {
			isListed[f.Target] = true
		}
	}

	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for name, listed := range isListed {
		header, content, err := d.readFile(ctx, c.ID, name)
		if err != nil && listed {
			return nil, err
		}
		isFile := err == nil && header != nil && header.Typeflag == tar.TypeReg
		if !isFile || (!listed && header.Mode&0o222 != 0) {
			continue
		}
		header.Name, header.Format = name, tar.FormatPAX
		if err := w.WriteHeader(header); err != nil {
			return nil, err
		}
		_, _ = w.Write(content) // Close reports a failure
	}
	err := w.Close()
	return archive.Bytes(), err
}

// restore creates a container again unless it still exists, and starts it if it was running.
func (d *docker) restore(ctx context.Context, b backup) error {
	id := b.ID
	_, err := d.inspect(ctx, id)
	if isNotFound(err) {
		id, err = d.createFrom(ctx, b)
	}
	if err == nil && b.State.Status == plan.Running {
		_, err = d.do(ctx, http.MethodPost, "/containers/"+id+"/start", nil)
	}
	return err
}

func (d *docker) createFrom(ctx context.Context, b backup) (string, error) {
	request := map[string]any{}
	for key, value := range b.definition.Config {
		request[key] = value
	}
	request["HostConfig"] = b.hostConfig()
	request["NetworkingConfig"] = map[string]any{"EndpointsConfig": b.definition.NetworkSettings.Networks}
	if bytes.HasPrefix(b.definition.HostConfig["NetworkMode"], []byte(`"container:`)) {
		delete(request, "Hostname") // Docker reports these, but refuses them in this mode
		delete(request, "ExposedPorts")
	}
	if tagged, _ := d.image(ctx, b.Config.Image); tagged.ID != b.Image {
		request["Image"] = b.Image
	}

	id, err := d.create(ctx, "/containers/create?name="+url.QueryEscape(b.Name), request)
	if err == nil {
		_, err = d.do(ctx, http.MethodPut, archivePath(id, "/"), b.files)
	}
	return id, err
}

// hostConfig returns the container's HostConfig with the names of its anonymous volumes.
func (b backup) hostConfig() map[string]json.RawMessage {
	config := maps.Clone(b.definition.HostConfig)
	var binds []string
	var mounts []map[string]any
	_ = json.Unmarshal(config["Binds"], &binds) // either may be absent
	_ = json.Unmarshal(config["Mounts"], &mounts)

	for _, volume := range b.Mounts {
		isBound := slices.ContainsFunc(binds, func(bind string) bool { return strings.HasPrefix(bind, volume.Name+":") })
		if volume.Name == "" || isBound {
			continue
		}
		if i := slices.IndexFunc(mounts, func(m map[string]any) bool { return m["Target"] == volume.Destination }); i >= 0 {
			mounts[i]["Source"] = volume.Name
		} else {
			mounts = append(mounts, map[string]any{"Type": "volume", "Source": volume.Name, "Target": volume.Destination})
		}
	}
	config["Mounts"], _ = json.Marshal(mounts)
	return config
}
